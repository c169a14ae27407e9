"""The level and the number of seeds of the trials keep the stated error rate."""

from dataclasses import replace
from functools import cache

import numpy as np
import pytest

from theory.catalogue import THEOREMS
from theory.common.statistics import t_quantile
from theory.testbed.recursions.simulate import simulate
from theory.verify import error_rate
from theory.verify.check import run_derivation
from theory.verify.report import check_recursion
from theory.verify.stages import count_tests
from theory.verify.suite import TRIALS

CONTROLS = [trial for trial in TRIALS if trial.control and trial.control.overrides]


def label(trial):
    return f"{trial.theorem} {trial.problem} {trial.control.description if trial.control else ''}"


def test_the_seeds_are_the_fewest_that_keep_the_error_rate():
    seeds = error_rate.required_seeds()
    controls = error_rate.judgements(of_controls=True)
    misses = [controls * error_rate.miss_probability(count) for count in (seeds, seeds - 1)]
    assert misses[0] <= error_rate.ERROR_RATE / 2 < misses[1]
    assert error_rate.ERROR_RATE < 0.01


def test_the_miss_probability_agrees_with_sampling():
    seeds, effect = 20, 2.0
    coverage = 1 - 2 * error_rate.false_alarm_level() / error_rate.MAX_TESTS
    samples = np.random.default_rng(0).normal(effect, size=(20_000, seeds))
    half_widths = t_quantile(seeds, coverage) * samples.std(axis=1, ddof=1) / np.sqrt(seeds)
    missed = np.mean(samples.mean(axis=1) <= half_widths)
    assert missed == pytest.approx(error_rate.miss_probability(seeds, effect), abs=0.015)
    assert missed > 0.1


@pytest.mark.slow
@pytest.mark.parametrize("trial", [t for t in TRIALS if not error_rate.is_random(t)], ids=label)
def test_a_trial_with_few_seeds_does_not_depend_on_them(trial):
    gradients = simulate(replace(trial, seeds=2)).gradients
    np.testing.assert_allclose(gradients[0], gradients[1], rtol=1e-12, atol=1e-15)


@pytest.mark.slow
@pytest.mark.parametrize("trial", CONTROLS, ids=label)
def test_a_negative_control_has_the_effect_that_the_seeds_assume(trial):
    trial = replace(error_rate.with_required_seeds(trial, seed=10**4), as_implemented=True)
    level = error_rate.false_alarm_level()
    _, check = check_recursion(trial, level)
    assert not check.ok
    if check.low < check.value < np.inf:
        quantile = t_quantile(trial.seeds, 1 - 2 * level / min(counts_by_case(trial.theorem)))
        deviation = (check.value - check.low) / quantile * np.sqrt(trial.seeds)
        assert check.value - check.limit >= error_rate.MIN_EFFECT * deviation


@cache
def counts_by_case(name):
    theorem = THEOREMS[name]
    return [count_tests(run_derivation(theorem, case)[0]._facts) for case in theorem.cases]


@pytest.mark.slow
def test_no_trial_has_more_tests_than_the_seeds_assume():
    assert max(max(counts_by_case(name)) for name in THEOREMS) <= error_rate.MAX_TESTS
