"""A false line is found by its numbers, whichever rule wrote it, and a true one is left alone."""

import re
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared import lemmas
from theory.catalogue.shared.lemmas import NOISE, sq
from theory.proof import rules
from theory.proof.facts import Scope, at_most
from theory.proof.forms import ONE, Base, Form, Inequality, Norm, RootMeanSquare, Scalar, Vector
from theory.proof.runs import dot, sq_norm
from theory.proof.setting import SymbolDef
from theory.statement import Assumption
from theory.symbols import Delta, H, L, T, delta, gam, k, mu, n, s, sigma2, t, tau, workers
from theory.verify import error_rate
from theory.verify.check import check, run_derivation
from theory.verify.lines import verdict
from theory.verify.lines.meaning import Meaning
from theory.verify.lines.verdict import evaluate_lines
from theory.verify.search.climb import search_statement

SGD = THEOREMS["bsp-nonconvex"]
STEP, PHASE, READ_PHASE, SLOPE, WORST = map(Scalar, ("step", "phase", "read", "slope", "worst"))
NOTATION = {
    "step": SymbolDef("t", lambda r: r.scalar(r.t)),
    "phase": SymbolDef("k", lambda r: r.scalar(r.k)),
    "read": SymbolDef("k at the read", lambda r: r.at_read(r.scalar(r.k))),
    "ramp": SymbolDef("a vector of length t", lambda r: r.scalar(r.t)),
    "slope": SymbolDef(
        "f* less the tangent at v",
        lambda r: dot(r.gradient(r.virtual), r.virtual - r.x_star) - r.gap(r.virtual),
    ),
    "worst": SymbolDef("the largest noise", lambda r: np.maximum.accumulate(sq_norm(r.noise))),
    "scaled": SymbolDef("|xi| xi", lambda r: r.noise * np.sqrt(sq_norm(r.noise))),
    "fifth": SymbolDef("the fifth worker's model", lambda r: r.x[:, [4]]),
    "six": SymbolDef("a vector of six entries", lambda r: np.ones(6)),
}


def variant(name, *conditions, **changes):
    theorem = THEOREMS[name]
    changes = {"setting": theorem.setting.extended(notation=NOTATION), **changes}
    conditions = (*theorem.conditions, *conditions)
    return replace(theorem, conditions=conditions, tuned=None, reductions=(), **changes)


def evaluated(theorem, claim, scope=Scope.ALWAYS, **options):
    """Evaluate a derivation whose only line is `claim`, written past all rules."""
    forged = replace(theorem, derive=lambda proof: proof._facts.add(claim, "x", scope=scope).number)
    proof, _ = run_derivation(forged, theorem.cases[0])
    return evaluate_lines(theorem, [proof._facts], **options)


def equals(atom, value):
    return Inequality(at_most(atom, sp.sympify(value)).form, equality=True)


def nonnegative(value):
    return Inequality(Form.of(ONE, value))


DECAY = 1 - gam * mu / 2
WEIGHTED_STEP = T - 1 - DECAY / (1 - DECAY) + T * DECAY**T / (1 - DECAY**T)
RMS = RootMeanSquare(Base("ramp", "mean"))


@pytest.mark.parametrize(
    ("name", "scope", "atom", "true", "false"),
    [
        ("gd-convex", Scope.ALWAYS, STEP, t, T - 1),
        ("gd-convex", Scope.LAST, STEP, T - 1, T),
        ("gd-convex", Scope.AVERAGE, STEP, (T - 1) / 2, T / 2),
        ("gd-convex", Scope.AVERAGE, RMS, sp.sqrt((T - 1) * (2 * T - 1) / 6), (T - 1) / 2),
        ("bsp-sc-gap", Scope.WEIGHTED_AVERAGE, STEP, WEIGHTED_STEP, (T - 1) / 2),
        ("local-gd-bias", Scope.ROUND, PHASE, k, (H - 1) / 2),
        ("local-gd-bias", Scope.ROUND_AVERAGE, PHASE, (H - 1) / 2, H / 2),
        ("local-gd-bias", Scope.ROUND_AVERAGE, STEP, t, (T - 1) / 2),
        ("composition-G", Scope.READ, READ_PHASE, k, 1 - k),
    ],
)
def test_each_scope_has_its_meaning(name, scope, atom, true, false):
    result = evaluated(variant(name), equals(atom, true), scope, brief=True)
    assert (result.num_tested, result.failure) == (1, "")
    assert evaluated(variant(name), equals(atom, false), scope, brief=True).failure


@pytest.mark.parametrize(
    ("name", "value", "condition"),
    [
        ("gd-convex", n - 2, n >= 2),
        ("gd-convex", T - 2, T >= 2),
        ("local-gd-bias", H - 2, H >= 2),
        ("delay-stability", tau - 1, tau >= 1),
        ("ef21", sp.Rational(9, 10) - delta, 10 * delta <= 9),
    ],
)
def test_a_corner_is_tested_if_the_domain_admits_it(name, value, condition):
    assert evaluated(variant(name), nonnegative(value)).failure

    result = evaluated(variant(name, condition), nonnegative(value))
    assert (result.num_tested, result.failure) == (1, "")


