"""Communication schedules preserve results, do not deadlock and take the predicted time."""

from random import Random

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, Deadlock
from mpiddl.layout import Layout
from mpiddl.problems import problem, synthetic
from mpiddl.schedule import schedules
from mpiddl.schedule.planned import Planned
from mpiddl.schedule.priority import CreditScheduler
from mpiddl.schedule.whole import Whole
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

SLOW = Network(alpha=1e-5, beta=1e-6)
PIECES = "partitioned:200B,credit=200B"
PLANS = [
    "layerwise",
    "fused:80B",
    "merged:1e-3,alpha=1e-4,beta=1e-6",
    "partitioned:24B,credit=48B",
    "partitioned:1B,credit=1B",
    "planned:1e-3,alpha=1e-6,beta=1e-5",
]


def job(line, n, clocks=3, rule="sgd:0.1", **options):
    made = problem("nc", n, seed=1, d=20, layers=4, zeta2=0.5)
    return Run(Variant.parse(f"{line} / {rule}"), made, clocks, **options)


@pytest.mark.slow
@pytest.mark.parametrize("n", [1, 2, 3, 5])
def test_uncompressed_result_is_independent_of_the_schedule(n):
    for where, rule in (
        ("bsp / allreduce:naive", "adam:0.05"),
        ("local:2 / ps", "momentum:0.1>momentum:1,beta=0.5"),
        ("bsp / ps:servers=2", "sgd:0.1"),
    ):
        whole = simulate(job(f"{where} / identity / whole", n, rule=rule), SLOW)
        for plan in PLANS:
            found = simulate(job(f"{where} / identity / {plan}", n, rule=rule), SLOW)
            for one, other in zip(whole, found, strict=True):
                assert np.array_equal(one.x, other.x), (where, plan)


@pytest.mark.slow
@pytest.mark.parametrize("plan", PLANS)
def test_empty_layer_has_no_effect(plan, monkeypatch):
    whole = simulate(job("bsp / allreduce:naive / identity / whole", 2), SLOW)
    layout = Layout(("none", "a", "nothing", "b"), ((0,), (12,), (0, 3), (8,)))
    monkeypatch.setattr(synthetic, "_equal_layers", lambda d, layers: layout)
    for compression in ("identity", "ef+topk:0.9", "ef+powersgd:1"):
        found = simulate(job(f"bsp / allreduce:naive / {compression} / {plan}", 2), SLOW)
        assert compression != "identity" or np.array_equal(found[0].x, whole[0].x)


def late(seed):
    """Return compute times that make the order of workers unpredictable."""
    return lambda worker, step: Random(f"{seed} {worker} {step}").uniform(0, 1)


CREDITED = [
    "bsp / allreduce / identity",
    "local:2 / allreduce:ring / ef+topk:0.4",
    "bsp / allreduce / ef+powersgd:1",  # in two rounds
    "bsp / ps / identity",
    "ssp:2 / ps:servers=2 / ef+sign",
    "bsp / ps:backup=1 / identity",
    "bsp / easgd / identity",
]


def orders(line):
    """Run with a small credit under varying delivery orders and compute times."""
    for seed in range(6):
        run = job(f"{line} / partitioned:16B,credit=32B", 2 + seed % 3, compute_seconds=late(seed))
        yield run, simulate(run, SLOW, shuffle=seed)


@pytest.mark.slow
@pytest.mark.parametrize("line", CREDITED)
def test_credit_never_deadlocks(line):
    for run, found in orders(line):
        if not run.variant.timing_dependent:
            expected = simulate(run, SLOW)
            assert all(np.array_equal(a.x, b.x) for a, b in zip(found, expected, strict=True))


@pytest.mark.parametrize("line", ["bsp / allreduce / identity", "bsp / ps / identity"])
def test_strict_credit_limit_would_deadlock(line, monkeypatch):
    def let(self):
        while self.ready and self.in_flight + self.ready[0][1] <= self.limit:
            _, nbytes, turn = self.ready.pop(0)
            self.in_flight += nbytes
            turn.finish()

    monkeypatch.setattr(CreditScheduler, "_start_waiting", let)
    monkeypatch.setattr(CreditScheduler, "share_order", lambda *_: None)
    with pytest.raises(Deadlock, match="credit for bucket"):
        list(orders(line))


def test_credit_limits_bytes_in_flight_and_prioritizes_first_layers():
    run = job("bsp / allreduce:recursive_doubling / identity / partitioned:24B,credit=48B", 2)
    trace = []
    simulate(run, SLOW, trace=trace)
    buckets = [
        int(span.label.rpartition(" ")[2]) for span in trace if span.rank == 0 and span.bytes
    ]
    # zero compute time: two chunks of the last layer are sent, then the rest from the first on
    assert buckets == 3 * [6, 7, 0, 1, 2, 3, 4, 5]


