"""A proved sign holds at every point of a grid, the domain's boundary included."""

import itertools
import random

import pytest
import sympy as sp

from theory.common.positivity import Domain
from theory.statement import positive
from theory.symbols import L, gam, n, sigma2, symbol, tau

taumax = symbol("taumax")
HALF = sp.S.Half
GRID = {tau: (0, 1, 2), taumax: (0, 2), sigma2: (0, HALF), n: (1, 2), gam: (HALF, 1), L: (1,)}
POINTS = [dict(zip(GRID, map(sp.S, x), strict=True)) for x in itertools.product(*GRID.values())]
CONDITIONS = (
    *(tau <= n, tau < n, tau <= taumax, sigma2 <= L, tau + sigma2 <= n, sigma2 <= tau),
    *(gam * tau <= 1, gam * L * taumax < 1, gam * L <= 1, 1 - gam * L <= taumax),
    *positive(taumax),
)
VALUES = (
    *(tau, taumax, sigma2, tau + sigma2, gam * tau, tau / n, gam * taumax),
    *(1 - gam * L, n - tau, taumax - tau, 1 - gam * tau),
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(60))
def test_a_proved_sign_holds_on_the_grid(seed):
    rng = random.Random(seed)
    conditions = rng.sample(CONDITIONS, rng.randint(1, 3))
    domain = Domain(conditions)
    points = [point for point in POINTS if all(c.xreplace(point) for c in conditions)]
    for value in VALUES:
        least = min((value.xreplace(point) for point in points), default=1)
        assert least >= 0 or not domain.nonnegative(value), (conditions, value)
        assert least > 0 or not domain.nonnegative(value, strict=True), (conditions, value)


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
