"""At a tuned step size, each recipe learns nearly as well as dense SGD, or warns at the start.

The digits are fitted so well that ratios of losses mean little, so "nearly as well" is dense SGD's
loss in at most three times its steps.
"""

import warnings
from functools import cache

import numpy as np
import pytest

from mpiddl import Diverged, Run, Variant, problem, simulate
from mpiddl.recipes import recipes
from mpiddl.synchronization import rounds_in

SMALL = 32  # hidden units, for 2,410 parameters
LARGE = 4000  # for 300,010
STEPS = {SMALL: 144, LARGE: 48}
SCALES = 3, 1, 0.3, 0.1  # of a recipe's default step size
# In place of the default of 0.001, which suits runs of many more rounds than these.
CENTRES = {name: 0.003 for name in recipes if "_loco_" in name}
# These steps move every entry equally far, so the large network needs shorter ones.
LARGE_OPTIONS = {"signum": {"centre": 0.0005}, "fedadam": {"outer": 0.003}}
MIN_ACCURACY = 0.85  # on sorted shards; the digits are so easy that averaging once gives 0.76

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("error::mpiddl.system.validation.ConvergenceWarning"),
]


@cache
def network(hidden, sort=False):
    options = {"sharding": "disjoint", "sort": sort, "batch": 16, "dtype": "float32"}
    return problem("digits_mlp", workers=4, hidden=hidden, **options)


def candidates(name, centre=None, **options):
    """Return the recipe at each step size."""
    centre = centre or CENTRES.get(name, recipes.parameters(name)["rate"].default)
    rate, at, schedule = str(centre).partition("@")
    return [recipes[name](f"{float(rate) * scale:g}{at}{schedule}", **options) for scale in SCALES]


def models(variants, objective, steps):
    """Yield the workers' mean model for each variant that does not diverge."""
    for variant in variants:
        rounds = rounds_in(variant.sync, steps)
        job = Run(variant, objective, rounds, compute_seconds=1.0, curve=False)
        try:
            results = simulate(job)
        except Diverged:
            continue
        yield np.mean([result.x for result in results], axis=0)


@cache
def dense_loss(hidden):
    objective = network(hidden)
    return min(map(objective.loss, models(candidates("s_sgd"), objective, STEPS[hidden] // 3)))


def keeps_up(variants, hidden):
    objective = network(hidden)
    losses = map(objective.loss, models(variants, objective, STEPS[hidden]))
    return any(loss <= dense_loss(hidden) for loss in losses)


def learns_sorted_shards(variants):
    objective = network(SMALL, sort=True)
    accuracies = map(objective.test_accuracy, models(variants, objective, STEPS[SMALL]))
    return any(accuracy >= MIN_ACCURACY for accuracy in accuracies)


@pytest.mark.parametrize("name", list(recipes))
def test_recipe_trains_a_small_network(name):
    variants = candidates(name)
    assert keeps_up(variants, SMALL)
    assert learns_sorted_shards(variants)


@pytest.mark.parametrize("name", list(recipes))
def test_recipe_trains_a_large_network(name):
    assert keeps_up(candidates(name, **LARGE_OPTIONS.get(name, {})), LARGE)


def test_workers_that_average_only_once_fail():
    assert not learns_sorted_shards(candidates("local_sgd", period=STEPS[SMALL]))


def test_feedback_that_discards_most_of_a_long_message_fails_on_the_large_network():
    variants = [Variant.parse(f"bsp / ef:0.9+qsgd:4 / sgd:{0.1 * scale}") for scale in SCALES]
    assert keeps_up(variants, SMALL)
    with warnings.catch_warnings(action="ignore"):
        assert not keeps_up(variants, LARGE)


def test_sketches_learn_a_model_with_few_heavy_hitters():
    objective = problem("digits", workers=4)
    (dense,) = models([recipes["s_sgd"]()], objective, 60)
    (sketched,) = models([recipes["sketched_sgd"]()], objective, 180)
    assert objective.loss(sketched) <= objective.loss(dense)


@cache
def loss_and_bytes(text):
    curve = simulate(Run(f"recipe:{text}", network(SMALL), 60, eval_every=60))[0].curve
    return curve["loss"][-1], curve["bytes"][-1]


@pytest.mark.parametrize("name", ["gtopk", "oktopk", "scalecom", "countsketch"])
def test_a_joint_selector_learns_like_top_k_of_as_many_entries_in_all(name):
    loss, _ = loss_and_bytes(f"mem_sgd:compressor={name}:0.04")
    assert loss < 1.35 * loss_and_bytes("mem_sgd:ratio=0.01")[0]


def test_the_sparse_code_changes_only_the_bytes():
    loss, sent = loss_and_bytes("ecq_sgd:levels=1,bucket=0")
    sparse_loss, sparse_sent = loss_and_bytes("ecq_sgd:levels=1,bucket=0,sparse=yes")
    assert sparse_loss == loss
    assert sparse_sent < sent / 8
