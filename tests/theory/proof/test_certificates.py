"""Certificates (exact combinations of known inequalities) and the gradient descent bound."""

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.catalogue.others.gd import worst_case_trial
from theory.common.positivity import Domain
from theory.proof.derivation import Mutation, Proof, ProofError
from theory.proof.forms import Scalar, Vector, inner
from theory.proof.lyapunov import certificate
from theory.symbols import symbol
from theory.testbed.recursions.simulate import simulate
from theory.verify.check import derives_bound, run_derivation

gam, L, lam = symbol("gam"), symbol("L"), symbol("lam")
u, v = Vector.mean("u"), Vector.mean("v")
GD = THEOREMS["gd-convex"]


def parts(proof, slack, other):
    """lam |u|^2 + (1 - lam) |v|^2 - |lam u + (1 - lam) v|^2 = lam (1 - lam) |u - v|^2."""
    return {
        "|u - v|^2": (lam * (1 - lam) + slack, proof.axiom("square", u - v)),
        "|u|^2": (other, proof.axiom("square", u)),
    }


GOAL = lam * inner(u, u) + (1 - lam) * inner(v, v)
GOAL = GOAL - inner(lam * u + (1 - lam) * v, lam * u + (1 - lam) * v)


def test_sum_of_squares_is_accepted():
    proof = Proof(Domain())
    assert certificate(proof, GOAL, parts(proof, 0, sp.Integer(0))).form == GOAL


@pytest.mark.parametrize(
    ("slack", "other", "why"),
    [
        (lam, sp.Integer(0), "leaves"),  # the multiplier is too large
        (0, lam, "leaves"),  # an extra term leaves a remainder
        (0, lam - 1, "may be negative"),
    ],
)
def test_invalid_certificate_is_rejected(slack, other, why):
    proof = Proof(Domain())
    with pytest.raises(ProofError, match=why):
        certificate(proof, GOAL, parts(proof, slack, other))


def test_an_equality_may_have_any_multiplier():
    proof = Proof(Domain())
    total = Scalar("total")
    equality = proof.axiom("pythagoras", Vector.stack("w"), total)
    assert certificate(proof, -1 * equality.form, {"w": (sp.Integer(-1), equality)})


@pytest.mark.slow
def test_every_multiplier_of_gd_is_needed():
    (case,) = GD.cases
    proof, _ = run_derivation(GD, case)
    sites = [site for site in proof.mutation_sites if site.startswith("certificate#1.")]
    assert len(sites) == 4
    for site in sites:
        for kind in ("doubled", "dropped", "negated"):
            assert not derives_bound(GD, case, Mutation(site, kind))


def test_gd_certificate_extends_beyond_step_size_one_over_l():
    (case,) = GD.cases
    assert derives_bound(GD, case, domain=Domain([gam * L <= sp.Rational(7, 5)]))
    assert not derives_bound(GD, case, domain=Domain([gam * L <= sp.Rational(3, 2)]))


def gap(T: int, step: float) -> tuple[float, float]:
    """Return f(x_T) - f* on the Huber function made for T and step, and the bound."""
    trial = worst_case_trial(T, step)
    assert not GD.violated_conditions(**trial.values())
    return float(trial.oracle().value(simulate(trial).virtual_iterates[0, -1])), GD.at(
        **trial.values()
    )


@pytest.mark.parametrize("step", [0.25, 0.5, 1.0])
@pytest.mark.parametrize("T", [1, 2, 3, 5, 10, 50, 200])
def test_gd_bound_is_attained(T, step):
    measured, bound = gap(T, step)
    assert measured == pytest.approx(bound, rel=1e-12)
    assert measured / (bound / 2) == pytest.approx(2), "half of it is violated"


def test_the_potential_is_constant_on_the_worst_case():
    """Every inequality of the certificate is an equality there: no multiplier can be smaller."""
    trial = worst_case_trial(40, 0.5)
    oracle, x = trial.oracle(), simulate(trial).virtual_iterates[0]
    s = trial.lr * np.arange(trial.T + 1)
    squares = (x**2).sum(axis=-1), (oracle.gradient(x) ** 2).sum(axis=-1)
    v = squares[0] + 2 * s * oracle.value(x) + s * (s + 1) * squares[1]
    np.testing.assert_allclose(v, v[0], rtol=1e-12)


def test_a_multiplier_may_be_a_python_number():
    proof = Proof(Domain())
    square = proof.axiom("square", Vector.mean("u"))
    total = certificate(proof, 3 * square.form, {"once": (1, square), "twice": (2, square)})
    assert total.form == 3 * square.form
    assert not proof._facts.unproved
