"""Pipelined and partial all-reduce: recursions, bounds, delivery orders, replay and costs."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.architecture.eager import RoundStarter
from mpiddl.comm.simulated import Network
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Deadlock, Diverged
from mpiddl.event_log import EVENT_FIELDS, SNAPSHOT_LOG, replay_order_of
from mpiddl.problems import problem, problems
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.fake_device import FakeArray, FakeDevice
from tests.mpiddl.architecture.counted_costs import eager
from tests.mpiddl.delivery_orders import note_order
from tests.mpiddl.poisoned import Poisoned
from tests.mpiddl.recursions import bsp, sign, topk
from tests.sampling import sweep
from theory.communication.cost import ALLGATHER, ALLREDUCE
from theory.communication.wire import PAYLOAD_BYTES

GAM, D, LAYERS, W = 0.125, 6, 2, 8
NETWORK = Network(alpha=1e-5, beta=1e-9)
MODEL = ("loss", "grad_norm2", "consensus2", "distance2", "accuracy")
ORDERS = 200  # delivery orders, for 2 to 5 workers; test_cells tries more
EAGER = [
    "ssp:2 / allreduce:quorum=solo / identity / layerwise",
    "ssp:1 / allreduce:quorum=majority / ef+topk:0.4 / layerwise",
    "ssp:2 / allreduce:quorum=2 / identity / whole",
    "asp / allreduce:quorum=solo / identity / whole",
    "asp:period=2 / allreduce:quorum=majority / identity / layerwise",
]


def compute_times(seed):
    """Return random compute times, with some workers slower than others."""
    rng = np.random.default_rng(seed)
    table = rng.exponential(0.3, (8, 64)) * rng.choice([0.1, 1, 3], (8, 1))
    return lambda worker, step: float(table[worker, step % 64])


def job(line, n, clocks=6, seed=0, rate=GAM, **options):
    made = problem("nc", n, seed=1, d=D, layers=LAYERS, zeta2=0.5)
    variant = Variant.parse(f"{line} / sgd:{rate}")
    return Run(
        variant, made, clocks, eval_every=2, **{"compute_seconds": compute_times(seed), **options}
    )


def early(n, clocks):
    """Return round counts in which the last worker stops halfway."""
    return (*[clocks] * (n - 1), clocks // 2) if n > 1 else (clocks,)


def models(results):
    return np.array([result.x for result in results])


def orders(count=ORDERS):
    """Yield (workers, seed), with equally many delivery orders for 2 to 5 workers."""
    for index in range(count):
        yield 2 + index % 4, index // 4


def local_update(objective, x, worker, start, steps):
    """Return the update of `worker` after local steps from x (d,)."""
    y, g = x.copy(), np.empty_like(x)
    for step in range(start, start + steps):
        for _ in objective.gradient(y, objective.batch(worker, step), g):
            pass
        y -= GAM * g
    return x - y


def spans_of(run):
    return [bucket.span for bucket in run.variant.schedule.plan(run.problem.layout, W).buckets]


# ------------------------------------------------------------------------ Pipe-SGD: fixed delay

PIPELINED = {
    "identity": (lambda v: v, 0, 0),
    "ef+topk:0.4": (lambda v: topk(v, 0.4), 1, 0),
    "topk:0.4": (lambda v: topk(v, 0.4), 0, 0),
    "sign": (sign, 0, 0),
    "diff+topk:0.4": (lambda v: topk(v, 0.4), 0, 1),
}


def pipelined(run, s, code=lambda v: v, memory=0, refers=0):
    """Return x (d,) when each round's updates, compressed by `code`, are applied s rounds later."""
    objective, n, period = run.problem, run.problem.workers, run.variant.sync.period
    x, e, h = objective.start(), np.zeros((n, D)), np.zeros((n, D))
    means = []
    for clock in range(run.rounds):
        for worker in range(n):
            v = local_update(objective, x, worker, clock * period, period)
            for span in spans_of(run):
                p = v[span] + e[worker, span] - refers * h[worker, span]
                sent = code(p)
                e[worker, span] = memory * (p - sent)
                h[worker, span] = refers * h[worker, span] + sent
        means.append(h.mean(axis=0))
        if clock >= s:
            x = x - means[clock - s]
    for mean in means[max(0, run.rounds - s) :]:
        x = x - mean
    return x


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("compression", PIPELINED)
@pytest.mark.parametrize("plan", ["whole", "layerwise"])
@pytest.mark.parametrize("s", [0, 1, 3])
@pytest.mark.parametrize("n", [1, 2, 3, 5])
def test_pipe_sgd_matches_the_recursion(compression, plan, s, n):
    code, memory, refers = PIPELINED[compression]
    inner = f"sgd:{GAM}>sgd:1"  # workers send model updates
    made = problem("nc", n, seed=1, d=D, layers=LAYERS, zeta2=0.5)
    run = Run(Variant.parse(f"ssp:{s} / allreduce / {compression} / {plan} / {inner}"), made, 20)
    found = models(simulate(run, NETWORK, shuffle=4))
    expected = pipelined(run, s, code, memory, refers)
    assert (found == found[0]).all()
    assert np.allclose(found[0], expected, rtol=0, atol=1e-14)
    if s:
        assert not np.allclose(pipelined(run, s - 1, code, memory, refers), expected, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("collective", ["naive", "ring", "tree", "double_tree", "torus"])
def test_pipe_sgd_with_gradients_and_every_collective(collective):
    run = job(f"ssp:2 / allreduce:{collective} / identity / layerwise", 4, 20)
    found = models(simulate(run, NETWORK, shuffle=1))
    assert (found == found[0]).all()
    assert np.allclose(found[0], pipelined(run, 2), rtol=0, atol=1e-14)


def test_pipe_sgd_with_local_steps():
    run = job("ssp:1,period=3 / allreduce / identity / whole", 3, 10)
    found = models(simulate(run, NETWORK))
    assert np.allclose(found, pipelined(run, 1), rtol=0, atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize(
    "compression", ["randk:0.5", "randk:0.5,mask=shared", "qsgd:3", "diff+qsgd:3"]
)
def test_concurrent_rounds_keep_their_own_random_draws(compression):
    """At a fixed model, s changes only when messages are applied, not their content."""
    made = problem("het", 3, seed=1, sigma2=0.0, zeta2=1.0, spectrum=(1e-9,) * D)
    found = [
        models(
            simulate(
                Run(Variant.parse(f"ssp:{s} / allreduce / {compression} / whole / sgd:1"), made, 9)
            )
        )
        for s in (0, 2)
    ]
    assert np.allclose(found[0], found[1], rtol=0, atol=1e-7)
    assert (found[1] == found[1][0]).all()
    assert found[0].any()


@pytest.mark.parametrize("plan", ["whole", "layerwise"])
def test_zero_staleness_is_bsp_and_one_worker_is_delayed_sgd(plan):
    zero, plain = (
        models(simulate(job(f"{sync} / allreduce / identity / {plan}", 4)))
        for sync in ("ssp:0", "bsp")
    )
    assert np.array_equal(zero, plain)
    run = job(f"ssp:2 / allreduce / identity / {plan}", 1, 12)
    x, gs = [run.problem.start()], []
    for t in range(12):
        gs.append(np.empty(D))
        for _ in run.problem.gradient(x[t], run.problem.batch(0, t), gs[t]):
            pass
        x.append(x[t] - GAM * gs[t - 2] if t >= 2 else x[t].copy())
    last = x[-1] - GAM * gs[10]
    last -= GAM * gs[11]
    assert np.array_equal(models(simulate(run, NETWORK))[0], last)


def test_pipe_sgd_uses_the_step_size_of_the_applied_round():
    run = job("ssp:2 / allreduce / identity / whole", 1, 8, rate="0.1@decay:1")
    flat = problem("het", 1, seed=0, sigma2=0.0, spectrum=(1e-12,) * D, zeta2=0.0)
    run = replace(run, problem=flat)
    start = flat.start()
    g = np.empty(D)
    for _ in flat.gradient(start, flat.batch(0, 0), g):
        pass
    expected = start - g * sum(0.1 / (t + 1) for t in range(8))
    assert np.allclose(models(simulate(run))[0], expected, rtol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "ssp:1 / allreduce / identity / layerwise",
        "ssp:3 / allreduce:ring / diff+topk:0.4 / layerwise",
    ],
)
def test_result_is_independent_of_delivery_order(line):
    expected = {n: simulate(job(line, n), NETWORK) for n in range(2, 6)}
    for n, seed in orders(sweep(quick=12, full=ORDERS)):
        with note_order(n, seed):
            found = simulate(job(line, n, seed=seed), NETWORK, shuffle=seed)
            assert np.array_equal(models(found), models(expected[n]))
            one, other = found[0].curve, expected[n][0].curve
            assert all(np.array_equal(one[name], other[name], equal_nan=True) for name in MODEL)
            assert one["bytes"][-1] == other["bytes"][-1]
            assert one["messages"][-1] == other["messages"][-1]


def test_allreduce_overlaps_gradient_computation():
    cost = ALLREDUCE["ring"].at(n=4, b=8, w=W, latency=NETWORK.alpha, byte_time=NETWORK.beta)
    made = problem("nc", 4, seed=1, d=8)
    taken = {}
    for s in (0, 1, 2):
        line = f"ssp:{s} / allreduce:ring / identity / whole / sgd:0.1"
        run = Run(Variant.parse(line), made, 10, eval_every=10, compute_seconds=cost.time * 1.5)
        taken[s] = simulate(run, NETWORK)[0].curve["seconds"][-1]
    assert taken[0] == pytest.approx(10 * 2.5 * cost.time)
    assert taken[1] == pytest.approx(taken[2]) == pytest.approx((10 * 1.5 + 1) * cost.time)


# ---------------------------------------------------------------- eager-SGD: partial all-reduce


def rows(event_log, **fixed):
    """Return the exchange records whose fields equal `fixed`."""
    chosen = event_log[event_log[:, 0] != SNAPSHOT_LOG]
    for field, value in fixed.items():
        chosen = chosen[chosen[:, EVENT_FIELDS.index(field)] == value]
    return chosen


def column(event_log, field):
    return event_log[:, EVENT_FIELDS.index(field)]


def choices(event_log, run):
    """Return per bucket the update counts (rounds + 1, n) and the rounds applied at each pull."""
    n, found = run.problem.workers, []
    for bucket in range(len(spans_of(run))):
        sent = [column(rows(event_log, lane=bucket, place=i), "choice") for i in range(n)]
        read = [
            column(rows(event_log, lane=bucket, place=n + i), "choice").tolist() for i in range(n)
        ]
        found.append((np.vstack([np.zeros(n, int), np.array(sent).T]), read))
    return found


def slowest(counts, ends):
    return min((count for count, end in zip(counts, ends, strict=True) if count < end), default=99)


def recursion(run, event_log, code=lambda v: v, memory=0):
    """Return x (d,), taking each round's updates and their stale models from the event log."""
    objective, n, period = run.problem, run.problem.workers, run.variant.sync.period
    made, spans = choices(event_log, run), spans_of(run)
    x = [[objective.start()[span]] for span in spans]  # by bucket and round
    e = np.zeros((n, D))
    outer, rate = run.variant.optimizers.outer, 1.0
    moved = True
    while moved:
        moved = False
        for bucket, (sent, _) in enumerate(made):
            r = len(x[bucket]) - 1
            if r == len(sent) - 1 or not known(made, x, sent[r + 1]):
                continue
            total = np.zeros_like(x[bucket][0])
            for i in range(n):
                v = np.zeros(D)
                if sent[r + 1, i] > sent[r, i]:
                    clock = int(sent[r, i])
                    at = [0 if clock == 0 else read[i][clock - 1] for _, read in made]
                    y = np.concatenate([line[k] for line, k in zip(x, at, strict=True)])
                    v = local_update(objective, y, i, clock * period, period)
                p = v[spans[bucket]] + e[i, spans[bucket]]
                compressed = code(p)
                e[i, spans[bucket]] = memory * (p - compressed)
                total += compressed
            if run.variant.optimizers.inner is None:
                rate = outer.rate_at(int(sent[r].sum()) // n) / GAM
            x[bucket].append(x[bucket][r] - rate * total / n)
            moved = True
    assert [len(line) for line in x] == [len(sent) for sent, _ in made]
    return np.concatenate([line[-1] for line in x])


def known(made, x, counts):
    """Return whether the models for these gradients have been computed."""
    for i, many in enumerate(counts):
        for bucket, (_, read) in enumerate(made):
            if many > 1 and read[i][many - 2] >= len(x[bucket]):
                return False
    return True


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    ("line", "code", "memory"),
    [
        ("asp / allreduce:quorum=solo / identity", lambda v: v, 0),
        ("ssp:1 / allreduce:quorum=majority / identity", lambda v: v, 0),
        ("ssp:2,period=2 / allreduce:ring,quorum=3 / identity", lambda v: v, 0),
        ("asp / allreduce:quorum=majority / ef+topk:0.4", lambda v: topk(v, 0.4), 1),
        ("ssp:2 / allreduce:quorum=solo,gather=ring / sign", sign, 0),
    ],
)
@pytest.mark.parametrize("plan", ["whole", "layerwise"])
@pytest.mark.parametrize("ends", [False, True])
def test_eager_sgd_matches_the_recursion_from_the_event_log(line, code, memory, plan, ends):
    n, clocks = 4, 12
    run = job(
        f"{line} / {plan}", n, clocks, 3, rounds_per_worker=early(n, clocks) if ends else None
    )
    results = simulate(run, NETWORK, shuffle=5)
    event_log, x = results[0].events, models(results)
    assert (x == x[0]).all()
    assert np.allclose(x[0], recursion(run, event_log, code, memory), rtol=0, atol=1e-14)
    pulls = np.flatnonzero((event_log[:, 0] == 0) & (event_log[:, 1] == n + 1))
    event_log[pulls[3], 2] -= 1  # negative control: a wrong delay
    assert not np.allclose(x[0], recursion(run, event_log, code, memory), rtol=0, atol=1e-9)


def test_eager_sgd_step_sizes_follow_the_included_updates():
    run = job("asp / allreduce:quorum=solo / identity / whole", 3, 10, rate="0.125@sqrt")
    results = simulate(run, NETWORK, shuffle=5)
    assert len(choices(results[0].events, run)[0][0]) > 15
    expected = recursion(run, results[0].events)
    assert np.allclose(models(results), expected, rtol=0, atol=1e-14)


@pytest.mark.parametrize("line", EAGER)
def test_one_worker_is_bitwise_identical_to_serial_sgd(line):
    if "ef+" in line or "quorum=2" in line:
        pytest.skip("needs several workers, or compression is lossy")
    run = job(line, 1, 20)
    steps = 20 * run.variant.sync.period
    exact = bsp(run.problem, 1, steps)
    close = np.array_equal if run.variant.optimizers.inner is None else np.allclose
    assert close(models(simulate(run, NETWORK)), exact)


def need(run):
    quorum, n = run.variant.architecture.quorum, run.problem.workers
    return {"solo": 1, "majority": n // 2 + 1}.get(quorum, quorum)


def check_events(event_log, run):
    """Check each round's initiators, updates and staleness; return the maximum staleness."""
    s, ends, n, worst = run.variant.sync.staleness, run.worker_rounds, run.problem.workers, 0
    for bucket, (sent, read) in enumerate(choices(event_log, run)):
        assert set(np.diff(sent, axis=0).ravel()) <= {0, 1}
        assert tuple(sent[-1]) == ends
        for before, after in zip(sent, sent[1:], strict=False):
            news = after[after > before]
            assert news.size
            behind = [f for f, end in zip(after, ends, strict=True) if f < min(news) and f < end]
            assert news.size >= need(run) or news.size + len(behind) < need(run)
        for i in range(n):
            mine = rows(event_log, lane=bucket, place=n + i)
            assert column(mine, "clock").tolist() == [*range(ends[i])]
            assert (np.diff([0, *read[i], len(sent) - 1]) >= 0).all()
            for c, rounds in enumerate(read[i]):
                assert sent[rounds, i] == c + 1  # its own updates are included
                missing = max(0, c + 1 - slowest(sent[rounds], ends))
                assert column(mine, "staleness")[c] == missing <= s
                worst = max(worst, missing)
            assert slowest(sent[read[i][-1]], ends) >= ends[i]  # the last pull waits for all
            joins = rows(event_log, lane=bucket, place=i)
            at = [0, *read[i]]
            for r, (clock, delay) in enumerate(joins[:, [4, 5]].tolist()):
                new = sent[r + 1, i] > sent[r, i]
                assert clock == sent[r + 1, i] - 1
                assert delay == (r - at[clock] if new else -1)
    return worst


def priced(run, event_log):
    """Return messages and bytes of a run, by the formulas of theory.communication.cost."""
    n, compression = run.problem.workers, run.variant.channel.compressor
    messages = total = 0
    for span, (sent, _) in zip(spans_of(run), choices(event_log, run), strict=True):
        b = span.stop - span.start
        if compression.allreducible:
            mean, b, w = ALLREDUCE[run.variant.architecture.collective], b, W
        else:
            mean, b, w = ALLGATHER["bruck"], int(PAYLOAD_BYTES["topk"](b, W, compression.ratio)), 1
        cost = eager(mean, sum(run.worker_rounds[1:]), len(sent) - 1).at(n=n, b=b, w=w)
        messages, total = messages + cost.messages, total + cost.bytes
    return messages, total


@pytest.mark.slow
@pytest.mark.parametrize("line", EAGER)
def test_eager_sgd_invariants_hold_in_any_delivery_order(line):
    attained = 0
    for n, seed in orders():
        run = job(line, n, 4, seed, rounds_per_worker=early(n, 4) if seed % 2 else None)
        with note_order(n, seed):
            results = simulate(run, NETWORK, shuffle=seed)
            x, event_log, curve = models(results), results[0].events, results[0].curve
            assert (x == x[0]).all()
            attained = max(attained, check_events(event_log, run))
            if seed % 10 < 2:  # SymPy is slow
                assert (curve["messages"][-1], curve["bytes"][-1]) == priced(run, event_log)
    assert attained == min(run.variant.sync.staleness, 3)  # the last pull waits for all


def wide(quorum, seed):
    made = problem("nc", 5, seed=1, d=10, layers=5, zeta2=0.5)
    line = f"asp / allreduce:quorum={quorum} / identity / layerwise / sgd:0.1"
    return Run(Variant.parse(line), made, 4, eval_every=4, compute_seconds=compute_times(seed))


@pytest.mark.slow
@pytest.mark.parametrize("quorum", [3, 4])
def test_multiple_buckets_do_not_deadlock(quorum):
    for seed in range(sweep(quick=5, full=60)):
        with note_order(5, seed):
            run = wide(quorum, seed)
            check_events(simulate(run, NETWORK, shuffle=seed)[0].events, run)


def test_quorum_that_needs_a_rank_blocked_on_another_bucket_deadlocks(monkeypatch):
    def ignore_blocked(self):
        news = [p for p, count in zip(self.pushes, self.counts, strict=True) if p > count]
        if not news or len(news) >= self.quorum:
            return bool(news)
        all_ = zip(self.pushes, self.counts, self.clocks, strict=True)
        return len(news) + sum(p <= count and p < end for p, count, end in all_) < self.quorum

    monkeypatch.setattr(RoundStarter, "_has_quorum", ignore_blocked)
    with pytest.raises(Deadlock):
        simulate(wide(4, 0), NETWORK, shuffle=0)


def test_checks_detect_a_corrupt_event_record():
    run = job(EAGER[1], 3)
    event_log = simulate(run, NETWORK, shuffle=1)[0].events
    check_events(event_log, run)
    for field, by in (("choice", 1), ("staleness", 1), ("delay", 1), ("clock", 1)):
        for place in (1, 4):
            wrong = event_log.copy()
            if (field, place) in (("staleness", 1), ("delay", 4)):
                continue  # the field is unused there
            at = np.flatnonzero((wrong[:, 0] == 0) & (wrong[:, 1] == place))[2]
            wrong[at, EVENT_FIELDS.index(field)] += by
            with pytest.raises((AssertionError, IndexError)):
                check_events(wrong, run)
    curve = simulate(run, NETWORK, shuffle=1)[0].curve
    assert curve["messages"][-1] != priced(replace(run, rounds=7), event_log)[0]


@pytest.mark.slow
def test_majority_quorum_waits_and_solo_does_not():
    begun = {}
    for quorum in ("solo", "majority", 5):
        run = job(f"asp / allreduce:quorum={quorum} / identity / whole", 5, 20, 2)
        (sent, _), *_ = choices(simulate(run, NETWORK)[0].events, run)
        begun[quorum] = len(sent) - 1
    assert begun["solo"] > begun["majority"] > begun[5] >= 20


@pytest.mark.slow
def test_straggler_does_not_block_other_workers():
    """Measures the time to reach a fixed total number of updates."""
    taken = {}
    for line in ("bsp / allreduce", *(f"asp / allreduce:quorum={q}" for q in ("solo", "majority"))):
        run = job(
            f"{line} / identity / whole",
            8,
            20,
            compute_seconds=lambda worker, step: 10.0 if worker == 3 else 1.0,
        )
        curve = simulate(run, NETWORK)[0].curve
        taken[line] = curve["seconds"][curve["clock"] == 10][0]
    assert taken["bsp / allreduce"] >= 100
    assert taken["asp / allreduce:quorum=solo"] < 13
    assert taken["asp / allreduce:quorum=majority"] < 13


# --------------------------------------------------------------------------------------- replay


def same(one, other):
    assert np.array_equal(models(one), models(other))
    for name in MODEL:
        assert np.array_equal(one[0].curve[name], other[0].curve[name], equal_nan=True)
    for name in ("bytes", "messages"):
        assert one[0].curve[name][-1] == other[0].curve[name][-1]
    first, second = (  # records of different buckets and locations are unordered
        each[0].events[np.lexsort((each[0].events[:, 1], each[0].events[:, 0]))]
        for each in (one, other)
    )
    assert np.array_equal(first, second)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", EAGER)
@pytest.mark.parametrize("n", [2, 3, 5])
@pytest.mark.parametrize("ended", [False, True])
def test_replay_reproduces_a_run_on_another_network(line, n, ended):
    run = job(line, n, 9, n, rounds_per_worker=early(n, 9) if ended else None)
    once = simulate(run, NETWORK, shuffle=3)
    again = replace(run, replay_order=replay_order_of(once[0].events))
    for network, shuffle, compute in (
        (Network(0.0, 0.0), None, 0.0),
        (Network(1e-2, 1e-4), None, compute_times(8)),
        (NETWORK, 9, lambda worker, step: 5.0 * (worker == 0)),
    ):
        same(once, simulate(replace(again, compute_seconds=compute), network, shuffle=shuffle))
    if need(run) < n:  # otherwise every round waits for all ranks
        other = simulate(run, Network(0.0, 0.0))
        assert not np.array_equal(models(once), models(other))


def changed(replay_order, place, change):
    return {**replay_order, place: change(list(replay_order[place]))}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda s: {p: c for p, c in s.items() if p != (0, 4)}, "has 0 entries for location 4"),
        (lambda s: changed(s, (0, 1), lambda c: c[:-1]), "entries for location 1"),
        (lambda s: changed(s, (0, 9), lambda c: [1]) if (0, 9) in s else {**s, (0, 9): [1]}, "9"),
        (lambda s: changed(s, (0, 1), lambda c: [*c[:-2], c[-1], c[-2] - 1]), "that decrease"),
        (lambda s: changed(s, (0, 4), lambda c: [c[1], c[0], *c[2:]]), "that decrease"),
        (
            lambda s: changed(s, (0, 4), lambda c: [*c[:-1], c[-1] + 1]),
            "decrease or are out of range",
        ),
        (lambda s: {p: [*c, c[-1]] if p[1] < 3 else c for p, c in s.items()}, "does not end"),
        (lambda s: changed(s, (0, 4), lambda c: [0, *c[1:]]), "too stale"),
        (lambda s: changed(s, (0, 4), lambda c: [c[-1]] * len(c)), "would deadlock"),
        (lambda s: changed(s, (0, 1), lambda c: [5] * len(c)), "too stale|would deadlock"),
    ],
)
def test_invalid_replay_order_is_rejected(change, message):
    run = job("ssp:2 / allreduce:quorum=solo / identity / whole", 3, 5)
    replay_order = replay_order_of(simulate(run, NETWORK, shuffle=2)[0].events)
    simulate(replace(run, replay_order=replay_order))
    with pytest.raises(ConfigurationError, match=message):
        simulate(replace(run, replay_order=change(replay_order)))