@pytest.mark.parametrize(
    ("name", "conditions", "false"),
    [
        ("gd-convex", [n >= 300], 299 - n),
        ("gd-convex", [sp.Eq(n, 37), T >= 5 * n], 184 - T),
        ("gd-convex", [sp.factorial(n) >= 100], 4 - n),
        ("local-gd-bias", [H >= 40], 39 - H),
        pytest.param("asgd-convex", [workers >= 1000], 999 - workers, marks=pytest.mark.slow),
        ("ef21", [10 * delta <= 1], 5 * delta - 1),
        ("gd-convex", [10 * gam * L >= 9, 20 * gam * L <= 19], 2 * gam * L - 2),
    ],
)
def test_the_sizes_meet_the_conditions(name, conditions, false):
    assert evaluated(variant(name, *conditions), nonnegative(false), brief=True).failure


def test_the_message_names_the_first_false_step_with_its_numbers():
    def derive(proof):
        proof._facts.add(at_most(STEP, T), "true")
        proof._facts.add(nonnegative(n - 2), "false for one worker")
        proof._facts.add(at_most(STEP, -T), "false everywhere")
        return THEOREMS["gd-convex"].derive(proof)

    report = check(variant("gd-convex", derive=derive), mutants=False, search=None)

    (failure,) = report.failures
    assert re.match(r"step 2\b", failure)
    assert "n = 1" in failure
    assert re.search(r"left side is 0\b.*right side -1\b", failure)
    assert failure in report.verdict


def test_a_norm_is_the_root_of_a_mean():
    """The mean of |xi|^2 is sigma2, but the root of the mean of |xi|^4 is larger."""
    assert not evaluated(variant("bsp-nonconvex"), equals(Scalar("noise"), sigma2)).failure
    claim = at_most(Norm(Base("scaled", "whole")), sigma2)
    assert evaluated(variant("bsp-nonconvex"), claim).failure


def test_the_problem_is_convex_only_if_the_theorem_assumes_it():
    claim = Inequality(Form.of(SLOPE))
    assert evaluated(variant("bsp-nonconvex"), claim, brief=True).failure
    assert not evaluated(variant("bsp-convex"), claim, brief=True).failure


def test_noise_without_a_bound_may_depend_on_the_model():
    """Additive noise is the same everywhere, but sampling noise can vanish at the minimum alone."""
    at_minimum = SymbolDef("the noise at x*", lambda r: sq_norm(r.sample_grads(r.x_star)))
    setting = SGD.setting.extended(notation={"at minimum": at_minimum})
    assumes = frozenset({Assumption.SMOOTH, Assumption.UNBIASED})
    theorem = variant("bsp-nonconvex", setting=setting, assumes=assumes, bound=sp.S.One)
    claim = Inequality(Form.of(Scalar("at minimum")) - Form.of(Scalar("noise")))

    assert "least squares" in evaluated(theorem, claim, brief=True).failure


def test_check_refuses_a_false_line_that_the_rules_allow():
    """On each run the largest noise is one of its values, but its mean is above sigma2."""

    def derive(proof):
        variance = Scalar("noise")
        bound = proof.isolate(proof.axiom("bounded_variance", variance), variance)
        rules.transfer_bound(proof, variance, bound, WORST)
        return SGD.derive(proof)

    theorem = variant("bsp-nonconvex", derive=derive)
    assert check(theorem, mutants=False, search=None, lines=None).ok
    assert not check(theorem, mutants=False, search=None).ok


@pytest.mark.slow
def test_a_point_with_its_own_derivation_is_tested_on_that_one_alone():
    def with_line(at_zero, elsewhere):
        def derive(proof):
            proof._facts.add(nonnegative(at_zero if proof.is_at(s, 0) else elsewhere), "forged")
            return THEOREMS["ssp-shards"].derive(proof)

        lines = partial(evaluate_lines, brief=True)
        return check(variant("ssp-shards", derive=derive), mutants=False, search=None, lines=lines)

    assert with_line(-s, s - 1).ok
    assert "s = 0" in with_line(s - 1, s - 1).lines.failure


def test_new_runs_clear_a_true_line_that_looks_false(monkeypatch):
    monkeypatch.setattr(verdict, "_SUSPICIOUS", 0.0)
    claim = equals(Scalar("noise"), sigma2)
    assert not evaluated(SGD, claim, brief=True).failure

    monkeypatch.setattr(verdict, "t_quantile", lambda *_: 0.0)
    assert evaluated(SGD, claim, brief=True).failure


def test_rounding_in_a_coefficient_is_no_false_line(monkeypatch):
    large = 10**17 * gam
    one = sp.Add(large, L, -large, evaluate=False) / L
    claim = equals(STEP, t * one)
    assert not evaluated(variant("gd-convex"), claim, brief=True).failure

    monkeypatch.setattr(verdict, "Meaning", lambda *arguments, precise=False: Meaning(*arguments))
    assert evaluated(variant("gd-convex"), claim, brief=True).failure


