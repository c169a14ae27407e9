"""Worst cases attain the tight bounds, and measured rates match the stated ones."""

from dataclasses import replace

import numpy as np
import pytest

from theory.catalogue import THEOREMS
from theory.common.statistics import Estimate
from theory.symbols import symbol
from theory.testbed.trial import Trial
from theory.verify.slopes import MEASURED_BY_THE_BENCH, RATES, Slope, slopes
from theory.verify.tightness import (
    TIGHTENING_FACTOR,
    WORST_CASES,
    WorstCase,
    exact_ratios,
    worst_case,
)


@pytest.mark.slow
@pytest.mark.parametrize("theorem", WORST_CASES)
def test_worst_case_attains_the_bound(theorem: str) -> None:
    worst = worst_case(theorem)
    assert worst is not None
    assert worst.ok
    assert worst.ratio > 0.99
    assert worst.ratio / TIGHTENING_FACTOR > 1, "nine tenths of the bound must be violated"


def test_exactly_the_attained_bounds_have_worst_cases() -> None:
    assert set(WORST_CASES) == {name for name, t in THEOREMS.items() if t.is_tight}
    assert worst_case("ef-sgd-nonconvex") is None


def test_loose_or_violated_bound_is_not_attained() -> None:
    assert not WorstCase("", "", 0.8).ok
    assert not WorstCase("", "", 1.01).ok
    assert not WorstCase("", "", float("nan")).ok


@pytest.mark.slow
@pytest.mark.parametrize("gam", [0.01, 0.1, 0.5, 1.0, 1.5])
def test_equality_for_every_step_and_T(gam: float) -> None:
    trial = Trial("bsp-sc-const", "iso", n=8, T=300, lr=gam)
    np.testing.assert_allclose(exact_ratios(trial), 1, rtol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("gam", [0.1, 0.5, 1.0, 1.5])
def test_nonconvex_ratio_tends_to_one(gam: float) -> None:
    ratios = exact_ratios(Trial("bsp-nonconvex", "iso", n=4, T=10_000, lr=gam))
    assert 0.999 < ratios[-1] <= 1 + 1e-9


@pytest.mark.slow
@pytest.mark.parametrize("theorem", RATES)
def test_measured_rates_match_the_theorem(theorem: str) -> None:
    for found in slopes(theorem):
        assert found.ok, found


def test_every_theorem_with_a_rate_is_measured() -> None:
    tuned = {name for name, theorem in THEOREMS.items() if theorem.tuned}
    assert set(RATES) == tuned - MEASURED_BY_THE_BENCH
    assert slopes("gossip-consensus") == slopes("bsp-convex") == ()


def test_a_wrong_rate_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A bound of order 1 / (n T) matches neither the measured nor the stated rate."""
    wrong = replace(THEOREMS["bsp-nonconvex"], bound=1 / (symbol("n") * symbol("T")))
    monkeypatch.setitem(THEOREMS, "bsp-nonconvex", wrong)
    for found in slopes("bsp-nonconvex"):
        assert not found.ok
        assert found.bound_slope == pytest.approx(-1)


def test_a_clipped_step_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    """With little noise the tuned step size is clipped at its limit, which changes the slope."""
    base, long, wide = RATES["bsp-nonconvex"]
    quiet = replace(base, options={**base.options, "sigma2": 1e-6})
    monkeypatch.setitem(RATES, "bsp-nonconvex", (quiet, long, wide))
    assert not any(found.noise_dominated or found.ok for found in slopes("bsp-nonconvex"))


def test_a_run_that_is_too_short_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    base, _, wide = RATES["bsp-nonconvex"]
    monkeypatch.setitem(RATES, "bsp-nonconvex", (base, (4, 8, 16), wide))
    along_t, along_n = slopes("bsp-nonconvex")
    assert not along_t.ok
    assert along_n.ok


def test_shared_noise_gives_no_speedup(monkeypatch: pytest.MonkeyPatch) -> None:
    base, long, wide = RATES["bsp-sc-decreasing"]
    monkeypatch.setitem(RATES, "bsp-sc-decreasing", (replace(base, noise="shared"), long[:2], wide))
    along_t, along_n = slopes("bsp-sc-decreasing")
    assert along_t.measured.value == pytest.approx(along_t.bound_slope)
    assert not along_t.below_bound
    assert not along_n.ok
    assert along_n.measured.value == pytest.approx(0, abs=1e-6)


def test_an_error_may_fall_faster_than_its_bound_but_not_more_slowly() -> None:
    def exact(value: float) -> Slope:
        return Slope("n", (1, 2), 0, 0.14, Estimate(value, value, value), noise_dominated=True)

    assert exact(-0.02).ok
    assert not exact(0.25).ok


def test_a_bound_with_the_right_slope_must_be_above_the_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    theorem = THEOREMS["bsp-nonconvex"]
    monkeypatch.setitem(THEOREMS, theorem.name, replace(theorem, bound=theorem.bound / 10))
    for found in slopes(theorem.name):
        assert not found.ok
        assert "exceeds the bound" in str(found)
