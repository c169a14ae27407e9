"""Reductions between theorems are proved, and wrong reductions are rejected."""

from dataclasses import replace

import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.statement import Relation
from theory.symbols import symbol
from theory.theorem import Reduction
from theory.verify.reductions import reduction_failure

T, H, n, gam, L, lam, delta, zeta2 = (
    symbol(x) for x in ("T", "H", "n", "gam", "L", "lam", "delta", "zeta2")
)

LIMITS = [
    pytest.param(theorem, limit, id=f"{theorem.name}-{i}-{limit.to}")
    for theorem in THEOREMS.values()
    for i, limit in enumerate(theorem.reductions)
]

SHORT = (gam * L <= 1,)

QUARTER = sp.Rational(1, 4)
FOUR_TIMES_THE_TARGET = {("async-sc-gap", "bsp-sc-gap")}  # its terms are 4 and 6 times as large

# Values at which each reduction is also checked numerically.
POINT = {"n": 6, "T": 24, "H": 3, "gam": 0.01, "L": 1.0, "mu": 0.2, "Delta": 1.0, "R2": 2.0}
POINT |= {"Lmax": 2.0, "ss": 0.7, "omega": 1.5, "Ltil": 1.2, "G0": 0.7}
POINT |= {"sigma2": 1.5, "zeta2": 0.5, "lam": 0.4, "delta": 0.6, "a": 9.0, "C0": 1.0}
POINT |= {"Gmax2": 4.0, "Cw": 3.0, "Mw": 1.5, "zmax2": 0.7, "zsmax2": 0.6, "deltaS": 0.4}
POINT |= {"G2": 3.0, "mom": 0.3, "tau": 2.0, "Tp": 6, "m": 1, "nu": 0.5, "Fd": 1.5}
POINT |= {"L1": 5.0, "s1": 2.0, "bW": 1.2, "gc": 0.05, "B0": 0.8, "zs": 0.4, "neg": 0, "skew": 1.5}
POINT |= {"s": 1, "Pw": 3, "taumax": 6, "tauC": 2, "tauavg": 2}


def number(theorem, substitution):
    """Return the bound at POINT after the limit."""
    point = {symbol(name): value for name, value in POINT.items()}
    moved = {str(x): float(v.subs(point)) for x, v in substitution.items() if hasattr(v, "subs")}
    moved |= {str(x): v for x, v in substitution.items() if not hasattr(v, "subs")}
    return theorem.at(**POINT | moved)


def test_the_limit_of_a_sum_may_be_a_whole_float():
    theorem = THEOREMS["local-sgd-nonconvex"]
    assert theorem.at(**POINT | {"H": 3.0}) == theorem.at(**POINT)


def both_bounds(theorem, limit):
    """Return the bound at POINT after the limit, and that of the limit's target."""
    target = limit.substitution if limit.target_values is None else limit.target_values
    return number(theorem, limit.substitution), number(THEOREMS[limit.to], target)


@pytest.mark.slow
@pytest.mark.parametrize(("theorem", "limit"), LIMITS)
def test_reduction_is_proved_and_holds_numerically(theorem, limit):
    assert reduction_failure(theorem, limit) == ""
    left, right = both_bounds(theorem, limit)
    if limit.relation is Relation.EQUALS:
        assert left == pytest.approx(right, rel=1e-12)
    else:
        assert left >= right * (1 - 1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(("theorem", "limit"), LIMITS)
def test_scaled_bound_fails_the_reduction(theorem, limit):
    left, right = both_bounds(theorem, limit)
    just_below_target = sp.Rational(f"{0.999 * right / left:.4g}")
    factors = [just_below_target]
    if limit.relation is Relation.EQUALS:
        factors.append(1 / just_below_target)
    elif just_below_target < QUARTER and (theorem.name, limit.to) not in FOUR_TIMES_THE_TARGET:
        factors.append(QUARTER)  # the bounds are closer elsewhere than at POINT

    for factor in factors:
        assert reduction_failure(replace(theorem, bound=factor * theorem.bound), limit), factor


@pytest.mark.parametrize(
    ("name", "limit", "why"),
    [
        ("local-sgd-nonconvex", Reduction("bsp-nonconvex", {H: 1}), "is not"),
        ("local-sgd-nonconvex", Reduction("bsp-nonconvex", {H: 2}), "is not"),
        (
            "bsp-nonconvex",
            Reduction("local-sgd-nonconvex", {H: 1}, Relation.IMPLIED_BY, SHORT),
            "exceed",
        ),
        ("bsp-nonconvex", Reduction("bsp-convex", {}), "GRADSQ_X is not GAP"),
        ("bsp-nonconvex", Reduction("local-sgd-nonconvex-iid", {}, target_values={H: 1}), "needs"),
        (
            "dpsgd-nonconvex-atc",
            Reduction("local-sgd-nonconvex", {lam: 0}, target_values={H: 2}),
            "needs",
        ),
        ("ef-sgd-nonconvex", Reduction("bsp-nonconvex", {delta: 1}), "is not"),
        ("dpsgd-nonconvex-atc", Reduction("bsp-nonconvex", {gam: 2 / L}), "exclude"),
    ],
)
def test_wrong_reduction_is_rejected(name, limit, why):
    assert why in reduction_failure(THEOREMS[name], limit)


@pytest.mark.slow
def test_every_theorem_is_part_of_a_reduction():
    named = {limit.to for theorem in THEOREMS.values() for limit in theorem.reductions}
    assert all(theorem.reductions or theorem.name in named for theorem in THEOREMS.values())
