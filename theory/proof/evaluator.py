"""The values of a proof's names on a run, and the side conditions that are tested with them.

The algebra of a proof treats names as formal vectors. A side condition ties them to the algorithm:
the descent lemma needs a gradient and the step between its two points. It is a function of an
`Evaluator` and the arguments of an axiom or rule. An axiom without one cannot be used.

`ev(x)` is the value of x at every step of `ev.run`, a `theory.proof.runs.SimulatedRun`. Its axes
are (step, worker, coordinate), and the terms of a delay window have a further leading axis j.
"""

import math
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property
from typing import Any

import numpy as np
import sympy as sp

from theory.common.choices import WARMUP_STEPS
from theory.proof.facts import Facts, ProofError, Scope, SquareRoot, depends_on_step
from theory.proof.forms import ONE, Atom, Base, Form, Inner, Norm, RootMeanSquare, Scalar, Vector
from theory.proof.runs import (
    Array,
    SimulatedRun,
    deviation,
    dot,
    largest_so_far,
    mean,
    next_step,
    sq_norm,
)
from theory.proof.setting import ProofSetting
from theory.symbols import LOCALS, workers

TOLERANCE = 1e-11  # relative to the size of a run, which is of order 1 in a generic one
_MAX_MAGNITUDE = 1e5  # beyond this or its inverse, a coefficient could hide an error
_OPERATIONS: dict[type, Callable[..., Any]] = {
    sp.Add: lambda *terms: sum(terms),
    sp.Mul: lambda *factors: math.prod(factors),
    sp.Pow: np.float_power,
    sp.Abs: np.abs,
    sp.exp: np.exp,
    sp.log: np.log,
}
# A longer formula in these symbols could be right for all of their values above, and for no other.
_MAX_OCCURRENCES = 2
_INTEGERS = [
    workers,
    *(LOCALS[x] for x in ("n", "H", WARMUP_STEPS, "tau", "m", "s", "T", "t", "k")),
]


