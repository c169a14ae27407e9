"""The kernel's polynomial arithmetic agrees with exact evaluation by SymPy."""

import random

import numpy as np
import pytest
import sympy as sp

from theory.common import fractions
from theory.common.algebra import canonical, factor_positive, is_zero, over_generators
from theory.common.positivity import Domain
from theory.proof.forms import cancel_factors
from theory.symbols import symbol
from theory.testbed.exact.affine import affine_scan

gam, L, lam = map(symbol, ("gam", "L", "lam"))
LEAVES = (gam, L, lam, 1 - gam * L, sp.sqrt(1 - lam), sp.sqrt(L), sp.Rational(2, 3), sp.Integer(-2))
POINTS = [  # in the domain gam L < 1, with rational roots
    {gam: sp.Rational(a, 97) / root**2, L: sp.Integer(root**2), lam: 1 - sp.Rational(b, 53) ** 2}
    for a, b, root in ((1, 1, 7), (96, 52, 2), (96, 1, 5), (1, 52, 3))
]


def expression(rng, depth):
    if not depth:
        return rng.choice(LEAVES)
    a, b = expression(rng, depth - 1), expression(rng, depth - 1)
    return rng.choice(
        [a + b, a - b, a * b, a / b ** rng.randint(1, 2) if b.xreplace(POINTS[0]) else a]
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_random_expression(seed):
    e = expression(random.Random(seed), 3)
    values = [e.xreplace(point) for point in POINTS]
    for rewritten in (cancel_factors(e), factor_positive(e)):
        assert [rewritten.xreplace(point) for point in POINTS] == values
        assert is_zero(rewritten - e)
        assert over_generators(canonical(rewritten - e + gam)).numerator()
    assert not is_zero(cancel_factors(e) - e + gam / 10**60)
    for sign in (1, -1):
        if Domain([gam * L < 1]).nonnegative(sign * e):
            assert min(sign * value for value in values) >= 0


def test_common_factors_cancel():
    assert cancel_factors((1 - lam**2) * L / (2 * L - 2 * lam * L)) == (1 + lam) / 2


def test_a_factor_cancels_only_if_it_divides_every_part(monkeypatch):
    monkeypatch.setattr(fractions, "_at_test_point", lambda monomial: 0)  # rules out no factor
    multiple = sp.expand((1 - gam * lam) * (1 + gam + L * lam + L**2))
    assert cancel_factors(multiple / (1 - gam * lam)) == 1 + gam + L * lam + L**2
    for extra in (1, L, L**2 * gam, L**3):
        quotient = (multiple + extra) / (1 - gam * lam)
        assert sp.cancel(cancel_factors(quotient) - quotient) == 0


@pytest.mark.parametrize("steps", [0, 1, 2, 7, 12])
def test_affine_recursion_equals_the_loop(steps):
    factors, added = np.random.default_rng(0).normal(size=(2, steps, 3))
    expected = [np.ones(3)]
    for factor, term in zip(factors, added, strict=True):
        expected.append(factor * expected[-1] + term)
    np.testing.assert_allclose(affine_scan(expected[0], factors, added), expected, rtol=1e-12)