def test_the_error_rate_counts_the_lines(monkeypatch):
    level = error_rate.false_alarm_level()
    monkeypatch.setattr(
        error_rate.verdict, "FALSE_ALARM", error_rate.ERROR_RATE / 4 / len(THEOREMS)
    )
    assert error_rate.false_alarm_level() == pytest.approx(level / 2, rel=0.01)


# --- What is not tested ---


def with_further_line(name, vector, *conditions):
    def derive(proof):
        proof.axiom("square", Vector.mean(vector))
        return THEOREMS[name].derive(proof)

    return check(variant(name, *conditions, derive=derive), mutants=False, search=None)


def test_a_line_without_notation_is_untested():
    report = with_further_line("gd-convex", "arbitrary")

    assert report.ok
    assert report.lines.num_tested == report.lines.num_lines - 1
    assert report.verdict.splitlines()[0] == "accepted"
    assert "arbitrary" in report.verdict


def test_a_notation_for_other_sizes_is_tested_at_those():
    assert with_further_line("gd-convex", "fifth").lines.untested
    assert not with_further_line("gd-convex", "fifth", n >= 5).lines.untested

    product = lemmas.cross_term(Vector.mean("six"), Vector.mean("h"))
    assert evaluated(variant("gd-convex"), Inequality(Form.of(product)), brief=True).untested


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "condition"),
    [("bsp-convex", n >= 10**6), ("bsp-sc-sampling", T >= 10**5), ("dpsgd-sc-atc", T >= 10**5)],
)
def test_a_statement_that_nothing_can_test_is_refused_for_its_size(name, condition):
    theorem = variant(name, condition)
    report = check(theorem, mutants=False)

    assert report.is_derived
    assert not report.ok
    assert "size" in report.search.untested
    assert "size" in report.lines.untested
    assert "search=None" in report.verdict
    assert check(theorem, mutants=False, search=None).ok


def test_the_size_is_blamed_if_sampled_losses_would_meet_the_hypotheses():
    theorem = variant("bsp-convex", T >= 10**5)
    hypotheses = theorem.assumes - {Assumption.VARIANCE} | {Assumption.NOISE_AT_MINIMUM}
    theorem = replace(theorem, assumes=hypotheses, bound=Delta)
    assert "size" in evaluated(theorem, equals(STEP, t), brief=True).untested


brief_search = partial(search_statement, thorough=False)
OWN = sp.Symbol("own", positive=True)
OWN_COUNT = sp.Symbol("rounds", positive=True, integer=True)


@pytest.mark.slow
@pytest.mark.parametrize("condition", [OWN <= 1, OWN > 300, T >= 1 / OWN**2, T >= OWN_COUNT])
def test_a_constant_of_ones_own_switches_off_no_test(condition):
    report = check(variant("bsp-convex", condition), mutants=False, search=brief_search)

    assert report.ok
    assert report.lines.tests_bound
    assert not report.search.untested


# --- True proofs ---


def biased_sgd(proof):
    gradient = Vector.mean("g")
    error = NOISE.part("mean")
    claim = proof.axiom("descent", lemmas.F, lemmas.F_NEXT, gradient, -gam * (gradient + error))
    square = proof.axiom("square", gradient + error)
    claim = proof.substitute(claim, square, lemmas.cross_term(gradient, error))
    claim = proof.absorb(lemmas.worker_noise(proof, claim), sq(NOISE.part("deviation")))
    claim = rules.telescope(proof, claim, lemmas.F, lemmas.F_NEXT, Delta)
    return proof.isolate(claim, sq(gradient))


BIASED = {
    "derive": biased_sgd,
    "bound": 2 * Delta / (gam * T) + sigma2,
    "assumes": frozenset({Assumption.SMOOTH, Assumption.VARIANCE}),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "theorem",
    [
        variant("bsp-nonconvex", gam * L <= 1, n >= 300, **BIASED),
        variant("bsp-nonconvex", gam * L <= 1, gam * L * T >= 100, **BIASED),
        variant("bsp-nonconvex", 10**6 * gam * L <= 1, n <= 1, **BIASED),
        variant("asgd-convex", workers >= 1000),
        variant("fedpaq-convex", H <= 2, T <= 2),
        variant("choco-sgd", H >= 20),
        variant("pipelined-sgd-convex", tau >= 17),
    ],
    ids=lambda theorem: f"{theorem.name} {theorem.conditions[-1]}",
)
def test_a_true_proof_with_unusual_conditions_is_tested_and_accepted(theorem):
    report = check(theorem, mutants=False, search=None)
    assert report.ok, report.failures
    assert report.lines.num_tested == report.lines.num_lines > 0


@pytest.mark.slow
@pytest.mark.parametrize(("variance", "holds"), [(sigma2, True), (sigma2 / n, False)])
def test_a_model_that_drifts_far_away_hides_no_false_line_at_earlier_steps(variance, holds):
    theorem = variant("bsp-nonconvex", gam * L <= 1, T >= 4000, **BIASED)
    result = evaluated(theorem, at_most(sq(NOISE.part("mean")), variance))
    assert result.num_tested == 1
    assert (not result.failure) == holds
