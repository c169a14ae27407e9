"""A proved sign holds at every point of a grid, the domain's boundary included."""

import random
from functools import cache, reduce

import numpy as np
import pytest
import sympy as sp

from theory.common.positivity import Domain
from theory.statement import positive
from theory.symbols import H, L, T, delta, gam, lam, mom, mu, n, omega, sigma2, tau, tauavg, taumax

# Each symbol has the ends of its range. Products and roots of these values are exact as floats.
GRID = {
    gam: (1 / 64, 1 / 8, 1 / 4, 1 / 2, 1, 2, 16),
    L: (1, 4),
    mu: (1 / 4, 1),
    T: (1, 4),
    H: (1, 2, 5),
    n: (1, 2, 4),
    lam: (0, 1 / 4, 9 / 16),
    delta: (1, 3 / 4),
    sigma2: (0, 1),
    tau: (0, 1, 4),
    taumax: (0, 1, 4),
    tauavg: (0, 1),
}
# Factors that are related, so that conditions on them interact.
FAMILIES = (
    (tau, taumax, tauavg),
    (taumax, tauavg),
    (lam, 1 - lam, lam**T),
    (lam**T, lam**tau, tau),
    (H - 1, H, n - 1, n),
    (delta, 1 - delta, sp.sqrt(1 - delta)),
    (sigma2, tau, sp.sqrt(tau), n),
    (sp.sqrt(T), T, T - 1, 1 / H),
    (gam * mu, 1 - gam * L, L - mu),
    (sp.Min(H, n), sp.Max(1, tau), 1 / sp.Max(H, tau)),
)
ROUNDING = 1e-9


@cache
def on_grid(expression):
    """Return the values at the points of the grid, with an axis for each symbol."""
    if expression in GRID:
        return np.ix_(*(np.array(x, dtype=float) for x in GRID.values()))[[*GRID].index(expression)]
    if expression.is_number:
        return np.float64(expression)
    operations = {sp.Add: np.add, sp.Mul: np.multiply, sp.Min: np.minimum, sp.Max: np.maximum}
    return reduce(operations.get(expression.func, np.power), map(on_grid, expression.args))


def random_problem(rng):
    """Return conditions, and expressions that have factors in common with them."""
    factors = [gam * L, sp.S.One, sp.S(2), *rng.choice(FAMILIES), rng.choice(rng.choice(FAMILIES))]

    def side():
        terms = (rng.sample(factors, rng.choice((1, 1, 2))) for _ in range(rng.choice((1, 1, 2))))
        return sp.Add(*(sp.Mul(*term) for term in terms))

    def condition():
        lesser = gam * L * rng.choice(factors) if rng.random() < 0.5 else side()
        return rng.choice((sp.Le, sp.Le, sp.Lt))(lesser, side(), evaluate=False)

    conditions = [condition() for _ in range(rng.choice((1, 1, 2, 3)))]
    values = [*factors, 1 - gam * L, *(side() - side() for _ in range(4))]
    return conditions, values + [x for c in conditions for x in (c.lts, c.gts, c.gts - c.lts)]


def false_signs(conditions, values, prover=Domain):
    """Return the signs that are proved, but false at a point of the grid."""
    inside = on_grid(taumax - tauavg) >= 0
    for c in conditions:
        least = ROUNDING if isinstance(c, sp.Lt) else -ROUNDING
        inside = inside & (on_grid(c.gts - c.lts) >= least)

    domain = prover(conditions)
    return [
        (conditions, value, strict)
        for value in values
        for strict, least in ((False, -ROUNDING), (True, ROUNDING))
        if (inside & (on_grid(value) < least)).any() and domain.nonnegative(value, strict=strict)
    ]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_a_proved_sign_holds_on_the_grid(seed):
    rng = random.Random(seed)
    for _ in range(20):
        assert not false_signs(*random_problem(rng))


@pytest.mark.slow
def test_the_search_finds_the_false_signs_of_a_prover_that_skips_the_faces():
    class WithoutFaces(Domain):
        def _holds_on(self, face, value, strict):
            return True

    rng = random.Random(0)
    assert any(false_signs(*random_problem(rng), WithoutFaces) for _ in range(20))


