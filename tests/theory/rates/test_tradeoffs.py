"""The H, delta and s that minimize time to accuracy: closed forms against a grid search."""

import numpy as np
import pytest
import sympy as sp

from theory.rates.tradeoffs import TRADEOFFS, best_value, time_to_target
from theory.symbols import symbol

GRID = {"H": np.linspace(1, 200, 1991), "delta": np.linspace(1e-3, 1, 1000)}
KNOWN = {"L": 1.0, "n": 8, "sigma2": 4.0, "gam": 0.04, "eps": 0.1, "gs": 1.0}


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("name", TRADEOFFS)
@pytest.mark.parametrize("es", [0.5, 3.0, 40.0])
def test_closed_form_optimum_matches_grid_search(name, es):
    numbers = {**KNOWN, "es": es}
    times = sp.lambdify([symbol(name), *map(symbol, numbers)], time_to_target(name))
    grid = GRID.get(name, np.linspace(0, es, 1000))
    taken = times(grid, *numbers.values())
    found = grid[np.argmin(np.where(taken > 0, taken, np.inf))]  # below 0: eps is never reached
    assert best_value(name, **numbers) == pytest.approx(found, abs=float(grid[1] - grid[0]))


def test_slow_network_favours_less_communication():
    slow, quick = ({x: best_value(x, es=es, **KNOWN) for x in TRADEOFFS} for es in (100.0, 1.0))
    assert slow["H"] > quick["H"] > 1
    assert slow["delta"] < quick["delta"] <= 1
    assert slow["s"] > quick["s"] == 1  # enough to overlap all communication
