"""Iterations to reach epsilon with the tuned step sizes."""

from math import inf

import pytest
import sympy as sp

from mpiddl_extras.planning.model.wall_clock import TUNED_BOUNDS, steps_to_reach
from theory.catalogue import THEOREMS
from theory.common.algebra import is_zero
from theory.symbols import LOCALS, symbol

CONSTANTS = {"L": 2.0, "Delta": 3.0, "sigma2": 5.0}


def difference(name: str, parts: tuple[str, ...]) -> sp.Expr:
    """Return the catalogue's tuned bound minus the bound built from `parts`."""
    theorem, scale = THEOREMS[name], 2 * symbol("L") * symbol("Delta") / symbol("T")
    deterministic, noise, drift = (sp.sympify(part, LOCALS) for part in parts)
    made = scale * deterministic + 2 * sp.sqrt(scale * noise) + 2 * sp.cbrt(scale**2 * drift)
    return theorem.expand(theorem.tuned.value) - made


@pytest.mark.parametrize("name", TUNED_BOUNDS)
def test_rate_formula_equals_the_tuned_bound(name):
    deterministic, noise, drift = TUNED_BOUNDS[name]
    assert is_zero(difference(name, (deterministic, noise, drift)))
    assert not is_zero(difference(name, (f"2*({deterministic})", noise, drift)))


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", TUNED_BOUNDS)
@pytest.mark.parametrize("epsilon", [10.0, 1e-3, 1e-6])
def test_the_fewest_steps_that_reach_epsilon_are_found(name, epsilon):
    theorem = THEOREMS[name]
    value = theorem.expand(theorem.tuned.value)
    values = {str(x): 0.5 if str(x) in ("lam", "delta", "mom") else 4.0 for x in value.free_symbols}
    values = values | CONSTANTS
    steps = steps_to_reach(name, epsilon, **values)

    def bound(T: float) -> float:
        return float(value.subs({symbol(x): y for x, y in (values | {"T": T}).items()}))

    assert bound(steps) <= epsilon * (1 + 1e-12)
    assert steps == 1 or bound(steps * (1 - 1e-6) - 1) > epsilon


def test_workers_give_linear_speedup_and_local_steps_add_iterations():
    few, many = (steps_to_reach("bsp-nonconvex", 1e-4, n=n, **CONSTANTS) for n in (4, 16))
    assert few / many == pytest.approx(4, rel=0.05)
    often, seldom = (
        steps_to_reach("local-sgd-nonconvex", 1e-3, n=4, H=H, zeta2=1.0, **CONSTANTS)
        for H in (1, 16)
    )
    assert steps_to_reach("bsp-nonconvex", 1e-3, n=4, **CONSTANTS) <= often < seldom


def test_unreachable_target_and_missing_constant():
    assert steps_to_reach("bsp-nonconvex", 0.0, n=4, **CONSTANTS) == inf
    with pytest.raises(NameError, match="sigma2"):
        steps_to_reach("bsp-nonconvex", 1.0, n=4, L=1.0, Delta=1.0)
