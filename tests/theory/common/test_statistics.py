"""Confidence intervals for means, ratios and log-log slopes."""

import numpy as np
import pytest

from theory.common.statistics import exact_slope, mean, ratio, slope, t_quantile

# Two-sided critical values of Student's t, by coverage and degrees of freedom.
STUDENT = {
    0.95: {1: 12.706, 2: 4.303, 7: 2.365, 19: 2.093, 99: 1.984},
    0.9973: {1: 235.8, 2: 19.21, 7: 4.53, 19: 3.45, 99: 3.08},
}


@pytest.mark.parametrize("samples", [2, 3, 8, 20, 100])
@pytest.mark.parametrize("coverage", [0.9973, 0.95])
def test_student_quantiles_match_tabulated_values(samples: int, coverage: float) -> None:
    tabulated = STUDENT[coverage][samples - 1]
    decimals = len(str(tabulated).partition(".")[2])
    assert round(t_quantile(samples, coverage), decimals) == tabulated


def test_coverage_of_an_attained_bound() -> None:
    """Where measured = bound on average, the lower limit stays below 1 as often as it claims."""
    rng = np.random.default_rng(0)
    tops, bottoms = rng.normal(1, 0.3, size=(2, 3000, 8))
    estimates = [ratio(top, bottom, 0.9) for top, bottom in zip(tops, bottoms, strict=True)]
    broken = np.mean([estimate.low > 1 for estimate in estimates])
    assert 0.02 < broken < 0.06
    assert np.mean([estimate.value > 1 for estimate in estimates]) > 0.4


def test_ratios_at_zero() -> None:
    assert ratio(np.zeros(3), 0.0).high == 0
    assert ratio(np.array([0.0, 1e-9]), 0.0).low == np.inf
    assert ratio(np.array([np.inf, 1.0]), 1.0).low == np.inf
    assert np.isnan(mean([np.nan, 1.0]).low)


def test_slope_is_the_jackknife_over_seeds() -> None:
    """The slope is log2 of the second column's mean: 3 overall; 4, 3.5, 1.5 without one seed."""
    pseudo_values = 3 * np.log2(3) - 2 * np.log2([4, 3.5, 1.5])
    half_width = STUDENT[0.95][2] * pseudo_values.std(ddof=1) / np.sqrt(3)
    found = slope([1, 2], [[1, 1], [1, 2], [1, 6]])
    assert found.value == pytest.approx(pseudo_values.mean())
    assert found.high - found.value == pytest.approx(half_width, rel=1e-4)
    assert found.value - found.low == pytest.approx(half_width, rel=1e-4)
    single = slope([1, 2], [[1, 4]])
    assert single.low == single.high == pytest.approx(2)


def test_slopes_recover_power_laws() -> None:
    x = np.array([100, 200, 400, 800])
    noisy = 3 * x**-0.5 * np.exp(0.02 * np.random.default_rng(0).normal(size=(20, 4)))
    found = slope(x, noisy)
    assert found.low < -0.5 < found.high
    assert found.high - found.low < 0.05
    curved = exact_slope(x, 1 / x + 0.01)
    assert curved.low < curved.value < curved.high
    assert exact_slope(x, x**-1.0).value == pytest.approx(-1)
    with pytest.raises(ValueError, match="two points"):
        slope(x[:1], noisy[:, :1])
