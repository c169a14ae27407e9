"""The level and the number of seeds of the trials keep the stated error rate."""

from dataclasses import replace

import numpy as np
import pytest

from theory.common.statistics import t_quantile
from theory.testbed.draws import Draws
from theory.testbed.recursions.simulate import simulate
from theory.verify import error_rate
from theory.verify.report import check_recursion
from theory.verify.suite import TRIALS

CONTROLS = [trial for trial in TRIALS if trial.control and trial.control.overrides]


def label(trial):
    return f"{trial.theorem} {trial.problem} {trial.control.description if trial.control else ''}"


def test_the_seeds_are_the_fewest_that_keep_the_error_rate():
    seeds = error_rate.required_seeds()
    controls = error_rate.JUDGEMENTS * sum(trial.control is not None for trial in TRIALS)
    misses = [controls * error_rate.miss_probability(count) for count in (seeds, seeds - 1)]
    assert misses[0] <= error_rate.ERROR_RATE / 2 < misses[1]
    assert error_rate.ERROR_RATE < 0.01


def test_the_miss_probability_agrees_with_sampling():
    seeds, effect = 16, 2.0
    samples = np.random.default_rng(0).normal(effect, size=(20_000, seeds))
    half_widths = t_quantile(seeds, error_rate.coverage()) * samples.std(axis=1, ddof=1) / 4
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
    trial = replace(error_rate.with_required_seeds(trial), as_implemented=True, draws=Draws(10**6))
    checks = check_recursion(trial, error_rate.coverage())
    (check,) = (check for check in checks if check.name == trial.control.failing_check)
    assert not check.ok
    if np.isfinite(check.ratio):
        standard_error = (check.ratio - check.low) / t_quantile(trial.seeds, error_rate.coverage())
        deviation = standard_error * np.sqrt(trial.seeds)
        assert check.ratio - check.limit >= error_rate.MIN_EFFECT * deviation