def timed(seed, tmp_path, clocks=4):
    """Sample layers and a network; return the run time by schedule, and the sampled setup."""
    chance = Random(seed)
    shares = tuple(chance.choice([1.0, 2.0, 8.0]) for _ in range(8))
    alpha, beta = chance.choice([1e-4, 5e-4, 2e-3]), chance.choice([1e-6, 1e-5])
    made = problem("nc", 2, seed=1, d=8 * 40, layers=8)
    compute = 3e-3 * sum(shares) / 4
    behind = [2 / 3 * compute * share / sum(shares) for share in shares]
    (tmp_path / "times").write_text("\n".join(map(str, behind)), "utf-8")

    def seconds(plan, clocks=clocks):
        line = f"bsp / allreduce:recursive_doubling / identity / {plan} / sgd:0.1"
        run = Run(
            Variant.parse(line),
            made,
            clocks,
            eval_every=clocks,
            compute_seconds=compute,
            layer_costs=shares,
        )
        return simulate(run, Network(alpha, beta))[0].curve["seconds"][-1]

    return seconds, made.layout, f"{tmp_path / 'times'},alpha={alpha},beta={beta}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_step_times_match_predictions_and_planned_is_fastest(seed, tmp_path):
    seconds, layout, times = timed(seed, tmp_path)
    taken, planned = {}, schedules.parse(f"planned:{times}")
    alone = [f"partitioned:{size}B,credit={size}B" for size in (160, 320)]
    for text in [
        "whole",
        "layerwise",
        "fused:640B",
        f"merged:{times}",
        f"planned:{times}",
        "partitioned:160B,credit=640B",
        "partitioned:320B,credit=1280B",
        *alone,
    ]:
        taken[text] = seconds(text, 3) - seconds(text, 2)  # from one backward pass to the next
        plan = schedules.parse(text).plan(layout, 8)
        assert taken[text] == pytest.approx(planned.step_time(plan, layout, 8)), text
    for text in alone:  # faster if links never wait for a rank, as here; not planned
        del taken[text]
    assert taken[f"planned:{times}"] <= min(taken.values()) * (1 + 1e-9)
    assert taken[f"merged:{times}"] <= min(list(taken.values())[:4]) * (1 + 1e-9)


def test_planner_chooses_one_message_when_optimal():
    layout = Layout(("a", "b"), ((10,), (10,)))
    assert schedules.parse("planned:1e-3,alpha=1,beta=1e-9").plan(layout, 8) == Whole().plan(
        layout, 8
    )


def test_plan_is_cached_until_its_file_changes(tmp_path, monkeypatch):
    tried, layout, times = [], Layout(("a", "b"), ((1000,), (1000,))), tmp_path / "times"
    make = Planned.candidates
    monkeypatch.setattr(Planned, "candidates", lambda *given: tried.append(1) or make(*given))

    def planned(text):
        times.write_text(text, "utf-8")
        return schedules.parse(f"planned:{times},alpha=1e-9,beta=1e-9").plan(layout, 8)

    first = planned("1\n1\n")
    assert planned("1\n1\n") == first
    assert len(tried) == 1
    assert planned("0\n0\n") != first
    assert len(tried) == 2


def test_next_forward_pass_overlaps_communication():
    """Communication takes twice the compute time; later layers arrive during the forward pass."""
    made = problem("nc", 2, seed=1, d=800, layers=8)

    def seconds(plan):
        line = f"bsp / allreduce:recursive_doubling / identity / {plan} / sgd:0.1"
        run = Run(
            Variant.parse(line), made, 4, eval_every=4, compute_seconds=3.2e-3
        )  # a snapshot waits
        return simulate(run, Network(1e-7, 1e-6))[0].curve["seconds"][-1]

    # the last layer is needed after all others; the last of 4 rounds has no successor
    hidden = 3 * 7 / 8 * 3.2e-3 / 3
    assert seconds("layerwise") - seconds(PIECES) == pytest.approx(hidden, rel=0.02)
    assert seconds("layerwise") < seconds("whole")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("bsp / gossip:ring", "use bsp / allreduce, ps"),
        ("ssp:1 / allreduce", "use bsp / allreduce, ps"),
        ("bsp / allreduce:native", "use a collective other than native"),
    ],
)
def test_credit_is_rejected_on_unsupported_architectures(line, message):
    with pytest.raises(ConfigurationError, match=message):
        job(f"{line} / identity / {PIECES}", 2).check(2)
