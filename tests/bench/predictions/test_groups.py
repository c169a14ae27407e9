"""The option `group=G` in the reference, the predicted curve and the theorems."""

from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from bench.harness.variants import group_notices, parse_spec
from bench.predictions.checks import Status
from bench.predictions.planning import plan_row
from bench.predictions.reference import check_run
from bench.predictions.study import confirmed_points
from bench.predictions.translate import algorithm_of
from tests.bench.predictions.test_curves_reference import assert_holds, outcome_of
from tests.bench.tables import table_of
from theory.common.choices import ZETA2_STAR
from theory.curves.draws import Draws
from theory.curves.guarantees import guarantee
from theory.curves.measures import CurveExperiment, constants_at, measure
from theory.curves.objective import LinearModel
from theory.curves.prediction import expected_loss, sampled_loss
from theory.curves.recursion import iterate

RANKS = 6
STEPS = 512  # for which a theorem's step size is chosen


def described(table, text, step_size=0.05):
    return algorithm_of(table.job(parse_spec(text), step_size).run)


def with_shards(model, shards, batch):
    return LinearModel(
        model.kind, model.features, model.targets[:, 0], shards, batch, model.ridge, model.x0
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "bsp / allreduce:group=2 / identity / whole",
        "bsp / allreduce:group=6 / ef+sign / whole",
        "bsp / allreduce:auto,group=2 / fp16 / layerwise",
        "bsp / allreduce:auto,group=3 / fp16 / whole",  # two senders gather; six would scatter
        "bsp / allreduce:ring,group=2 / lp+scalecom:0.2 / whole",
        "ssp:2 / allreduce:reduce=scatter,group=2 / diana+qsgd:2 / layerwise",
        "local:2 / allreduce:group=3 / mc:clip=0.2+topk:0.2 / whole",
        "local:3 / allreduce:group=2 / ef+topk:0.3 / whole / adam:0.05>adaptive:1",
        "bsp / ps:group=2 / qsgd:4 / layerwise",
        "local:2 / ps:servers=2,down=diff+qsgd:4,group=3 / ef+topk:0.3 / whole",
        "bsp / ps:down=diff+qsgd:4,group=2 / identity / whole",
        "local:2 / gossip:path,gamma=0.3,group=2 / diff+qsgd:4 / layerwise",
        "bsp / gossip:path,order=cta,group=2 / identity / whole",
    ],
)
def test_a_grouped_run_has_its_reference_and_its_bytes(text):
    checks = assert_holds(outcome_of(text, n=RANKS))
    assert checks["bytes"].status is Status.PASSED


@pytest.mark.parametrize("other", [1, 3])
def test_a_run_with_other_groups_fails(other):
    text = "bsp / allreduce:group={} / ef+topk:0.3 / whole"
    claimed = outcome_of(text.format(2), n=RANKS, rounds=2)
    actual = outcome_of(text.format(other), n=RANKS, rounds=2)
    assert_holds(claimed)

    checks = check_run(replace(actual, job=claimed.job))
    assert checks["reference"].status is checks["bytes"].status is Status.FAILED


@pytest.mark.slow
@pytest.mark.parametrize(("sync", "channel"), [("bsp", "randk:0.25"), ("local:2", "ef+randk:0.25")])
def test_the_predicted_curve_is_that_of_the_groups(sync, channel):
    table = table_of("least_squares", RANKS, sharding="sorted")
    model = table.objective()
    f_star = table.problem().constants.f_star
    points = [0, 8, 16, 32]
    grouped = described(table, f"{sync} / allreduce:group=3 / {channel}", step_size=0.1)
    ungrouped = replace(grouped, options={})

    models = iterate(grouped, model, Draws(2048, 0), points).model
    gaps = np.transpose([model.loss(x) for x in models]) - f_star

    def is_confirmed(losses):
        return confirmed_points(losses - f_star, gaps, tolerance=0.05).all()

    assert is_confirmed(expected_loss(grouped, model, points))
    assert is_confirmed(sampled_loss(grouped, model, points, None, 2048).mean(axis=0))
    assert not is_confirmed(expected_loss(ungrouped, model, points))


@pytest.mark.slow
@pytest.mark.parametrize(
    "template",
    [
        "bsp / ps:group={} / randk:0.25",
        "bsp / gossip:path,gamma=0.1,group={} / identity",
        "local:2 / gossip:path,gamma=0.1,order=cta,group={} / identity",
    ],
)
def test_servers_and_gossip_have_the_predicted_curve_of_their_groups(template):
    table = table_of("least_squares", RANKS, sharding="sorted")
    model = table.objective()
    f_star = table.problem().constants.f_star
    points = [0, 8, 16, 32]
    grouped, ungrouped = (described(table, template.format(size), 0.1) for size in (3, 1))

    models = iterate(grouped, model, Draws(2048, 0), points).model
    gaps = np.transpose([model.loss(x) for x in models]) - f_star

    def is_confirmed(algorithm):
        predicted = expected_loss(algorithm, model, points) - f_star
        return confirmed_points(predicted, gaps, tolerance=0.05).all()

    assert is_confirmed(grouped)
    assert not is_confirmed(ungrouped)