class Evaluator:
    """The values of a derivation's names on one run; an undefined name raises `ProofError`.

    A run that `is_generic` stands for all others. A term that could hide an error there raises too.
    """

    def __init__(
        self, setting: ProofSetting, facts: Facts, run: SimulatedRun, *, is_generic: bool = True
    ) -> None:
        self.is_generic = is_generic
        self.setting = setting
        self.facts = facts
        self.run = run
        self.line = 0  # the step under test, which may rely only on those before it
        self.steps = int(run.values["T"])
        self._values: dict[Base | Scalar, Array | None] = {ONE: run.scalar(1)}

    def __call__(self, term: Vector | Form | SquareRoot | Base | Atom | sp.Expr | Array) -> Array:
        """Return the value of `term` at every step."""
        match term:
            case np.ndarray():
                return term
            case int() | float():
                return self.run.scalar(term)
            case Vector() | Form():
                terms = (self(sp.sympify(c)) * self(x) for x, c in term.terms.items() if c != 0)
                return sum(terms, self.run.scalar(0))
            case SquareRoot():
                return np.asarray(np.sqrt(self(term.form)))
            case Inner():
                return dot(self(term.left), self(term.right))
            case Norm():
                return np.asarray(np.sqrt(sq_norm(self(term.base))))
            case RootMeanSquare():
                raise ProofError(f"{term} has no value at a single step")
            case Base() | Scalar():
                if term not in self._values:
                    # None marks a name that is being looked up, so that a cycle shows.
                    self._values[term] = None
                    try:
                        self._values[term] = self._look_up(term)
                    except ProofError:
                        del self._values[term]
                        raise
                if (found := self._values[term]) is None:
                    raise ProofError(f"the definition of {term} is circular")
                return found
        return self.run.scalar(self._evaluate(self.facts.expanded(term)))

    def _evaluate(self, expression: sp.Expr) -> Any:
        """Return a coefficient's value; ProofError if a test on runs could miss an error in it."""
        if expression.is_Symbol and expression == LOCALS.get(expression.name):
            return (
                getattr(self.run, expression.name)
                if depends_on_step(expression)
                else self.run.values[expression.name]
            )
        if expression.is_Number and expression.is_finite:
            if max(map(abs, sp.Rational(expression).as_numer_denom())) > _MAX_MAGNITUDE:
                self._refuse_if_generic(f"{expression} has too many digits")
            return float(expression)

        if any(
            expression.count(x) > _MAX_OCCURRENCES
            for x in expression.free_symbols.intersection(_INTEGERS)
        ):
            self._refuse_if_generic(f"{expression} repeats an integer parameter too often")
        if expression.func not in _OPERATIONS:
            raise ProofError(f"{expression} has no value on a run")

        with np.errstate(all="ignore"):  # NaN equals nothing
            value = _OPERATIONS[expression.func](*map(self._evaluate, expression.args))
        if 0 < np.abs(value).max() < 1 / _MAX_MAGNITUDE or np.abs(value).max() > _MAX_MAGNITUDE:
            self._refuse_if_generic(f"{expression} is too small or too large")
        return value

    def _refuse_if_generic(self, reason: str) -> None:
        if self.is_generic:
            raise ProofError(f"{reason} to be tested on runs")

    def _look_up(self, name: Base | Scalar) -> Array:
        """Return the value of a name, as the setting or else the proof defines it."""
        definitions = self.facts.definitions
        if name.name in self.setting.notation:
            value = self.setting.notation[name.name].value(self.run)
        elif name in definitions:
            value = self(definitions[name])
            if TOLERANCE / 100 < np.abs(value).max(initial=0) < 1 / _MAX_MAGNITUDE:
                self._refuse_if_generic(f"{name} is too small")
        elif isinstance(name, Base) and name._replace(part="whole") in definitions:
            value = self(name._replace(part="whole"))
        else:
            raise ProofError(f"{name} is defined neither in the proof nor in the theorem's setting")

        if isinstance(name, Scalar):
            if value.shape[-2:] != (1, 1) or (value < -TOLERANCE).any():
                raise ProofError(f"{name} is not a non-negative number")
            return value
        if name.part == "whole":
            return value
        return mean(value) if name.part == "mean" else deviation(value)

    def equal(self, left: Any, right: Any, where: Array | bool = True) -> bool:
        """Return whether two terms agree at all steps t < T, or at those in the mask `where`."""
        run = self.run
        difference = np.abs(self(left) - self(right))
        if self.is_generic:
            unit = run.trial.options.get("scale", 1.0) ** 2
        elif difference.shape[-2:] == (1, 1) and not isinstance(left, Vector):
            unit = np.fmax(largest_so_far(run.query) ** 2, largest_so_far(self(left)))
        else:
            unit = np.fmax(largest_so_far(run.query), largest_so_far(run.g_applied))
        agrees = difference <= TOLERANCE * unit
        return bool(agrees[..., (run.t < self.steps) & where, :, :].all())

    def is_part_of(self, part: Any, stack: Any) -> bool:
        """Return whether `part` is `stack`, its mean or its deviation."""
        u = self(stack)
        return any(self.equal(part, candidate) for candidate in (u, mean(u), deviation(u)))

    def is_shared(self, point: Array) -> bool:
        """Return whether all workers have the same point."""
        return self.equal(point, mean(point))

    def vanishes(self, vector: Vector) -> bool:
        """Return whether every name in `vector` is 0."""
        return all(self.equal(base, 0) for base in vector.terms)

    def point(self, gap: Scalar) -> Array:
        """Return the point at which `gap` evaluates f - f*."""
        definition = self.setting.notation.get(getattr(gap, "name", ""))
        if definition is None or definition.point is None:
            raise ProofError(f"{gap} is not a value of f - f*")
        return definition.point(self.run)

    @cached_property
    def points(self) -> list[Array]:
        """The points at which a proof may take gradients."""
        run = self.run
        usual = [run.query, run.virtual, run.x_star, next_step(run.query), run.initial(run.virtual)]
        return usual + [point(run) for point in self.setting.points]

    def is_at_most(self, value: Array, bound: sp.Expr, where: Array | bool = True) -> bool:
        """Return whether `value` is an atom for which the proof has derived `bound`."""
        return any(self.equal(value, atom, where) for atom in self.bounded_by(bound))

    def bounded_by(self, bound: sp.Expr) -> list[Atom]:
        """Return the atoms for which the proof has derived the constant `bound` at every step."""
        if depends_on_step(bound := self.facts.expand_bounds(bound)):
            return []

        atoms = []
        for atom, bounds in self.facts.bounds.items():
            for value, line in bounds:
                if value == bound and line.scope is Scope.ALWAYS and line.number < self.line:
                    atoms.append(atom)
                    break
        return atoms

    def is_predictable(self, vector: Vector, event: str) -> bool:
        """Return whether `vector` is fixed before `event`: "noise", "worker" or "compression".

        Everything recorded from the event onwards is replaced by NaN, which must not reach it.
        """
        run = self.run
        steps = run.t[self.steps - run.trial.H : self.steps]
        for t in steps:
            event_step = int(run.last_step[t]) if event == "compression" else int(t)
            event_step -= run.trial.lead  # a read of s rounds ago may come later

            # How many steps after the event each recorded array depends on it.
            lags = {"query_points": int(not run.trial.lead), "decompressed": 0}
            lags |= {"virtual_iterates": 1, "residuals": 1}
            lags |= dict.fromkeys(("gradients", "inputs"), int(event == "compression"))
            masked = {x: _nan_from(run, x, event_step + lag) for x, lag in lags.items()}
            if event == "noise" and (draws := run.trajectory.draws) is not None:
                # The draws may be indices, so repeat earlier ones instead.
                repeated = draws[run.seed_index, run.t - (run.t >= event_step)]
                masked["draws"] = np.broadcast_to(repeated, draws.shape)
            past = replace(run, trajectory=replace(run.trajectory, **masked))
            in_past = Evaluator(self.setting, self.facts, past, is_generic=self.is_generic)
            if not self.equal(vector, in_past(vector), run.t == t):
                return False
        return True


def _nan_from(run: SimulatedRun, name: str, step: int) -> Any:
    if (recorded := getattr(run.trajectory, name)) is None:
        return None
    masked = recorded[run.seed_index].copy()
    masked[step:] = np.nan
    return np.broadcast_to(masked, recorded.shape)
