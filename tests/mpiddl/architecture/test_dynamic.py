"""Dynamic averaging against its recursion: when workers synchronize, and at what cost."""

from math import inf

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.compression.draws import device_draws
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.problems import problem, problems
from mpiddl.problems.placement import OnDevice
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.fake_device import FakeArray, FakeDevice
from tests.mpiddl.architecture.counted_costs import dynamic
from tests.mpiddl.poisoned import Poisoned
from tests.mpiddl.recursions import gradients, sign, topk
from tests.sampling import sweep
from theory.communication.cost import ALLGATHER, ALLREDUCE
from theory.communication.wire import PAYLOAD_BYTES

GAM, D, W = 0.125, 6, 8
NETWORK = Network(2.0**-16, 2.0**-30, 2.0**-33)


def job(line, n, clocks=20, plan="whole", compression="identity", every=1):
    made = problem("nc", n, seed=1, d=D, layers=2, zeta2=0.5)
    variant = Variant.parse(f"{line} / {compression} / {plan} / sgd:{GAM}")
    return Run(variant, made, clocks, eval_every=every, compute_seconds=2.0**-12)


def models(results):
    return np.array([result.x for result in results])


def recursion(run, code=lambda v: v, memory=0):
    """Return the models (n, d) after every round, and the synchronization count per bucket."""
    objective, n, sync = run.problem, run.problem.workers, run.variant.sync
    spans = [bucket.span for bucket in run.variant.schedule.plan(objective.layout, W).buckets]
    x, e, agreed = np.tile(objective.start(), (n, 1)), np.zeros((n, D)), [0] * len(spans)
    last, after = x[0].copy(), [x]
    for clock in range(run.rounds):
        for step in range(sync.start(clock), sync.start(clock + 1)):
            x = x - GAM * gradients(objective, x, step)
        for index, span in enumerate(spans):
            moved = last[span] - x[:, span]
            if (moved**2).sum() / n > run.variant.architecture.threshold:
                agreed[index] += 1
                p = moved + e[:, span]
                sent = np.array([code(row) for row in p])
                e[:, span] = memory * (p - sent)
                last[span] = last[span] - sent.mean(axis=0)
                x[:, span] = last[span]
        after.append(x)
    return after, agreed


COMPRESSORS = {
    "identity": (lambda v: v, 0),
    "ef+topk:0.4": (lambda v: topk(v, 0.4), 1),
    "sign": (sign, 0),
}


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("compression", COMPRESSORS)
@pytest.mark.parametrize("plan", ["whole", "layerwise"])
@pytest.mark.parametrize("sync", ["bsp", "local:3", "growing:4,every=3"])
@pytest.mark.parametrize("n", [1, 2, 3, 5])
def test_dynamic_averaging_matches_the_recursion(compression, plan, sync, n):
    threshold = 0.02 if sync == "bsp" else 0.15
    run = job(f"{sync} / dynamic:{threshold}", n, plan=plan, compression=compression)
    after, agreed = recursion(run, *COMPRESSORS[compression])
    found = simulate(run, NETWORK, shuffle=3)
    assert np.allclose(models(found), after[-1], rtol=0, atol=1e-14)
    assert any(0 < times < run.rounds for times in agreed)  # sometimes, not always
    if n > 1:
        never, _ = recursion(job(f"{sync} / dynamic:inf", n, plan=plan))
        assert not np.allclose(models(found), never[-1], rtol=0, atol=1e-6)


@pytest.mark.sampled
@pytest.mark.parametrize("plan", ["whole", "layerwise"])
@pytest.mark.parametrize("sync", ["bsp", "local:3"])
def test_zero_threshold_is_bitwise_identical_to_local_sgd(plan, sync):
    always = models(simulate(job(f"{sync} / dynamic:0", 4, plan=plan)))
    line = f"{sync} / allreduce / identity / {plan} / sgd:{GAM}>sgd:1"
    made = problem("nc", 4, seed=1, d=D, layers=2, zeta2=0.5)
    assert np.array_equal(always, models(simulate(Run(Variant.parse(line), made, 20))))


def test_infinite_threshold_never_averages():
    run = job("local:2 / dynamic:inf", 3)
    after, agreed = recursion(run)
    found = simulate(run)
    assert agreed == [0]
    assert np.allclose(models(found), after[-1], rtol=0, atol=1e-14)
    number = ALLREDUCE["halving_doubling"].at(n=3, b=1, w=8)
    assert found[0].curve["messages"][-1] == 20 * number.messages


