"""The search refutes false statements of each kind, on instances that meet their hypotheses."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared.tuning import counterexample, nonconvex_tuning
from theory.common.statistics import nonnegative_mean_limit
from theory.proof.axioms import AXIOMS
from theory.statement import Assumption, Status
from theory.symbols import G2, Delta, H, L, T, gam, lam, n, omega, rho, sigma2, tau, zeta2
from theory.verify.check import check
from theory.verify.command import untested_lines
from theory.verify.report import verify
from theory.verify.search.climb import search_statement
from theory.verify.search.instances import instance_at
from theory.verify.search.problems import CONSTANT, NORMAL, TWO_POINTS
from theory.verify.search.space import Point

BSP = THEOREMS["bsp-nonconvex"]
LOCAL = THEOREMS["local-sgd-nonconvex"]


def is_refuted(theorem, **changes):
    return search_statement(replace(theorem, **changes), thorough=False).refuted


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "hypothesis"),
    [
        ("bsp-nonconvex", Assumption.UNBIASED),
        ("bsp-nonconvex", Assumption.INDEPENDENT),
        ("bsp-convex", Assumption.CONVEX),
        ("local-sgd-convex-iid", Assumption.IDENTICAL_OBJECTIVES),
        ("qsgd-nonconvex", Assumption.INDEPENDENT_COMPRESSION),
    ],
)
def test_a_missing_hypothesis_is_refuted(name, hypothesis):
    assert is_refuted(THEOREMS[name], assumes=THEOREMS[name].assumes - {hypothesis})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "mistake"),
    [
        ("bsp-convex", {sigma2: sigma2 / 2}),
        ("bsp-nonconvex", {L: sp.sqrt(L)}),
        ("pr-sgd", {G2: G2 / H}),
        ("qsgd-sc-shared", {omega: omega / n}),
        ("gossip-consensus", {lam: lam**2}),
    ],
)
def test_a_wrong_term_is_refuted(name, mistake):
    assert is_refuted(THEOREMS[name], bound=THEOREMS[name].bound.subs(mistake))


@pytest.mark.slow
@pytest.mark.parametrize(("power", "is_false"), [(1, True), (2, False)])
def test_a_period_is_followed_until_a_wrong_power_shows(power, is_false):
    drift = 4 * (L * gam) ** 2 * (H * sigma2 + H**power * zeta2)
    bound = 4 * Delta / (gam * T) + 2 * L * gam * sigma2 / n + drift
    claim = replace(LOCAL, bound=bound, conditions=(4 * gam * L * H <= 1, LOCAL.conditions[1]))

    assert not is_refuted(claim)  # by the brief search
    assert search_statement(claim).refuted == is_false


@pytest.mark.slow
def test_a_limit_that_fails_only_for_long_delays_is_refuted():
    limit = 4 * gam * L * sp.sqrt(tau + 1) <= 1
    assert is_refuted(THEOREMS["pipelined-sgd-nonconvex"], conditions=(limit,))


@pytest.mark.slow
def test_an_attained_bound_is_reached_but_not_refuted():
    found = search_statement(THEOREMS["bsp-sc-const"], seed=7, thorough=False)
    assert found.ratio == pytest.approx(1)
    assert not found.refuted


@pytest.mark.slow
def test_check_prints_the_instance():
    failure = check(replace(BSP, bound=BSP.bound / 10), mutants=False).failures[-1]
    assert failure.startswith("the statement is false: the error is 1 and the bound")
    assert "x_0 = [1]" in failure


@pytest.mark.slow
def test_a_statement_that_cannot_be_searched_is_named(monkeypatch):
    found = search_statement(replace(BSP, bound=rho * BSP.bound), thorough=False)
    assert "needs values for: rho" in found.untested

    own = replace(AXIOMS["descent"], status=Status.ASSUMED, assumptions=frozenset())
    monkeypatch.setitem(AXIOMS, "descent", own)
    not_searched, not_evaluated = untested_lines([verify("clipped-gd", quick=True)])
    assert "clipped-gd (it assumes the axiom descent" in not_searched
    assert "clipped-gd (it assumes the axiom descent" in not_evaluated


@pytest.mark.slow
def test_a_tuned_rate_with_a_wrong_power_is_refuted():
    tuned = nonconvex_tuning(1 / (4 * L * H), 2 * L**2 * (zeta2 + sigma2) * (H - 1))
    assert "the bound exceeds the value" in counterexample(LOCAL, tuned)


@pytest.mark.parametrize("tail", [1.0, 0.2, 0.0, -1.0])
@pytest.mark.parametrize(("asymmetry", "contrast"), [(0.3, 1.0), (3.0, 0.3), (1.0, -0.4)])
def test_the_constants_of_a_problem_are_attained(tail, asymmetry, contrast):
    point = Point(L=4, n=3, heterogeneity=1, tail=tail, asymmetry=asymmetry, contrast=contrast)
    problem = instance_at(point, LOCAL, LOCAL.setting).objective
    x, spacing = np.linspace(-3, 3, 601, retstep=True)
    gradients = problem.gradients(x[:, None, None])[..., 0]
    curvatures = np.diff(gradients, axis=0) / spacing

    measured = {
        "L": np.abs(curvatures).max(),
        "mu": curvatures.min(),
        "zeta2": gradients.var(axis=1).max(),
        "Gmax2": (gradients**2).max(),
    }
    for name in measured.keys() & problem.constants.keys():
        assert problem.constants[name] == pytest.approx(measured[name]), name
    assert (gradients**2).mean(axis=1).max() <= problem.constants.get("G2", np.inf) + 1e-9

    slopes = np.diff(problem.value(x[:, None])) / spacing
    np.testing.assert_allclose(slopes, (gradients[1:] + gradients[:-1]).mean(axis=1) / 2, atol=1e-9)


@pytest.mark.parametrize("distribution", [CONSTANT, NORMAL, *TWO_POINTS])
def test_the_noise_has_its_stated_moments(distribution):
    point = Point(noise=2, d=4, distribution=distribution)
    problem = instance_at(point, BSP, BSP.setting).objective
    noise = problem.draws(np.random.default_rng(0), 20_000, 1)

    assert (noise**2).sum(axis=-1).mean() == pytest.approx(problem.constants["sigma2"], rel=0.05)
    assert (abs(noise.mean()) < 0.02) == (distribution != CONSTANT)


def test_the_confidence_limit_allows_for_an_outcome_that_was_not_drawn():
    # These samples have the probability 1e-9 if each is 1 with this probability, and else 0.
    least_mean = 1e-9 ** (1 / 100)
    assert 0.95 * least_mean < nonnegative_mean_limit(np.ones(100), level=1e-9) <= least_mean


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [
        gam > 0,
        sp.Eq(gam, sp.Min(1 / L, sp.sqrt(Delta / (L * sigma2 * T)))),
        sp.Eq((1 - gam * L) ** T, gam * L),
    ],
    ids=["always true", "step of zero", "no closed form"],
)
def test_a_further_condition_leaves_a_true_theorem_standing(condition):
    assert not is_refuted(BSP, conditions=(*BSP.conditions, condition))


def test_a_bound_with_a_sum_evaluates_to_the_number_that_the_search_uses():
    values = {symbol.name: 0.01 for symbol in LOCAL.formula.free_symbols}
    values |= {"T": 8, "H": 4, "n": 2, "L": 1}
    assert float(LOCAL.formula.subs(values)) == pytest.approx(LOCAL.at(**values))
    assert LOCAL.formula.evalf().free_symbols == LOCAL.formula.free_symbols