@pytest.mark.parametrize(
    ("conditions", "value", "strict"),
    [
        ([gam * L * taumax <= tauavg], 1 - gam * L, False),
        ([gam * L * (H - 1) <= H - 1], 1 - gam * L, False),
        ([gam * L * lam**T <= lam**T], 1 - gam * L, False),
        ([gam * L * lam**T < 1], gam * L * lam**T, True),
        ([2 * gam * L * (H - 1) <= 1], gam * L * (H - 1), True),
        ([2 * gam * L * (H - 1) <= 1], 1 - gam * L, False),
        ([2 * gam * L * lam <= 1 - lam], gam * lam, True),
        ([10 * mom <= 9], mom, True),
        ([gam * L <= sp.Max(1, H)], 1 - gam * L, False),
        ([gam * L <= 2 - sp.Min(tau, 1)], 1 - gam * L, False),
        ([gam * L + (gam * L) ** 2 * H * (H - 1) <= 1], 1 - gam * L, True),
    ],
)
def test_a_sign_that_fails_on_the_boundary_is_not_proved(conditions, value, strict):
    assert not Domain(conditions).nonnegative(value, strict=strict)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("conditions", "value"),
    [
        ([2 * gam * L * (H - 1) <= 1], 1 - gam * L * (H - 1)),
        ([2 * gam * L * (H - 1) <= 1, gam * L <= 1], 2 - gam * L * H),
        ([gam <= 1 / (2 * L * (n - 1))], 1 - gam * L * (n - 1)),
        ([2 * gam * L * lam <= 1 - lam], 1 - lam - gam * L * lam),
        ([4 * gam * L * mom <= (1 - mom) ** 2], 1 - mom - gam * L * mom),
        ([2 * gam * L * (1 - delta) <= delta], delta - gam * L * (1 - delta)),
        ([2 * gam * L * sp.sqrt(1 - delta) <= delta], 1 - gam * L * sp.sqrt(1 - delta)),
        ([gam <= 1 / (L * sp.sqrt(T))], 2 - gam * L),
        ([gam <= 1 / (L * sp.sqrt(T))], 2 - (gam * L) ** 2 * T),
        ([gam <= sp.Min(1 / L, 1 / sp.sqrt(T))], 2 - gam * L),
        ([gam * L * sp.Max(2, tau) <= 1], 1 - gam * L),
        ([mom <= 0.9], 1 - 1.1 * mom),
        ([gam <= sp.Min(1 / (2 * L), n / (2 * L * omega))], 2 - gam * L * (1 + omega / n)),
        ([gam * L + (gam * L) ** 2 * H * (H - 1) <= 1, gam * L <= 1], 2 - gam * L),
        ([gam * L * taumax <= tauavg], 1 + taumax - gam * L * taumax),
    ],
)
def test_a_textbook_condition_gives_its_sign(conditions, value):
    assert Domain(conditions).nonnegative(value)
    assert Domain(conditions).nonnegative(value, strict=True)


def test_a_condition_that_is_quadratic_in_the_step_size_is_used_exactly_and_named():
    condition = gam * L + (gam * L) ** 2 * H * (H - 1) <= 1
    domain = Domain([condition])
    assert domain.nonnegative(2 * (condition.gts - condition.lts))
    assert not domain.nonnegative(2 - gam * L)
    assert domain.unsolved_conditions() == [condition]


@pytest.mark.parametrize(
    ("conditions", "value", "is_positive"),
    [
        ([tau <= n, sigma2 <= L], tau + sigma2, False),
        ([tau <= n, sigma2 <= L], tau + n, True),
        ([gam * tau <= 1], gam * tau, False),
        ([gam * tau <= 1], 2 - gam * tau, True),
        ([tau <= taumax, *positive(taumax)], tau, False),
        ([tau <= taumax, *positive(taumax)], taumax, True),
    ],
)
def test_a_condition_does_not_exclude_the_zero_of_its_lesser_side(conditions, value, is_positive):
    assert Domain(conditions).nonnegative(value, strict=True) == is_positive


def test_a_power_of_zero_is_zero_only_if_its_exponent_cannot_be():
    assert not Domain().at(lam, 0).nonnegative(-(lam**tau))
    assert not Domain().at(lam, 0).nonnegative(1 - lam**tau, strict=True)
    assert not Domain().at(lam, 0).are_equal(lam**tau, 0)
    assert not Domain([gam * L <= 1 + lam**tau]).at(lam, 0).nonnegative(1 - gam * L)
    assert not Domain([gam * L <= lam**tau]).at(lam, 0).is_empty()

    assert Domain().at(lam, 0).is_zero(lam**T + lam ** (tau + 1))
    assert Domain().at(lam, 0).at(tau, 0).are_equal(lam**tau, 1)


def test_a_minimum_may_have_an_argument_that_is_infinite_on_a_face():
    step = sp.Min(1 / L, 1 / (L * tau))
    assert Domain([gam * L * tau <= 1]).nonnegative(step)
    assert not Domain([gam * L * tau <= 1]).nonnegative(-step)
    assert Domain([gam * L * tau <= 1, gam + step <= 2]).nonnegative(1 - gam * L * tau)