@pytest.mark.slow
@pytest.mark.sampled(pairs=True)
@pytest.mark.parametrize("compression", ["identity", "ef+topk:0.4"])
@pytest.mark.parametrize("collective", ["halving_doubling", "ring"])
@pytest.mark.parametrize("n", [2, 3, 5, 8])
def test_cost_matches_the_number_of_synchronizations(compression, collective, n):
    run = job(f"bsp / dynamic:0.02,collective={collective}", n, compression=compression)
    _, (agreed,) = recursion(run, *COMPRESSORS[compression])
    if compression == "identity":
        mean, b, w = ALLREDUCE[collective], D, W
    else:
        mean, b, w = ALLGATHER["bruck"], int(PAYLOAD_BYTES["topk"](D, W, 0.4)), 1
    units = {"latency": NETWORK.alpha, "byte_time": NETWORK.beta, "reduce_time": NETWORK.gamma}
    cost = dynamic(ALLREDUCE[collective], mean, run.rounds, agreed).at(n=n, b=b, w=w, **units)
    curve = simulate(run, NETWORK)[0].curve
    assert (curve["messages"][-1], curve["bytes"][-1]) == (cost.messages, cost.bytes)
    if collective == "ring":  # blocks are equal or empty, so no rank waits for a longer one
        return
    assert curve["seconds"][-1] == pytest.approx(run.rounds * 2.0**-12 + cost.time, rel=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(("sync", "threshold"), [("bsp", 0.05), ("local:3", 0.3)])
def test_consensus_distance_stays_below_the_threshold(sync, threshold):
    run = job(f"{sync} / dynamic:{threshold}", 5, 40)
    apart = simulate(run)[0].curve["consensus2"]
    assert apart.max() <= threshold
    assert apart.max() > threshold / 10  # the bound is not vacuous
    free = simulate(job(f"{sync} / dynamic:inf", 5, 40))[0].curve["consensus2"]
    assert free.max() > threshold


@pytest.mark.slow
def test_synchronization_is_independent_of_delivery_order():
    for n in (2, 3, 5):
        run = job("bsp / dynamic:0.02", n, 8, plan="layerwise", compression="ef+topk:0.4", every=2)
        expected = simulate(run, NETWORK)
        for seed in range(sweep(quick=4, full=50)):
            found = simulate(run, NETWORK, shuffle=seed)
            assert np.array_equal(models(found), models(expected)), (n, seed)
            for name in ("loss", "bytes", "messages", "consensus2"):
                assert np.array_equal(found[0].curve[name], expected[0].curve[name]), (n, seed)


@pytest.mark.parametrize("threshold", [0, 1e3, inf])
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_non_finite_value_stops_all_ranks(threshold, value):
    objective = Poisoned(problems["iso"](3, seed=0, layers=2), value)
    line = f"bsp / dynamic:{threshold} / identity / layerwise / sgd:{GAM}"
    with pytest.raises(Diverged, match="rank 1 .* round 5") as error:
        simulate(Run(Variant.parse(line), objective, 12, eval_every=1))
    assert not np.isfinite(error.value.result.x).any()


def test_outer_optimizer_steps_only_at_synchronization():
    run = job("bsp / dynamic:0.02", 3)
    quiet, loud = (
        simulate(
            Run(
                Variant.parse(f"bsp / dynamic:{threshold} / identity / whole / {optimizer_spec}"),
                run.problem,
                20,
            )
        )[0].x
        for threshold, optimizer_spec in (("inf", "sgd:0.1>sgd:1"), ("inf", "sgd:0.1>momentum:9"))
    )
    assert np.array_equal(quiet, loud)
    both = Variant.parse("bsp / dynamic:0.02 / identity / whole / quasi_global:0.1")
    assert np.isfinite(simulate(Run(both, run.problem, 20))[0].x).all()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("ssp:2 / dynamic:0.1 / identity / whole / sgd:0.1", "use bsp or local:4"),
        ("asp / dynamic:0.1 / identity / whole / sgd:0.1", "allows staleness"),
        ("bsp / dynamic:0.1 / identity / whole / none>sgd:0.1", "requires an inner optimizer: use"),
        ("bsp / dynamic:0.1,collective=native / identity / whole / sgd:0.1", "than native"),
        ("bsp / dynamic:0.1,collective=torus:3 / identity / whole / sgd:0.1", "groups of 3"),
        ("bsp / dynamic:-1 / identity / whole / sgd:0.1", "at least 0"),
        ("bsp / dynamic:nan / identity / whole / sgd:0.1", "at least 0"),
        ("bsp / dynamic:yes / identity / whole / sgd:0.1", "at least 0"),
        ("bsp / dynamic / identity / whole / sgd:0.1", "dynamic takes threshold"),
        ("bsp / dynamic:1,gather=no / identity / whole / sgd:0.1", "unknown all-gather"),
    ],
)
def test_invalid_configuration_is_rejected_with_a_remedy(line, message):
    with pytest.raises(ConfigurationError, match=message):
        simulate(Run(Variant.parse(line), problems["iso"](4, seed=0), 2))


@pytest.mark.slow
@pytest.mark.parametrize("compression", ["identity", "ef+topk:0.4"])
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@device_draws()
def test_device_run_is_bitwise_identical_to_host_run(compression, dtype):
    host = problem("nc", 3, seed=1, layers=2, dtype=dtype, zeta2=0.5)
    line = f"bsp / dynamic:0.05 / {compression} / layerwise / sgd:0.25"
    here, there = (
        simulate(Run(Variant.parse(line), each, 12))
        for each in (host, OnDevice(host, FakeDevice()))
    )
    for one, other in zip(here, there, strict=True):
        assert isinstance(other.x, FakeArray)
        assert np.array_equal(one.x, other.x.get())
