"""Every cell, simulated for several n, against its recursion in plain NumPy.

The recursions are the papers' update rules on the matrix X (n, d) of all models. They share only
the problems' gradients with the library.
"""

import numpy as np
import pytest

from mpiddl import core
from mpiddl.architecture.topology import contraction, topologies
from mpiddl.comm.simulated import Network
from mpiddl.errors import Diverged, ProtocolError
from mpiddl.optim import Optimizers
from mpiddl.optim.rates import decreasing_rate
from mpiddl.optim.sgd import SGD
from mpiddl.problems import GRAD_READY, problems
from mpiddl.replica import Replica
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.mpiddl.poisoned import Poisoned
from tests.mpiddl.recursions import GAM, SIZES, bsp, gradients, models, sign, topk

NETWORK = Network(alpha=1e-5, beta=1e-9, gamma=1e-10)


def local(problem, n, steps, period):
    x = np.tile(problem.start(), (n, 1))
    for t in range(steps):
        x = x - GAM * gradients(problem, x, t)
        if (t + 1) % period == 0:
            x = np.tile(x.mean(axis=0), (n, 1))
    return x


def gossip(problem, n, steps, w, period=1):
    x = np.tile(problem.start(), (n, 1))
    for t in range(steps):
        x = x - GAM * gradients(problem, x, t)
        if (t + 1) % period == 0:
            x = w @ x
    return x


def compressed(problem, n, steps, code, memory, period=1):
    x, e = np.tile(problem.start(), (n, 1)), 0.0
    for t in range(0, steps, period):
        y = x
        for h in range(period):
            y = y - GAM * gradients(problem, y, t + h)
        p = x - y + e
        sent = np.array([code(row) for row in p])
        e = (p - sent) * memory
        x = x - sent.mean(axis=0)
    return x


def together(problem, n, steps, code):
    """Joint compression: code(P, t) sees all ranks' inputs and returns one row per rank."""
    x, e = np.tile(problem.start(), (n, 1)), 0.0
    for t in range(steps):
        p = GAM * gradients(problem, x, t) + e
        sent = code(p, t)
        x, e = x - sent.mean(axis=0), p - sent
    return x


def scalecom(p, t):
    return p * (topk(p[t % len(p)], 0.2) != 0)


def gtopk(p, t):
    """Merge rows in a tree; dropped entries stay in the residual of the merging rank."""
    sent, n, distance = np.array([topk(row, 0.2) for row in p]), len(p), 1
    left, lost = sent.copy(), np.zeros_like(p)
    while distance < n:
        for i in range(0, n - distance, 2 * distance):
            total = left[i] + left[i + distance]
            left[i] = topk(total, 0.2)
            lost[i] += total - left[i]
        distance *= 2
    return (sent - lost) * (left[0] != 0)


class OkTopK:
    """Select sums that reach the k-th largest magnitude at the last threshold update."""

    def __call__(self, p, t):
        sent = np.array([topk(row, 0.2) for row in p])
        sums = np.abs(sent.sum(axis=0))
        if t % 32 == 0:
            self.least = np.sort(sums)[-np.count_nonzero(sent[0])]
        return sent * (sums >= self.least)


