from math import nan

import numpy as np
import pytest

from bench.harness.judge import Decision, format_prediction
from bench.output.series import MAX_POINTS, line, mean_line
from mpiddl_extras.experiments.judge import (
    Subject,
    check_attained,
    check_bound,
    check_close,
    check_equal,
    check_exponent,
    require_control_fails,
    undecided,
    worst,
)

SUBJECT = Subject("a claim", "a theorem")
X = [1.0, 2.0, 4.0, 8.0]


def power_law(slope: float, noise: float, seeds: int = 8) -> np.ndarray:
    rng = np.random.default_rng(3)
    return np.array(X) ** slope * (1 + noise * rng.uniform(-1, 1, (seeds, len(X))))


@pytest.mark.parametrize(
    ("slope", "noise", "predicted", "outcome"),
    [
        (-1.0, 0.05, -1.0, Decision.HOLDS),
        (-1.0, 0.05, -0.5, Decision.FAILS),
        (0.0, 0.05, -1.0, Decision.FAILS),
        (-1.0, 0.99, -1.0, Decision.UNDECIDED),  # the interval is too wide to tell
    ],
)
def test_a_slope_is_judged_by_its_interval(slope, noise, predicted, outcome):
    verdict = check_exponent(SUBJECT, X, power_law(slope, noise), predicted, "")
    assert verdict.decision is outcome
    assert verdict.low <= verdict.measured <= verdict.high


def test_an_interval_of_eight_seeds_covers_the_true_slope():
    rng, missed = np.random.default_rng(0), 0
    for _ in range(300):
        rows = rng.chisquare(20, (8, 3)) / np.array([1.0, 2.0, 4.0])
        missed += check_exponent(SUBJECT, X[:3], rows, -1.0, "").decision is Decision.FAILS
    assert missed <= 3  # of 300, at a coverage of 0.9973


@pytest.mark.parametrize("rows", [power_law(-1, 0.1, 2), -power_law(-1, 0.1), [[nan] * 4] * 5])
def test_too_few_seeds_or_non_positive_values_give_no_slope(rows):
    assert check_exponent(SUBJECT, X, rows, -1.0, "").decision is Decision.UNDECIDED


@pytest.mark.parametrize(
    ("measured", "outcome"),
    [
        ([0.5, 0.6, 0.55, 0.5], Decision.HOLDS),
        ([1.5, 1.6, 1.55, 1.5], Decision.FAILS),
        ([0.5, 1.6, 0.4, 1.5], Decision.UNDECIDED),
        ([0.5, 0.5], Decision.UNDECIDED),  # two seeds make no interval
        ([nan, 0.5, 0.5], Decision.UNDECIDED),
    ],
)
def test_a_bound_fails_only_when_the_whole_interval_is_above_it(measured, outcome):
    assert check_bound(SUBJECT, measured, [1.0] * len(measured), "").decision is outcome


@pytest.mark.parametrize(
    ("measured", "outcome"),
    [
        ([2.0, 2.0], Decision.HOLDS),
        ([2.0, 2.1], Decision.FAILS),
        ([nan], Decision.FAILS),
        ([], Decision.UNDECIDED),
    ],
)
def test_an_equation_holds_for_all_numbers_or_fails(measured, outcome):
    assert check_equal(SUBJECT, 2.0, measured, "").decision is outcome


def test_a_tolerance_is_inclusive():
    assert check_equal(SUBJECT, 1.0, [1.5], "", tolerance=0.5).decision is Decision.HOLDS
    assert check_equal(SUBJECT, 1.0, [1.51], "", tolerance=0.5).decision is Decision.FAILS


def test_an_undecided_verdict_has_its_claim_and_reason():
    record = undecided(SUBJECT, "too few ranks").as_dict()
    assert (record["claim"], record["theorem"]) == ("a claim", "a theorem")
    assert (record["outcome"], record["reason"]) == ("UNDECIDED", "too few ranks")


