"""Maps of critical parameters, and the problems that they are measured on."""

from math import inf

import numpy as np
import pytest

from bench.harness.judge import Decision
from mpiddl.problems.quadratic import isotropic_quadratic
from mpiddl.problems.softplus import Softplus
from mpiddl_extras.experiments.critical import GridPoint, judge_points, plot_critical
from mpiddl_extras.experiments.critical_staleness import DELTA, HORIZON, tuned_step_size
from mpiddl_extras.experiments.exact.curvature import HeterogeneousCurvature as Exact
from mpiddl_extras.experiments.judge import Subject
from mpiddl_extras.experiments.wrappers import AtMinimum, UnequalCurvature
from theory.catalogue import THEOREMS

SUBJECT = Subject("a claim", "a theorem")
VALUES = (1, 2, 4, 8)
RISING = (1.0, 1.1, 1.2, 2.0)  # critical at 4


def seeds(*errors: float, noise: float = 1e-3) -> list[list[float]]:
    return [[errors[0], *(e * (1 + k * noise) for e in errors[1:])] for k in (-1, 0, 1)]


@pytest.mark.parametrize(
    ("bound", "exact", "outcome"),
    [
        ((1.0, 1.2, 1.3, 1.4), None, Decision.HOLDS),  # the bound allows 2
        ((1.0, 1.01, 1.02, 1.03), None, Decision.FAILS),  # the bound allows 8, which costs 2
        ((1.0, 1.2, inf, inf), RISING, Decision.HOLDS),
        ((1.0, 1.2, inf, inf), (1.0, 1.1, 1.3, 2.0), Decision.HOLDS),  # one step off
        ((1.0, 1.2, inf, inf), (1.0, 1.5, 1.6, 2.0), Decision.FAILS),  # two steps off
    ],
)
def test_the_bound_must_hold_and_the_exact_value_match_within_a_grid_step(bound, exact, outcome):
    point = GridPoint(2, VALUES, seeds(*RISING), bound, exact)
    assert judge_points(SUBJECT, [point], "").decision is outcome


def test_the_worst_point_determines_the_verdict():
    right, wrong, unclear = (
        GridPoint(2, VALUES, seeds(*RISING, noise=noise), bound)
        for noise, bound in (
            (1e-3, (1.0, 1.2, 1.3, 1.4)),
            (1e-3, (1.0, 1.0, 1.0, 1.0)),
            (0.2, (1.0, 1.2, 1.3, 1.4)),
        )
    )
    assert judge_points(SUBJECT, [right, right], "").decision is Decision.HOLDS
    assert judge_points(SUBJECT, [right, unclear], "").decision is Decision.UNDECIDED
    assert judge_points(SUBJECT, [right, unclear, wrong], "").decision is Decision.FAILS


def test_one_seed_is_undecided():
    point = GridPoint(2, VALUES, [list(RISING)], (1.0, 1.2, 1.3, 1.4))
    assert judge_points(SUBJECT, [point], "").decision is Decision.UNDECIDED


def test_a_diverged_run_exceeds_the_error_limit():
    point = GridPoint(2, VALUES, seeds(1.0, 1.1, inf, inf), (1.0, 1.1, 1.3, 1.4))
    assert point.measured_indices() == (1, 1, 1)


def test_plots_show_measured_exact_and_bound_values():
    points = [GridPoint(n, VALUES, seeds(*RISING), (1.0, 1.2, 1.3, 2.0), RISING) for n in (2, 4)]
    found = {one.kind: one.y for one in plot_critical(points)}
    assert found == {"measured": (4.0, 4.0), "theory": (4.0, 4.0), "bound": (2.0, 2.0)}
    assert [one.kind for one in plot_critical([GridPoint(2, VALUES, seeds(*RISING), RISING)])] == [
        "measured",
        "bound",
    ]


@pytest.mark.parametrize("n", [2, 3, 6])
def test_heterogeneous_curvature_matches_the_theory(n):
    problem, exact = (
        UnequalCurvature(isotropic_quadratic(n, 0, d=7, zeta2=4.0), 0.4),
        Exact(n, 0.4, 4.0, 1.0),
    )
    assert problem.curvatures == pytest.approx(0.4 * exact.c)
    x = np.linspace(-1, 1, 7)
    slopes = [problem.full_gradient(x, worker) for worker in range(n)]
    assert np.mean(slopes, axis=0) == pytest.approx(x)
    out = np.empty(7)
    for worker, slope in enumerate(slopes):
        extra = problem.batch(worker, 3)[0]
        assert len(list(problem.gradient(x, (extra, worker), out))) == 2
        shift = problem.inner.full_gradient(np.zeros(7), worker)
        assert out - extra == pytest.approx(slope - shift)


def test_workers_start_where_the_gradient_is_zero():
    problem = AtMinimum(Softplus(3, 0))
    assert problem.full_gradient(problem.start()) == pytest.approx(np.zeros(10), abs=1e-12)


@pytest.mark.parametrize(("n", "sigma2"), [(2, 0.1), (16, 10.0), (64, 1e-3)])
def test_the_step_size_is_the_one_that_the_theorem_recommends(n, sigma2):
    tuned = THEOREMS["bsp-nonconvex"].tuned
    known = {"n": n, "sigma2": sigma2, "L": 1.0, "T": HORIZON, "Delta": DELTA}
    symbols = {symbol: known[str(symbol)] for symbol in tuned.step.free_symbols}
    assert tuned_step_size(n, sigma2) == pytest.approx(float(tuned.step.subs(symbols)))
