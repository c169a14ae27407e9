"""A refusal names a remedy, and the remedy works."""

import operator
from annotationlib import Format, get_annotations
from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.shared.lemmas import F_NEXT, NOISE, F, descent, sq
from theory.common.positivity import Domain
from theory.proof.axioms import AXIOMS
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import ONE, Form, Norm, RootMeanSquare, Vector, norm2
from theory.proof.rules import telescope
from theory.statement import Assumption
from theory.symbols import Delta, L, T, gam, n, sigma2
from theory.verify.check import check

g = Vector.mean("g")


def relax_descent(factor, *, in_steps):
    """Relax the bound of nonconvex SGD to one with `factor` times the usual noise term."""
    bound = 2 * Delta / (gam * T) + factor * L * sigma2 / (n * sp.sqrt(T))
    proof = Proof(Domain([gam * L <= 1, gam * sp.sqrt(T) <= 1]))
    claim = descent(proof, g, -gam * (g + NOISE.part("mean")))
    claim = telescope(proof, claim, F, F_NEXT, Delta)
    if in_steps:
        claim = proof.relax(claim, sq(g), 1 / (2 - gam * L))
    claim = proof.relax(claim, ONE, bound / proof.isolate(claim, sq(g)))
    return sp.simplify(proof.isolate(claim, sq(g)) - bound)


def test_a_refused_relaxation_passes_in_steps_if_it_is_true():
    with pytest.raises(ProofError, match="in steps"):
        relax_descent(1, in_steps=False)
    assert relax_descent(1, in_steps=True) == 0
    with pytest.raises(ProofError, match="larger"):
        relax_descent(sp.Rational(1, 4), in_steps=True)


@pytest.mark.parametrize("name", AXIOMS)
def test_wrong_arguments_show_the_axiom_and_how_to_write_its_arguments(name):
    with pytest.raises(ProofError, match="Scalar") as refusal:
        Proof(Domain()).axiom(name, *[g] * 30)
    assert AXIOMS[name].text in str(refusal.value)


@pytest.mark.parametrize("name", AXIOMS)
def test_a_vector_in_the_wrong_place_shows_the_arguments(name):
    kinds = get_annotations(AXIOMS[name].terms, format=Format.STRING)
    right = [{"Vector": g, "Scalar": F, "sp.Expr": gam}[kinds[x]] for x in kinds if x != "return"]
    for place, argument in enumerate(right):
        wrong = [*right[:place], F if argument is g else g, *right[place + 1 :]]
        with pytest.raises(ProofError, match="arguments"):
            Proof(Domain()).axiom(name, *wrong)


def test_an_unknown_axiom_states_the_nearest_ones():
    with pytest.raises(ProofError, match=r"axioms\.functions") as refusal:
        Proof(Domain()).axiom("convexity")
    assert AXIOMS["convex_gap"].text in str(refusal.value)


@pytest.mark.slow
def test_missing_and_unused_assumptions_are_told_apart():
    theorem = THEOREMS["bsp-nonconvex"]
    assumes = theorem.assumes ^ {Assumption.SMOOTH, Assumption.CONVEX}
    report = check(replace(theorem, assumes=assumes), mutants=False, search=None, lines=None)
    assert any("not assumed: SMOOTH" in failure for failure in report.failures)
    assert any("not used: CONVEX" in failure for failure in report.failures)


@pytest.mark.parametrize("operation", [operator.add, operator.sub])
@pytest.mark.parametrize(
    ("left", "right"), [(norm2(g), sigma2), (norm2(g), 1), (norm2(g), F), (norm2(g), g), (g, gam)]
)
def test_a_sum_of_different_kinds_says_how_to_make_a_form(operation, left, right):
    for operands in (left, right), (right, left):
        with pytest.raises(TypeError, match=r"Form\.of"):
            operation(*operands)


@pytest.mark.parametrize("term", [F, sq(g), Norm(sq(g).left), RootMeanSquare(sq(g).left)])
def test_arithmetic_on_a_term_says_how_to_make_a_form(term):
    for operation in operator.add, operator.sub, operator.mul:
        with pytest.raises(TypeError, match=r"Form\.of"):
            operation(gam, term)


def test_a_form_is_scaled_from_either_side():
    form = Form.of(ONE, sigma2) - norm2(g)
    assert form / 2 == form * 0.5 == Form({ONE: sigma2 / 2, sq(g): -sp.S.Half})
