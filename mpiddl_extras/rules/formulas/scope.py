"""The values of a rule's symbols for which a formula of the largest step size holds."""

import random
from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

import numpy as np
import sympy as sp

from mpiddl_extras.rules.formulas.model import Model
from mpiddl_extras.rules.formulas.stability import growth, is_limit
from mpiddl_extras.rules.formulas.symbols import Point, h, listed, n
from theory.curves.algorithm import Array

SHARES = np.r_[1e-4, 0.01, np.linspace(0.05, 0.95, 19)]  # of a limit, at which steps must be stable
TRIED_LENGTHS = range(1, 9)  # of a loop
TRIED_INTEGERS = 1, 2, 3, 8, 32, 1024
TRIED_GAPS = 0.02, 0.2, 0.6, 1, 1.4, 1.98
TRIED_NUMBERS = 0.02, 0.3, 0.7, 0.98, 1.5, 4, 30  # besides multiples of an option's own value
TRIED_FACTORS = 1 / 30, 30
BISECTIONS = 11  # for three digits
MAX_CORNERS = 32  # of the box that the symbols' intervals form
INSIDE = sp.Rational(19, 20)  # of the way from a symbol's value to the end of its interval


class Bound(NamedTuple):
    """The formula holds up to `value` of a symbol, and fails at `beyond`."""

    symbol: sp.Symbol
    value: sp.Rational
    beyond: sp.Rational


def holds(model: Model, limit: sp.Expr, point: Point) -> bool:
    """Whether `limit` is the largest stable step size at `point`."""

    def growth_at(steps: Array) -> Array:
        return np.max([growth(model.round(point), at, steps) for at in model.levels(point)], axis=0)

    return is_limit(growth_at, limit.xreplace(point), SHARES)


class Scope:
    """Where a `limit` that holds at `point` does so too. Each symbol is varied over a wide range.

    The limit needs the `fixed` values, and `bounds` has the ends of the other symbols' intervals.
    """

    def __init__(self, model: Model, limit: sp.Expr, point: Point) -> None:
        self.model = model
        self.limit = limit
        self.point = point
        self.fixed = model.given(point)
        self.bounds: list[Bound] = []
        self._parts = [f"for {listed(model.fixed)} only"] if model.fixed else []
        # by symbol: values at which the limit holds
        self._held: dict[sp.Symbol, list[sp.Rational]] = {}

        if model.loop:
            self._vary_length(model.loop)
        for symbol in point:
            if symbol not in (h, model.loop, *self.fixed):
                self._vary(symbol)

    def note(self) -> str:
        """Return the conditions in words."""
        parts = list(self._parts)
        if self.bounds:
            parts.append(f"for {' and '.join(map(self._inequality, self.bounds))}")
        if not all(map(self._holds, self._corners())):
            values = {symbol: self.point[symbol] for symbol in self._held}
            parts.append(f"with one change at a time from {listed(values)}")
        return "; ".join(parts)

    def _inequality(self, bound: Bound) -> str:
        sign = "<" if bound.beyond > bound.value else ">"
        if bound.symbol in self.model.integers:
            return f"{bound.symbol} {sign}= {bound.value}"
        return f"{bound.symbol} {sign} {float(bound.value):.3g}"

    def _holds(self, changes: Point) -> bool:
        return holds(self.model, self.limit, self.point | changes)

    def _is_valid(self, changes: Point) -> bool:
        return self.model.is_valid(self.point | changes)

    def _vary_length(self, loop: sp.Symbol) -> None:
        """Find whether the limit holds for all lengths of the loop, one parity, or only its own."""
        own = self.point[loop]
        lengths = [k for k in map(sp.Integer, TRIED_LENGTHS) if self._is_valid({loop: k})]
        failing_parities = {length % 2 for length in lengths if not self._holds({loop: length})}
        if own % 2 in failing_parities:
            self._parts.append(f"for {loop} = {own} only")
        else:
            self._held[loop] = [
                own,
                *(length for length in lengths if length % 2 not in failing_parities),
            ]
            if failing_parities:
                self._parts.append(f"for {'odd' if own % 2 else 'even'} {loop} only")
        if failing_parities:
            self.fixed[loop] = own

    def _vary(self, symbol: sp.Symbol) -> None:
        """Move one symbol down and up from its own value, and add a bound where the limit fails."""
        own = self.point[symbol]
        values = sorted(value for value in self._values(symbol) if self._is_valid({symbol: value}))
        is_integer = symbol in self.model.integers
        held = self._held[symbol] = [own]

        downwards = [value for value in reversed(values) if value < own]
        upwards = [value for value in values if value > own]
        for outwards in (downwards, upwards):
            last = own
            for value in outwards:
                if not self._holds({symbol: value}):
                    edge = self._edge(symbol, last, value)
                    self.bounds.append(Bound(symbol, edge, value))
                    held.append(edge if is_integer else own + INSIDE * (edge - own))
                    break
                held.append(value)
                last = value

    def _values(self, symbol: sp.Symbol) -> set[sp.Rational]:
        if symbol in self.model.integers:
            return {sp.Integer(value) for value in TRIED_INTEGERS if symbol != n or value > 1}
        values: tuple[float, ...] = TRIED_GAPS
        if symbol not in self.model.spectrum.symbols:
            values = *TRIED_NUMBERS, *(self.point[symbol] * factor for factor in TRIED_FACTORS)
        return {sp.Rational(f"{float(value):.4g}") for value in values}

    def _edge(self, symbol: sp.Symbol, inside: sp.Rational, outside: sp.Rational) -> sp.Rational:
        """Bisect for the last value at which the limit holds, from `inside` towards `outside`."""
        is_integer = symbol in self.model.integers
        for _ in range(BISECTIONS):
            middle = (inside + outside) // 2 if is_integer else (inside + outside) / 2
            if middle in (inside, outside):
                break
            if self._holds({symbol: middle}):
                inside = middle
            else:
                outside = middle
        return inside

    def _corners(self) -> Iterator[Point]:
        """Return points at which all symbols are at an end of their intervals at once."""
        corners = [*product(*({min(values), max(values)} for values in self._held.values()))]
        corners = random.Random(0).sample(sorted(corners), min(len(corners), MAX_CORNERS))
        points = (dict(zip(self._held, corner, strict=True)) for corner in corners)
        return filter(self._is_valid, points)