RECURSIONS = {
    "bsp / allreduce / identity / whole / sgd:0.125": bsp,
    "bsp / allreduce:ring / identity / layerwise / sgd:0.125": bsp,
    "bsp / allreduce:naive / identity / whole / sgd:0.125>sgd:1": bsp,
    "bsp / allreduce:tree / identity / whole / sgd:0.125": bsp,
    "bsp / allreduce:recursive_doubling / ef+identity / whole / sgd:0.125": bsp,
    "bsp / gossip:complete / identity / whole / sgd:0.125": bsp,
    "local:4 / allreduce / identity / whole / sgd:0.125": lambda p, n, t: local(p, n, t, 4),
    "bsp / ps / identity / whole / sgd:0.125": bsp,
    "bsp / ps:servers=2 / identity / layerwise / sgd:0.125": bsp,
    "ssp:0 / ps:servers=3 / identity / whole / sgd:0.125>sgd:1": bsp,
    "local:4 / ps / identity / layerwise / sgd:0.125": lambda p, n, t: local(p, n, t, 4),
    "bsp / ps:servers=1 / ef+topk:0.2 / whole / sgd:0.125": lambda p, n, t: compressed(
        p, n, t, lambda v: topk(v, 0.2), memory=1
    ),
    "local:4 / ps:servers=1 / sign / whole / sgd:0.125": lambda p, n, t: compressed(
        p, n, t, sign, memory=0, period=4
    ),
    "bsp / gossip:ring / identity / layerwise / sgd:0.125": lambda p, n, t: gossip(
        p, n, t, topologies.parse("ring").matrix(n)
    ),
    "local:4 / gossip:ring / identity / whole / sgd:0.125": lambda p, n, t: gossip(
        p, n, t, topologies.parse("ring").matrix(n), 4
    ),
    "bsp / allreduce / ef+topk:0.2 / whole / sgd:0.125": lambda p, n, t: compressed(
        p, n, t, lambda v: topk(v, 0.2), memory=1
    ),
    "bsp / allreduce / ef+scalecom:0.2 / whole / sgd:0.125": lambda p, n, t: together(
        p, n, t, scalecom
    ),
    "bsp / allreduce / ef+gtopk:0.2 / whole / sgd:0.125": lambda p, n, t: together(p, n, t, gtopk),
    "bsp / allreduce / ef+oktopk:0.2 / whole / sgd:0.125": lambda p, n, t: together(
        p, n, t, OkTopK()
    ),
    "bsp / allreduce / topk:0.2 / whole / sgd:0.125": lambda p, n, t: compressed(
        p, n, t, lambda v: topk(v, 0.2), memory=0
    ),
    "bsp / allreduce / ef+sign / whole / sgd:0.125": lambda p, n, t: compressed(
        p, n, t, sign, memory=1
    ),
    "local:4 / allreduce / ef+sign / whole / sgd:0.125": lambda p, n, t: compressed(
        p, n, t, sign, memory=1, period=4
    ),
}


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", RECURSIONS)
@pytest.mark.parametrize("n", SIZES)
def test_variant_matches_the_recursion(line, n):
    problem = problems["nc"](n, seed=5, layers=3, zeta2=0.5)  # equal Hessians would hide H
    period = Variant.parse(line).sync.period
    expected = RECURSIONS[line](problem, n, 40)
    assert np.allclose(models(line, problem, 40 // period, NETWORK), expected, rtol=0, atol=1e-13)


def test_comparison_detects_a_wrong_period():
    problem = problems["nc"](3, seed=5, zeta2=0.5)
    line = "local:4 / allreduce / identity / whole / sgd:0.125"
    assert not np.allclose(models(line, problem, 10), local(problem, 3, 40, 2), rtol=0, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("line", RECURSIONS)
def test_one_worker_is_serial_sgd_without_compression(line):
    if "identity" in line:
        problem = problems["nc"](1, seed=1)
        clocks = 40 // Variant.parse(line).sync.period
        assert np.allclose(models(line, problem, clocks)[0], bsp(problem, 1, 40)[0], atol=1e-14)


@pytest.mark.slow
@pytest.mark.parametrize("n", SIZES)
def test_one_local_step_is_bitwise_identical_to_bsp(n):
    problem = problems["breast_cancer"](n, seed=2)
    one = models("local:1 / allreduce / identity / whole / sgd:0.125>sgd:1", problem, 15)
    all_steps = models("bsp / allreduce / identity / whole / sgd:0.125>sgd:1", problem, 15)
    assert np.array_equal(one, all_steps)


@pytest.mark.slow
@pytest.mark.parametrize("collective", ["naive", "halving_doubling", "recursive_doubling", "tree"])
def test_schedule_preserves_the_result_if_summation_order_is_fixed(collective):
    problem = problems["spec"](5, seed=3, layers=4)
    whole, layers = (
        models(f"bsp / allreduce:{collective} / identity / {plan} / sgd:0.125", problem, 20)
        for plan in ("whole", "layerwise")
    )
    assert np.array_equal(whole, layers)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", [line for line in RECURSIONS if "gossip" not in line])
@pytest.mark.parametrize("n", SIZES)
def test_replicas_are_bitwise_identical_after_synchronization(line, n):
    x = models(line, problems["breast_cancer"](n, seed=4), 7)
    assert (x == x[0]).all()


@pytest.mark.slow
@pytest.mark.parametrize("line", RECURSIONS)
def test_run_is_reproducible_and_depends_on_its_seed(line):
    problem = problems["iso"](4, seed=6)
    assert np.array_equal(models(line, problem, 10), models(line, problem, 10, NETWORK))
    assert not np.array_equal(models(line, problem, 10), models(line, problems["iso"](4, 7), 10))


@pytest.mark.parametrize("n", [2, 3, 8])
def test_uneven_shards_average_to_the_full_gradient(n):
    problem = problems["breast_cancer"](n, seed=0, sharding="disjoint", batch=None)
    alone = problems["breast_cancer"](1, seed=0, batch=None)
    line = "bsp / allreduce / identity / whole / sgd:0.125"
    assert np.allclose(models(line, problem, 20)[0], models(line, alone, 20)[0], atol=1e-12)


def test_decreasing_steps_make_a_running_mean():
    problem = problems["iso"](2, seed=0, radius=3.0)
    base = Variant.parse("bsp / allreduce / identity / whole / sgd:1")
    rule = SGD(decreasing_rate(mu=1.0, a=1.0))
    variant = Variant(
        base.sync, base.architecture, base.channel, base.schedule, Optimizers(None, rule)
    )
    noise = [problem.batch(w, t) for t in range(30) for w in range(2)]
    assert np.allclose(models(variant, problem, 30)[0], -np.mean(noise, axis=0), atol=1e-14)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", RECURSIONS)
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_non_finite_value_stops_all_ranks(line, value):
    problem = Poisoned(problems["iso"](3, seed=0, layers=2), value)
    variant = Variant.parse(line)
    with pytest.raises(Diverged, match="rank 1 .* round") as error:
        simulate(Run(variant, problem, 12, eval_every=1))
    clock = 5 // variant.sync.period
    assert error.value.result.diverged == (1, clock)
    loss = error.value.result.curve["loss"]
    assert np.isfinite(loss[: clock + 1]).all()  # nothing measured before is lost
    assert not np.isfinite(loss[clock + 1 :]).any()


@pytest.mark.parametrize("line", ["asp / ps", "bsp / ps", "bsp / allreduce"])
def test_divergence_propagates_to_all_buckets(line):
    problem = Poisoned(problems["iso"](3, seed=0, layers=2), np.nan)
    with pytest.raises(Diverged) as error:
        simulate(Run(Variant.parse(f"{line} / identity / layerwise / sgd:0.25"), problem, 12))
    assert not np.isfinite(error.value.result.x).any()  # the NaN was in one of two buckets


@pytest.mark.parametrize("line", ["bsp / allreduce", "local:2 / allreduce", "bsp / ps", "asp / ps"])
def test_overflow_in_the_last_round_is_reported(line):
    variant = Variant.parse(f"{line} / identity / whole / sgd:1e308")
    with pytest.raises(Diverged, match="round"):
        simulate(Run(variant, problems["iso"](2, seed=0, L=1e3), rounds=1))


@pytest.mark.parametrize("schedule", ["whole", "layerwise"])
@pytest.mark.parametrize("line", ["asp / ps", "bsp / gossip:ring", "bsp / allreduce"])
def test_gradient_that_omits_a_layer_is_an_error(line, schedule):
    problem = problems["iso"](2, seed=0, layers=2)
    gradient = problem.gradient
    problem.gradient = lambda *args: (each for each in gradient(*args) if each != (GRAD_READY, 1))
    variant = Variant.parse(f"{line} / identity / {schedule} / sgd:0.25")
    with pytest.raises(ProtocolError, match="READY for all of layers"):
        simulate(Run(variant, problem, 3))


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.filterwarnings("error", "ignore::mpiddl.architecture.excess.TrafficWarning")
@pytest.mark.parametrize("line", RECURSIONS)
@pytest.mark.parametrize("n", [1, 3])
def test_zero_gradients_leave_the_model_unchanged(line, n):
    problem = problems["nc"](n, seed=0, sigma2=0.0, radius=0.0, layers=2)
    assert not models(line, problem, 5).any()


def test_excessive_step_size_raises_diverged():
    line, problem = "bsp / allreduce / identity / whole / sgd:1000", problems["iso"](2, seed=0)
    with pytest.raises(Diverged, match="smaller step size"):
        models(line, problem, 300)


@pytest.mark.parametrize(("graph", "n"), [("ring", 8), ("ring", 3), ("ring", 2), ("complete", 5)])
def test_gossip_contracts_at_the_rate_of_the_mixing_matrix(graph, n):
    w = topologies.parse(graph).matrix(n)
    problem = problems["het"](n, seed=0, sigma2=0.0)
    x = models(f"bsp / gossip:{graph} / identity / whole / sgd:0.125", problem, 9)
    assert contraction(w) < 1
    assert np.allclose(x, gossip(problem, n, 9, w), atol=1e-14)


@pytest.mark.parametrize(
    "line",
    [
        "bsp / allreduce / identity / layerwise / sgd:0.1",
        "ssp:2 / ps / topk:0.5 / whole / sgd:0.1",
        "asp / allreduce:quorum=solo / identity / whole / sgd:0.1",
        "local:3 / ps / identity / layerwise / none>adam:0.1",
    ],
)
def test_aliasing_model_and_anchor_preserves_the_result(line, monkeypatch):
    job = Run(
        Variant.parse(line),
        problems["het"](3, seed=0),
        9,
        compute_seconds=lambda i, t: 1e-4 * (i + 1),
    )
    assert job.variant.optimizers.inner is None
    shared, made = simulate(job, NETWORK), []

    def apart(x0, accumulate, inner_optimizer, shared_comm, in_place):
        made.append(inner_optimizer)
        return Replica(x0, accumulate, True, shared_comm, in_place=in_place)

    monkeypatch.setattr(core, "Replica", apart)
    for one, other in zip(shared, simulate(job, NETWORK), strict=True):
        assert np.array_equal(one.x, other.x)
    assert made == [False] * len(shared)
