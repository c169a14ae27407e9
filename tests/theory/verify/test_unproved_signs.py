"""No sign is taken for granted: conditions that admit a divergent step size prove nothing."""

from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.common.positivity import Domain
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Scalar
from theory.symbols import L, R, T, eta, gam, lam, m, n, rho, sigma2
from theory.theorem import Case
from theory.verify.check import check

pytestmark = pytest.mark.slow

SGD = replace(THEOREMS["bsp-convex"], tuned=None, reductions=())
STEP = gam * L
OWN = sp.Symbol("own", positive=True)
DIVERGENT = {"gam": 3, "L": 1, "n": 1, "T": 9, "sigma2": 0, "R2": 1, "lam": 0, "m": 0}
NEGATIVE = 1 / (4 * n) - 1

FALSE_STATEMENTS = {
    "negative abbreviation": (STEP * (1 + R) <= 1, {R: NEGATIVE}),
    "another abbreviation": (STEP * (1 + eta) <= 1, {eta: NEGATIVE}),
    "a symbol of one's own": (STEP * (1 + OWN) <= 1, {OWN: NEGATIVE}),
    "abbreviation beyond its range": (STEP <= lam, {lam: 4 * n}),
    "redefined constant": (STEP <= 1, {L: L / 4}),
    "factor that may be zero": (sigma2 * STEP <= sigma2, {}),
    "count that may be zero": (m * STEP <= m, {}),
    "factor that is zero for one worker": ((n - 1) * STEP <= n - 1, {}),
    "root that may be zero": (sp.sqrt(lam) * STEP <= sp.sqrt(lam), {}),
    "power of a negative number": ((n - 3) ** T * STEP <= (n - 3) ** T, {}),
    "alternating sign": ((-1) ** T * STEP <= (-1) ** T, {}),
    "root of a square": (STEP <= sp.sqrt(n**2 - 6 * n + 9) - n + 4, {}),
}


def is_proved(theorem):
    return check(theorem, mutants=False, search=None).ok


@pytest.mark.parametrize("name", FALSE_STATEMENTS)
def test_a_condition_that_admits_a_divergent_step_is_refused(name):
    condition, where = FALSE_STATEMENTS[name]
    theorem = replace(SGD, conditions=(condition,), where=where)

    assert not theorem.violated_conditions(**DIVERGENT)
    assert not is_proved(theorem)


@pytest.mark.parametrize(
    ("condition", "where"),
    [
        (STEP * (1 + R) <= 1, {R: n - 1}),
        (STEP * (1 + OWN) <= 1, {OWN: 1 / n}),
        (n * STEP <= n, {}),
        (STEP * (1 + sp.sqrt(lam)) <= 1, {}),
    ],
)
def test_a_sign_that_can_be_proved_is_accepted(condition, where):
    assert is_proved(replace(SGD, conditions=(condition,), where=where))


def test_an_abbreviation_in_a_case_needs_its_sign_too():
    cases = Case("small", (R <= 1,)), Case("large", (R > 1,))

    assert is_proved(replace(SGD, cases=cases, where={R: n - 1}))
    assert not is_proved(replace(SGD, cases=cases, where={R: NEGATIVE}))


def test_an_abbreviation_cannot_lift_the_range_of_a_constant():
    assert not is_proved(replace(SGD, where={sigma2: sigma2}))


def test_a_symbol_without_a_range_must_be_given_a_positive_value():
    theorem = replace(SGD, conditions=(STEP * (1 + R) <= 1,))

    assert theorem.violated_conditions(**DIVERGENT, R=-0.9) == ["R > 0"]


def test_an_abbreviation_cannot_hide_a_zero():
    proof = Proof(Domain())
    with pytest.raises(ProofError, match="is 0"):
        proof.abbreviate(rho, sp.S.Zero)

    proof.abbreviate(rho, gam)
    claim = proof.known_value(Scalar("x"), sp.S.One)
    vacuous = proof.known_value(Scalar("y"), rho - gam)
    with pytest.raises(ProofError, match="is 0"):
        proof.substitute(claim, vacuous, Scalar("1"))
