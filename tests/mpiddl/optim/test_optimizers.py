"""Inner and outer optimizers, and fused buckets, in training runs."""

import numpy as np
import pytest

from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.problems.sampling import Batch
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

RULES = ["momentum:0.1", "adam:0.05", "lars:0.05,decay=0.01", "lamb:0.02@warmup:4"]
PIECES = "partitioned:16B,credit=32B"
SCHEDULES = ["layerwise", "fused:1B", "fused:56B", "fused:1KB"]
every_rule = pytest.mark.parametrize("rule", RULES)


@pytest.fixture(scope="module")
def objective():
    return problem("nc", 3, seed=1, layers=4, zeta2=0.5)


def models(line, objective, clocks=12):
    """Return the models X (n, d) at the end."""
    variant = Variant.parse(line) if isinstance(line, str) else line
    return np.array([result.x for result in simulate(Run(variant, objective, clocks))])


def mean_gradient(objective, x, step):
    rows = np.empty((objective.workers, x.size))
    for worker, row in enumerate(rows):
        for _ in objective.gradient(x, objective.batch(worker, step), row):
            pass
    return rows.mean(axis=0)


@pytest.mark.sampled
@every_rule
@pytest.mark.parametrize("schedule", SCHEDULES)
def test_result_is_independent_of_the_schedule(rule, schedule, objective):
    line = "bsp / allreduce:recursive_doubling / identity / {} / {}"
    whole = models(line.format("whole", rule), objective)
    assert np.array_equal(models(line.format(schedule, rule), objective), whole)


def test_fused_buckets_are_fewer_than_layers(objective):
    counts = [
        len(
            Variant.parse(f"bsp / allreduce / identity / {each} / sgd:0.1")
            .schedule.plan(objective.layout, 8)
            .buckets
        )
        for each in SCHEDULES
    ]
    assert counts[0] == counts[1] == 4
    assert counts[2:] == [2, 1]


@pytest.mark.slow
@pytest.mark.parametrize("placement", ["none>{}", "{}>sgd:1"])
@every_rule
def test_all_workers_of_a_synchronous_run_agree(rule, placement, objective):
    x = models(f"bsp / allreduce / identity / whole / {placement.format(rule)}", objective)
    assert (x == x[0]).all()
    assert np.isfinite(x).all()


def test_outer_momentum_is_heavy_ball_on_the_mean_gradient(objective):
    x, before = objective.start(), objective.start()
    for t in range(12):
        x, before = x - 0.1 * mean_gradient(objective, x, t) + 0.9 * (x - before), x
    line = "bsp / allreduce / identity / whole / momentum:0.1"
    assert np.allclose(models(line, objective)[0], x, rtol=0, atol=1e-12)


def test_inner_momentum_is_per_worker(objective):
    n, d, period = objective.workers, objective.layout.size, 3
    x, m, g = np.tile(objective.start(), (n, 1)), np.zeros((n, d)), np.empty(d)
    for t in range(12 * period):
        for worker in range(n):
            for _ in objective.gradient(x[worker], objective.batch(worker, t), g):
                pass
            m[worker] = 0.9 * m[worker] + g
        x = x - 0.05 * m
        if (t + 1) % period == 0:
            x = np.tile(x.mean(axis=0), (n, 1))
    line = "local:3 / allreduce / identity / whole / momentum:0.05"
    assert np.allclose(models(line, objective), x, rtol=0, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("optimizer_spec", "alike"),
    [("sgd:{}>sgd:1", [1]), ("none>sgd:{}", [1, 2, 3, 4])],
    ids=["in", "out"],
)
def test_inner_rate_counts_steps_and_outer_rate_counts_rounds(optimizer_spec, alike, objective):
    line = f"local:4 / allreduce / identity / whole / {optimizer_spec}"
    same = [
        clocks
        for clocks in (1, 2, 3, 4, 5)
        if np.array_equal(
            models(line.format("0.1@step:4"), objective, clocks),
            models(line.format("0.1"), objective, clocks),
        )
    ]
    assert same == alike


@pytest.mark.parametrize("rule", ["lars:0.1", "lamb:0.1"])
@pytest.mark.parametrize("optimizer_spec", ["{}", "{}>sgd:1", "sgd:0.1>{}"])
def test_layerwise_optimizers_reject_split_layers(rule, optimizer_spec, objective):
    line = f"bsp / allreduce / identity / {{}} / {optimizer_spec.format(rule)}"
    Variant.parse(line.format("whole")).check(objective, 3)
    with pytest.raises(ConfigurationError, match="whole layers"):
        Variant.parse(line.format(PIECES)).check(objective, 3)
    Variant.parse(f"bsp / allreduce / identity / {PIECES} / adam:0.1").check(objective, 3)


@pytest.mark.slow
@every_rule
def test_adaptive_optimizers_reduce_the_loss(rule, objective):
    x = models(f"bsp / allreduce / identity / whole / {rule}", objective, 60)[0]
    assert objective.loss(x) < 0.9 * objective.loss(objective.start())


def joined(name, workers, **options):
    """Return a single-worker problem whose batches combine those of all workers."""
    parts, alone = problem(name, workers, 1, **options), problem(name, 1, 1, **options)

    def batch(worker, step):
        rows = np.concatenate([parts.batch(each, step).rows for each in range(workers)])
        return Batch(rows, 1 / rows.size)

    alone.batch = batch
    return alone


CLIPPED = "bsp / {} / identity / whole / clipped:0.5,norm=0.3"


@pytest.mark.slow
@pytest.mark.parametrize("whom", ["allreduce", "ps:servers=1"])
def test_clipping_the_mean_matches_one_worker_with_all_samples(whom):
    line = CLIPPED.format(whom)
    together = models(line, problem("breast_cancer", 4, 1, batch=2), 30)[0]
    alone = models(CLIPPED.format("allreduce"), joined("breast_cancer", 4, batch=2), 30)[0]
    assert np.allclose(together, alone, rtol=0, atol=1e-13)


def test_comparison_detects_per_worker_clipping():
    line = CLIPPED.format("allreduce") + ">sgd:1"
    apart = models(line, problem("breast_cancer", 4, 1, batch=2), 30)[0]
    alone = models(CLIPPED.format("allreduce"), joined("breast_cancer", 4, batch=2), 30)[0]
    assert not np.allclose(apart, alone, rtol=0, atol=1e-3)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("bsp / allreduce / identity / layerwise / clipped:0.1", "whole model.*: use whole"),
        ("bsp / allreduce / identity / fused:56B / clipped:0.1>sgd:1", "whole model.*: use whole"),
        (
            "bsp / ps / identity / whole / clipped:0.1",
            "use servers=1, or make it the inner optimizer",
        ),
    ],
)
def test_global_clipping_rejects_a_split_model(line, message, objective):
    with pytest.raises(ConfigurationError, match=message):
        Variant.parse(line).check(objective, 3)


def test_feedback_on_gradients_leaves_adam_after_the_mean():
    from mpiddl import problem

    def model(channel, optimizers="adam:0.01"):
        variant = Variant.parse(f"bsp / allreduce / {channel} / whole / {optimizers}")
        return simulate(Run(variant, problem("breast_cancer", 3), 10))[0].x.tobytes()

    assert model("efg+identity") == model("identity") != model("ef+identity", "adam:0.01>sgd:1")