@pytest.mark.slow
def test_the_theorem_of_grouped_gossip_is_about_the_graph_of_the_groups():
    found = mpiddl.theory_of("bsp / gossip:ring,group=2", workers=12)
    expected = mpiddl.theory_of("bsp / gossip:ring", workers=6)
    assert (found.theorem, found.values) == (expected.theorem, expected.values)
    assert "sets group" in found.why_no_rule


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["bsp / {} / identity", "bsp / {} / qsgd:4", "ssp:1 / {} / ef+topk:0.5"]
)
def test_on_equal_data_a_group_is_a_worker_with_a_larger_batch(text):
    table = table_of("logistic", RANKS, sharding="replicated")
    model = table.objective()
    optimum = table.problem().optimum
    grouped = described(table, text.format("allreduce:group=3"))
    ungrouped = described(table, text.format("allreduce"))
    two_workers = with_shards(model, model.shards[:2], batch=3 * model.batch)

    found = guarantee(grouped, model, optimum, STEPS, None)
    expected = guarantee(replace(ungrouped, n=2), two_workers, optimum, STEPS, None)
    assert found.theorem is expected.theorem
    assert found.values == pytest.approx(expected.values)
    assert found.values["sigma2"] < constants_at(model, model.x0[None, None])["sigma2"] / 2


@pytest.mark.slow
def test_on_sorted_data_the_constants_are_those_of_the_groups_means():
    table = table_of(ranks=RANKS)
    model = table.objective()
    optimum = table.problem().optimum
    grouped = described(table, "bsp / allreduce:group=3 / qsgd:4")
    ungrouped = replace(grouped, options={})
    values = guarantee(grouped, model, optimum, STEPS, None).values
    of_ranks = guarantee(ungrouped, model, optimum, STEPS, None).values

    # A group's loss is that of one worker with all its rows.
    halves = [np.concatenate(model.shards[:3]), np.concatenate(model.shards[3:])]
    two_workers = with_shards(model, halves, batch=3 * model.batch)
    merged = guarantee(replace(ungrouped, n=2), two_workers, optimum, STEPS, None).values
    for name in ("n", "L", "zeta2", ZETA2_STAR):
        assert values[name] == pytest.approx(merged[name])
        assert values[name] < 0.9 * of_ranks[name]

    # Its noise is less than that worker's, since each member draws from its own shard.
    draws = Draws(4000, 0)
    x = np.tile(model.x0, (RANKS, draws.runs, 1))
    gradients = model.stochastic(x, np.arange(RANKS), np.zeros(RANKS, int), draws)
    means = np.array([gradients[:3].mean(axis=0), gradients[3:].mean(axis=0)])
    assert values["sigma2"] == pytest.approx(means.var(axis=1).sum(axis=-1).max(), rel=0.03)
    assert values["G2"] == pytest.approx((means**2).sum(axis=-1).mean(), rel=0.03)
    assert values["sigma2"] < merged["sigma2"]

    # The check of a bound takes the constants again along its runs.
    experiment = CurveExperiment(step_size=0.01)
    measured = measure(
        grouped, model, optimum, experiment, rounds=1, runs=1, seed=0, with_constants=True
    )
    assert measured.constants == pytest.approx({x: values[x] for x in ("sigma2", "G2", "zeta2")})


@pytest.mark.slow
def test_show_counts_the_groups_and_derives_no_rule():
    found = mpiddl.theory_of("bsp / allreduce:group=4 / ef+topk:0.25", workers=12)
    assert (found.theorem.name, found.values["n"]) == ("ef-sgd-nonconvex", 3)
    assert "a group of 4" in found.notes[-1]
    assert "sets group" in found.why_no_rule

    with pytest.raises(mpiddl.ConfigurationError, match="group"):
        mpiddl.theory_of("bsp / allreduce:group=4 / ef+topk:0.25", workers=6)


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["local:4 / {} / ef+topk:0.5", "local:4 / {} / identity / whole / momentum:0.1"]
)
def test_groups_with_local_steps_have_no_theorem(text):
    table = table_of("logistic", RANKS)
    grouped = text.format("allreduce:group=2")
    _, reason = plan_row(table, parse_spec(grouped), (0.1,))
    assert "one step per round" in reason
    assert mpiddl.theory_of(grouped).why_no_theorem == reason
    assert mpiddl.theory_of(text.format("allreduce")).theorem is not None


def test_only_tables_with_groups_get_the_notice():
    specs = [parse_spec("bsp / allreduce:hierarchical:2"), parse_spec("gossip-ring")]
    assert not group_notices(specs)
    (notice,) = group_notices([*specs, parse_spec("bsp / allreduce:group=2 / fp16")])
    assert "hosts of 2 ranks" in notice

    (notice,) = group_notices(parse_spec(f"bsp / allreduce:group={size}") for size in (2, 3))
    assert "hosts of 6 ranks" in notice
