"""A true proof passes as a textbook writes it, or its refusal names the cause."""

from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue.shared.lemmas import F_NEXT, NOISE, SMOOTH_SGD, F, descent, sq
from theory.common.exact import InexactNumber, exact
from theory.common.positivity import Domain
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import ONE, Vector
from theory.proof.rules import telescope
from theory.proof.setting import SGD
from theory.statement import Measure, Source, positive
from theory.symbols import Delta, H, L, T, gam, lam, n, sigma2, tau, tauavg, taumax
from theory.theorem import Theorem
from theory.verify.check import all_mutants, check

BOUND = 2 * Delta / (gam * T) + gam * L * sigma2 / n


def nonconvex_sgd(conditions, bound=BOUND, half=1 / 2):
    """Return the textbook's theorem, whose proof needs gam L <= 1."""

    def derive(proof):
        g = Vector.mean("g")
        claim = descent(proof, g, -(g + NOISE.part("mean")) / 0.1 * gam * 0.1)
        claim = proof.relax(claim, sq(g), half / (1 - gam * L / 2))
        return proof.isolate(telescope(proof, claim, F, F_NEXT, Delta), sq(g))

    return Theorem(
        name="mine",
        source=Source("Ghadimi, Lan", 2013, "Nonconvex SGD"),
        statement="x <- x - gam (1/n) sum_i g_i(x).",
        setting=SGD,
        assumes=SMOOTH_SGD,
        conditions=conditions,
        measure=Measure.GRADSQ_X,
        bound=bound,
        derive=derive,
    )


def algebra(theorem):
    return check(theorem, mutants=False, search=None, lines=None)


@pytest.mark.slow
@pytest.mark.parametrize(
    "conditions",
    [
        gam * L <= 1,
        (gam > 0, gam <= 1 / L, positive(sigma2)),
        (gam * L <= 1 / 3, sp.Ne(n, 1)),
        ((gam * L <= 0.1) & (n >= 2),),
        (gam <= 1 / (L * T**0.5),),
        (gam <= sp.Min(1 / L, 1 / sp.sqrt(T)),),
        (gam <= 1 / sp.Max(L, 1),),
        (gam * L + (gam * L) ** 2 * H * (H - 1) <= 1, gam * L <= 1),
        (gam * L <= 1, 2 * gam * L * lam <= 1 - lam),
    ],
    ids=str,
)
def test_a_spelling_of_sufficient_conditions_is_accepted(conditions):
    assert algebra(nonconvex_sgd(conditions)).ok


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition", [gam * L <= 1.001, gam * L * taumax <= tauavg, 2 * gam * L * (H - 1) <= 1], ids=str
)
def test_a_condition_that_admits_larger_steps_is_refused(condition):
    assert not algebra(nonconvex_sgd((condition,))).ok


@pytest.mark.slow
@pytest.mark.parametrize(
    "condition",
    [sp.Eq(gam, 1 / L), gam * L * sp.log(T + 2) <= 1, (gam * L) ** 2 + (gam * L) ** 3 <= 1],
    ids=str,
)
def test_a_refusal_names_the_condition_and_its_remedy_passes(condition):
    assert f"condition {condition}" in algebra(nonconvex_sgd((condition,))).verdict
    assert algebra(nonconvex_sgd((condition, gam * L <= 1))).ok


@pytest.mark.slow
def test_harmless_conditions_add_no_mutants():
    plain, wordy = (gam * L <= 1,), (gam > 0, sp.Ne(n, 1), gam * L <= 1)
    assert [*all_mutants(nonconvex_sgd(wordy))] == [*all_mutants(nonconvex_sgd(plain))]


@pytest.mark.parametrize("condition", [gam == 1 / L, n != 1, gam * L, "gam <= 1"], ids=str)
def test_what_is_no_condition_is_refused_at_once(condition):
    with pytest.raises(TypeError, match="condition"):
        nonconvex_sgd((condition,))


@pytest.mark.parametrize("text", ["1/2", "0.5", "1/3", "0.1", "0.333", "-22/7", "1e-12", "2.5e20"])
def test_a_float_is_the_number_that_was_written(text):
    assert exact(eval(text) * gam) == sp.Rational(text) * gam


@pytest.mark.parametrize(
    "number", [2**0.5, 1 - 0.9, 0.1 + 0.2, 1 + 2**-52, sp.Float("0.5000000000000000000001", 30)]
)
def test_a_rounded_float_is_refused(number):
    with pytest.raises(InexactNumber, match="Rational"):
        nonconvex_sgd((gam * L <= number,))


@pytest.mark.slow
def test_floats_in_the_bound_and_in_the_steps():
    assert algebra(nonconvex_sgd(gam * L <= 1, 0.5 * (2 * BOUND))).ok
    assert not algebra(nonconvex_sgd(gam * L <= 1, 0.999999 * BOUND)).ok
    assert "Rational" in algebra(nonconvex_sgd(gam * L <= 1, half=0.2**0.5)).verdict


@pytest.mark.slow
def test_a_condition_that_sympy_takes_to_be_false_is_refused():
    assert "vacuous" in algebra(nonconvex_sgd((tau <= 0, gam * L * taumax <= tauavg))).verdict


def test_an_axiom_names_its_arguments():
    with pytest.raises(ProofError, match="variance"):
        Proof(Domain()).axiom("independent", NOISE)


@pytest.mark.slow
@pytest.mark.parametrize(("bound", "is_true"), [(2 * BOUND, True), (BOUND / 4, False)])
def test_the_manuals_step_gives_only_a_looser_bound(bound, is_true):
    def derive(proof):
        g = Vector.mean("g")
        claim = descent(proof, g, -gam * (g + NOISE.part("mean")))
        claim = telescope(proof, claim, F, F_NEXT, Delta)
        claim = proof.relax(claim, ONE, bound / proof.isolate(claim, sq(g)))
        return proof.isolate(claim, sq(g))

    report = algebra(replace(nonconvex_sgd(gam * L <= 1, bound), derive=derive))
    assert report.ok if is_true else "constant term" in report.verdict