# -------------------------------------------------------------- validation, divergence, devices


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("bsp / allreduce:quorum=solo", "allows no staleness"),
        ("local:4 / allreduce:quorum=majority", "omit quorum=majority"),
        ("ssp:0 / allreduce:quorum=2", "allows no staleness"),
        ("asp / allreduce", "allreduce:quorum=solo"),
        ("asp:period=4 / allreduce:ring", "never waits"),
        ("ssp:2 / allreduce:quorum=5", "a quorum of 5 cannot be reached with 4 ranks"),
        ("ssp:2 / allreduce:native,quorum=solo", "a collective other than native"),
        ("ssp:5000 / allreduce", "than there are tags"),
        ("ssp:2 / allreduce:quorum=most", "must be all, majority, solo or a positive integer"),
        ("ssp:2 / allreduce:quorum=0", "a positive integer"),
        ("ssp:2 / allreduce:quorum=1.5", "a positive integer"),
        ("ssp:2 / allreduce:quorum=yes", "a positive integer"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    with pytest.raises(ConfigurationError, match=message):
        simulate(Run(Variant.parse(f"{line} / identity / whole / sgd:0.1"), problem("iso", 4), 2))


def test_coupled_optimizers_require_a_full_quorum():
    line = "{} / identity / whole / quasi_global:0.1"
    fine = Variant.parse(line.format("ssp:2 / allreduce"))
    simulate(Run(fine, problem("iso", 3), 4))
    with pytest.raises(ConfigurationError, match="quorum=all"):
        simulate(
            Run(Variant.parse(line.format("asp / allreduce:quorum=solo")), problem("iso", 3), 4)
        )


def test_specs_round_trip():
    for text in ("allreduce:quorum=majority", "allreduce:ring,quorum=3", "allreduce:quorum=solo"):
        variant = Variant.parse(f"asp / {text} / identity / whole / sgd:0.1")
        assert str(variant.architecture) == text
    assert str(
        Variant.parse("ssp:1 / allreduce:quorum=all / sign / whole / sgd:1").architecture
    ) == ("allreduce")


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", ["ssp:2 / allreduce / identity / layerwise", *EAGER])
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_non_finite_value_stops_all_ranks(line, value):
    objective = Poisoned(problems["iso"](3, seed=0, layers=2), value)
    run = Run(
        Variant.parse(f"{line} / sgd:{GAM}"),
        objective,
        12,
        eval_every=1,
        compute_seconds=compute_times(1),
    )
    with pytest.raises(Diverged, match="rank . encountered a non-finite value") as error:
        simulate(run, NETWORK, shuffle=1)
    lost = ~np.isfinite(error.value.result.x)
    assert lost.any()
    assert lost.all() or "topk" in line  # top-k sends only some entries


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    "line",
    [
        "ssp:2 / allreduce / identity / layerwise",
        "ssp:1 / allreduce / ef+topk:0.4 / whole",
        "ssp:1 / allreduce / randk:0.5,mask=shared / whole",
        *EAGER,
    ],
)
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(line, dtype):
    host = problem("nc", 3, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    here, there = (
        simulate(
            Run(
                Variant.parse(f"{line} / sgd:0.25"),
                each,
                8,
                eval_every=4,
                compute_seconds=compute_times(2),
            ),
            NETWORK,
        )
        for each in (host, OnDevice(host, FakeDevice()))
    )
    for one, other in zip(here, there, strict=True):
        assert isinstance(other.x, FakeArray)
        assert np.array_equal(one.x, other.x.get())


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "allreduce / ef+randk:0.2 / layerwise",
        "allreduce:ring / identity / whole",
        "allreduce:reduce=scatter / ef+sign / whole",
    ],
)
@pytest.mark.parametrize("shuffle", [None, 1, 2])
def test_a_pipelined_curve_counts_the_traffic_of_whole_rounds(line, shuffle):
    def curve(sync):
        job = Run(Variant.parse(f"{sync} / {line}"), problem("nc", 3, layers=2), 8, eval_every=1)
        return simulate(job, Network(1e-3, 1e-9), shuffle=shuffle)[0].curve

    pipelined, synchronous = curve("ssp:2"), curve("bsp")
    for column in ("bytes", "messages"):
        assert pipelined[column].tolist() == synchronous[column].tolist()
