"""A theorem that was sharpened under its released name is nowhere weaker than it was."""

import numpy as np
import pytest

from theory.catalogue import THEOREMS

SYMBOLS = {"L", "R2", "T", "gam", "H", "n", "sigma2", "zeta2"}


def convex_start(R2, gam, T, **_):
    return R2 / (2 * gam * T)


def weighted_start(R2, gam, T, mu, **_):
    remaining = np.exp(T * np.log1p(-gam * mu / 2))
    return mu * R2 * remaining / (-2 * np.expm1(T * np.log1p(-gam * mu / 2)))


def gossip_rest(gam, L, H, lam, n, sigma2, zeta2, **_):
    radius = (H / (1 - lam) - 1) * (zeta2**0.5 + (sigma2 * (1 - 1 / n)) ** 0.5)
    return gam * sigma2 / n + gam**2 * L * radius**2


def fedpaq_rest(factor, gam, L, H, omega, n, sigma2, zeta2, **_):
    size = 4 * (sigma2 + 2 * zeta2) / 3
    noise = sigma2 + factor**3 * omega * H * size
    return gam * noise / n + (factor * gam * (H - 1)) ** 2 * L * size


# As of 0.17.0: the further symbols, 1 / (L gam) at the largest step size, and the bound.
RELEASED = {
    "local-gossip-gap": (
        {"lam"},
        lambda **_: 1,
        lambda **x: convex_start(**x) + gossip_rest(**x) / 2,
    ),
    "local-gossip-sc-gap": (
        {"lam", "mu"},
        lambda **_: 1,
        lambda **x: weighted_start(**x) + gossip_rest(**x),
    ),
    "fedpaq-convex": (
        {"omega"},
        lambda H, omega, n, **_: 1 + 4 * H + 11 * omega * H / n,
        lambda **x: 4 / 3 * (convex_start(**x) + fedpaq_rest(1, **x) / 2),
    ),
    "fedpaq-sc-gap": (
        {"omega", "mu"},
        lambda H, omega, n, **_: 1 + 5 * H + 26 * omega * H / n,
        lambda **x: 2 * (weighted_start(**x) + fedpaq_rest(4 / 3, **x)),
    ),
}


def random_points(curvature, count=500):
    """Yield values at which a released theorem applied, often at an end of their range."""
    rng = np.random.default_rng(0)
    for _ in range(count):
        point = {x: 10 ** rng.uniform(-4, 4) for x in ("L", "R2", "sigma2", "zeta2", "omega")}
        point |= {x: int(rng.choice([1, 2, 10 ** rng.uniform(0, 3)])) for x in ("H", "n")}
        point["T"] = point["H"] * int(10 ** rng.uniform(0, 8))
        point["lam"] = rng.choice([0, rng.uniform(), 0.999])
        point["mu"] = point["L"] * rng.choice([1, 10 ** rng.uniform(-4, 0)])
        point["gam"] = rng.choice([1, 10 ** rng.uniform(-4, 0)]) / (point["L"] * curvature(**point))
        yield point


@pytest.mark.slow
@pytest.mark.parametrize("name", RELEASED)
def test_a_sharpened_theorem_applies_wherever_it_did_and_its_bound_is_no_larger(name):
    symbols, curvature, released = RELEASED[name]
    theorem = THEOREMS[name]
    shares = [theorem.at(**point) / released(**point) for point in random_points(curvature)]

    assert theorem.symbol_names <= SYMBOLS | symbols
    assert max(shares) <= 1 + 1e-9
    assert min(shares) < 0.1