@pytest.mark.parametrize(
    ("measured", "outcome"),
    [
        ([0.98, 1.01, 1.02, 0.99], Decision.HOLDS),
        ([0.5, 0.52, 0.51, 0.5], Decision.FAILS),  # meets a bound, but not an equation
        ([1.5, 1.52, 1.51, 1.5], Decision.FAILS),
        ([0.2, 1.8, 0.4, 1.6], Decision.UNDECIDED),
        ([1.0, 1.0], Decision.UNDECIDED),
    ],
)
def test_an_equation_of_means_is_judged_by_its_interval(measured, outcome):
    assert check_attained(SUBJECT, measured, [1.0] * len(measured), "").decision is outcome


@pytest.mark.parametrize(
    ("measured", "outcome"),
    [
        ([1.04, 1.05, 1.06, 1.05], Decision.HOLDS),
        ([1.2, 1.21, 1.2, 1.21], Decision.FAILS),
        ([1.05, 1.12, 1.08, 1.1], Decision.UNDECIDED),  # near the edge: more seeds are needed
    ],
)
def test_equivalence_needs_the_whole_interval_within_the_tolerance(measured, outcome):
    assert check_close(SUBJECT, measured, [1.0] * 4, "", tolerance=0.1).decision is outcome


def test_without_noise_one_run_decides():
    assert check_bound(SUBJECT, [0.5], [1.0], "").decision is Decision.UNDECIDED
    assert check_bound(SUBJECT, [0.5], [1.0], "", exact=True).decision is Decision.HOLDS
    assert check_bound(SUBJECT, [1.5], [1.0], "", exact=True).decision is Decision.FAILS


@pytest.mark.parametrize(
    ("without", "outcome"),
    [
        ([2.0, 2.1, 2.0], Decision.HOLDS),
        ([0.5, 0.5, 0.5], Decision.FAILS),  # it makes no difference
        ([0.5, 2.0, 0.5], Decision.UNDECIDED),
    ],
)
def test_a_claim_fails_if_its_control_also_meets_the_bound(without, outcome):
    kept, other = (
        check_bound(SUBJECT, some, [1.0] * 3, "") for some in ([0.5, 0.51, 0.5], without)
    )
    assert require_control_fails(kept, other).decision is outcome


def test_the_worst_verdict_is_selected():
    near, far, wrong = (check_equal(SUBJECT, 1.0, [x], "", 0.5) for x in (1.1, 0.6, 1.6))
    low, high = (check_bound(SUBJECT, [x] * 3, [1.0] * 3, "") for x in (0.1, 0.9))
    nothing = undecided(SUBJECT, "", 1.0)
    assert worst([near, far]) is far
    assert worst([high, low]) is high  # the tightest bound
    assert worst([nothing, far]) is nothing
    assert worst([wrong, nothing, far]) is wrong


@pytest.mark.parametrize(
    ("verdict", "text"),
    [
        (check_equal(SUBJECT, 1024.0, [1024.0], ""), "1024"),
        (check_bound(SUBJECT, [0.5] * 3, [1.0] * 3, ""), "<= 1"),
        (check_exponent(SUBJECT, X, power_law(-0.5, 0.05), -0.5, ""), "slope -0.5"),
        (undecided(SUBJECT, ""), "nan"),
    ],
)
def test_a_prediction_is_formatted_by_its_kind(verdict, text):
    assert format_prediction(verdict, "{:g}".format) == text


def test_plot_lines_are_subsampled_and_keep_their_ends():
    long = line("a line", range(1000), np.arange(1000.0))
    assert len(long.x) == len(long.y) == MAX_POINTS
    assert (long.x[0], long.x[-1]) == (0, 999)
    level = line("a bound", range(5), 2.0, "bound")
    assert level.y == (2.0,) * 5
    mean = mean_line("curves", range(3), [[1.0, 2, 3], [3, 2, 1], [2, 2, 2]])
    assert mean.y == pytest.approx((2.0, 2.0, 2.0))
    assert mean.low is not None
    assert mean.low[1] == mean.high[1] == 2.0
