"""A theorem's bound and conditions at a user's constants, some of which may be missing."""

import math
from collections.abc import Callable, Mapping
from functools import cache, cached_property

import numpy as np
import sympy as sp

from theory.common.choices import INITIAL_GRAD_ERROR, INITIAL_MODEL_ERROR, INITIAL_SPREAD
from theory.common.evaluation import CompiledExpression, PreciseExpression, with_tolerance
from theory.statement import Measure
from theory.symbols import (
    MEANING,
    T,
    consensus_step,
    gam,
    sigma2,
    sigma2_star,
    symbol,
    warmup_steps,
    workers,
)
from theory.theorem import Theorem

INITIAL_ERRORS = frozenset({"Delta", "R2", INITIAL_SPREAD, INITIAL_MODEL_ERROR, INITIAL_GRAD_ERROR})
STABILITY_MEASURES = (Measure.GROWTH, Measure.GROWTH_X)  # conditions, but no rate

# The search for the least number of steps.
MAX_STEPS = 10**24  # far beyond any training run, so a target that needs more is out of reach
STEPS_GROWTH = 100  # of the upper end while it is too low, which reaches MAX_STEPS in 12 tries
STEPS_RESOLUTION = 10**10  # a larger count is found to one part in this many, which saves tries

# The search for the largest step size.
STEP_SIZE_RANGE = (1e-100, 1e100)  # wide enough for any units, and its ends' squares are floats
BISECTIONS = 64  # which narrow the 200 decades to less than a float's precision
STEP_SIZE_DIGITS = 14  # the later ones are rounding errors, which would turn 0.5 into 0.4999...
JUST_ABOVE = 1 + 1e-9  # a factor beyond the tolerance with which conditions are compared

# The limit of a bound. At INFINITE_T, a term that falls as T^(-1/3) or faster is below 1e-66, and
# one that falls as 1 / T is near 1e-200.
INFINITE_T = 10**200
VANISHED = 1e-60  # with placeholders, which are near 1, a bound below this has no floor
LEAST_FLOOR = 1e-100  # with the user's constants, which may be tiny, a smaller limit counts as 0

# The exponent of T, where a theorem does not state it.
DECADES = (8, 9, 10)  # of T: late enough for one term to lead, and early enough to resolve it
EXPONENT_DIGITS = 2  # the faster terms still disturb the later ones
UNRESOLVED_EXPONENT = -1  # of the initial error's term, if the bound no longer falls in floats

# Stand-ins for constants. Only a rate is read from them, so they need only keep every term finite.
INTEGER_PLACEHOLDER = 2  # with 1, factors such as H - 1 would remove a term
REAL_PLACEHOLDER = 0.5  # inside (0, 1), as contractions, eigenvalues and momenta must be
SPECIAL_PLACEHOLDERS = {
    "gam": 1e-4,  # the conditions bound the two step sizes and omega from above
    consensus_step.name: 1e-3,
    "omega": 0.01,
    "L": 1,  # must exceed mu
    "a": 2,  # the offset of decreasing step sizes, at least L / mu
}


def symbol_names(*expressions: sp.Basic) -> set[str]:
    """Return the names of the symbols in `expressions`."""
    return {str(x) for expression in expressions for x in expression.free_symbols}


@cache
def _compiled(expression: sp.Expr) -> Callable[[Mapping[str, float]], float]:
    """Compile for mpmath, except for sums over a round, which may be long and use NumPy."""
    sums = {total: sp.Symbol(f"sum{i}") for i, total in enumerate(expression.atoms(sp.Sum))}
    outer = PreciseExpression("the bound", expression.xreplace(sums))
    terms = {total: CompiledExpression("the bound", total.function) for total in sums}

    def function(values: Mapping[str, float]) -> float:
        known = dict(values)
        for total, name in sums.items():
            ((index, first, last),) = total.limits
            indices = np.arange(evaluate(first, values), evaluate(last, values) + 1)
            with np.errstate(all="ignore"):  # 0/0 where 1 + gam L rounds to 1, 0 * inf on overflow
                summands = terms[total]({**values, str(index): indices})  # type: ignore[dict-item]
                known[str(name)] = float(np.nansum(summands))
        return outer(known)

    return function


def evaluate(expression: sp.Expr, values: Mapping[str, float]) -> float:
    """Return the value of an expression, or infinity where it is undefined."""
    if isinstance(expression, sp.Min):
        return min(evaluate(argument, values) for argument in expression.args)
    try:
        value = _compiled(expression)(values)
    except ZeroDivisionError, TypeError:  # TypeError: the value is complex
        return math.inf
    return math.inf if math.isnan(value) else value


@cache
def _compile_condition(condition: sp.Rel) -> CompiledExpression:
    return CompiledExpression("the condition", with_tolerance(condition))


class Bound:
    """The bound of `theorem` as a function of T and of any constant that is not in `values`."""

    def __init__(self, theorem: Theorem, values: Mapping[str, float]) -> None:
        self.theorem = theorem
        self.values = dict(values)
        self.expression = theorem.expand(theorem.bound)
        self.conditions = [theorem.expand(condition) for condition in theorem.conditions]
        self.symbols = symbol_names(self.expression, *self.conditions)
        if workers.name in self.symbols and "n" not in self.symbols and "n" in values:
            self.values.setdefault(workers.name, self.values.pop("n"))

    def __call__(self, **values: float) -> float:
        """Evaluate the bound, without checking its conditions."""
        return evaluate(self.expression, self.values | values)

    @property
    def missing(self) -> list[str]:
        """The constants that have no value, other than T."""
        return [x for x in MEANING if x in self.symbols - {"T", *self.values}]

    def for_effective_workers(self, n: float) -> dict[str, float]:
        """Return the constants that stand for a fractional `n`, since a theorem counts workers.

        Rounding n up, and the variances with it, keeps sigma2 / n and tightens no other term.
        If the theorem has n elsewhere too, it is rounded down instead.
        """
        n = round(n, 6)
        variances = (sigma2, sigma2_star)
        noiseless = self.expression.xreplace(dict.fromkeys(variances, sp.S.Zero))
        if "n" not in self.symbols - symbol_names(noiseless, *self.conditions):
            return {"n": math.floor(n)}
        given = [x.name for x in variances if x.name in self.values]
        return {"n": math.ceil(n)} | {name: self.values[name] * math.ceil(n) / n for name in given}

    def violated_conditions(self, **more: float) -> list[str]:
        """Describe the violated conditions, among those whose symbols all have values."""
        values = self.values | more
        violations = []
        for condition in self.conditions:
            holds = _compile_condition(condition)
            if set(holds.symbol_names) <= set(values) and not holds(values):
                text = f"{condition.lhs} {condition.rel_op} {condition.rhs}"
                for modulus in condition.atoms(sp.Mod):
                    text = f"{modulus.args[1]} divides {modulus.args[0]}"
                given = ", ".join(f"{x}={values[x]:g}" for x in holds.symbol_names)
                violations.append(f"the condition {text} is violated by {given}")
        return violations

    @cached_property
    def step_conditions(self) -> list[sp.Rel]:
        """The conditions on the step size."""
        return [condition for condition in self.conditions if condition.has(gam)]

    @cached_property
    def largest_step(self) -> float | None:
        """The supremum of admissible step sizes; None if unknown or fixed by the theorem."""
        if "gam" not in self.symbols or symbol_names(*self.step_conditions) - {"gam", *self.values}:
            return None
        if not self.step_conditions:
            return math.inf

        # Bisect on a logarithmic scale. A condition holds if its excess is at most 0.
        excesses = [condition.lts - condition.gts for condition in self.step_conditions]
        low, high = STEP_SIZE_RANGE
        for _ in range(BISECTIONS):
            middle = math.sqrt(low * high)
            admissible = all(evaluate(x, self.values | {"gam": middle}) <= 0 for x in excesses)
            low, high = (middle, high) if admissible else (low, middle)
        return float(f"{low:.{STEP_SIZE_DIGITS}g}")

    @property
    def step_range(self) -> str:
        """The admissible step sizes, as text."""
        largest = self.largest_step
        if largest is None:
            return " and ".join(map(str, self.step_conditions))
        if largest == math.inf:
            return "any gam > 0"
        strict = any(
            condition.rel_op in "<>"
            and not _compile_condition(condition)(self.values | {"gam": largest * JUST_ABOVE})
            for condition in self.step_conditions
        )
        return f"0 < gam {'<' if strict else '<='} {largest:.6g}"

    def round_up(self, steps: float) -> int:
        """Return the first T >= steps that the theorem covers: some need complete rounds."""
        key = warmup_steps.name
        warmup = int(self.values.get(key, 0)) if key in self.symbols else 0
        needs_full_rounds = any(condition.has(sp.Mod) for condition in self.conditions)
        period = int(self.values.get("H", 1)) if needs_full_rounds else 1
        steps = max(math.ceil(steps), warmup, 1)
        return steps + (warmup - steps) % period

    def min_steps(self, reached: Callable[[int], bool]) -> int | None:
        """Return the first T at which `reached` holds, by bisection; None beyond MAX_STEPS."""
        low = 0
        high = 1
        while not reached(self.round_up(high)):
            if high >= MAX_STEPS:
                return None
            low = high
            high = STEPS_GROWTH * high
        while high - low > max(1, high // STEPS_RESOLUTION):
            middle = (low + high) // 2
            low, high = (low, middle) if reached(self.round_up(middle)) else (middle, high)
        return self.round_up(high)

    @cached_property
    def _placeholders(self) -> dict[str, float]:
        """Admissible stand-in constants, zero only where the user's are, to find the rate."""
        values: dict[str, float] = {}
        for x in self.symbols:
            usual = INTEGER_PLACEHOLDER if symbol(x).is_integer else REAL_PLACEHOLDER
            values[x] = SPECIAL_PLACEHOLDERS.get(x, usual)
        return values | {x: 0 for x in set(self.values) - INITIAL_ERRORS if self.values[x] == 0}

    @cached_property
    def floor(self) -> float | None:
        """The limit of the bound as T grows; None if it is positive but cannot be evaluated."""
        has_rate = self.theorem.measure not in STABILITY_MEASURES
        if not has_rate or self(**self._placeholders | {"T": INFINITE_T}) < VANISHED:
            return 0.0
        if set(self.missing) - INITIAL_ERRORS or self.violated_conditions():
            return None
        limit = self(**dict.fromkeys(INITIAL_ERRORS, 1.0), T=INFINITE_T)
        return limit if limit > LEAST_FLOOR else 0.0

    @cached_property
    def exponent(self) -> float:
        """The predicted exponent of T, or -inf for geometric convergence.

        It is that of the tuned step size if there is one, and otherwise that of the bound's excess
        over its floor.
        """
        if self.theorem.tuned and self.values.get("sigma2") != 0:
            return float(self.theorem.tuned.rate_T)
        geometric = any(power.exp.has(T) for power in self.expression.atoms(sp.Pow))
        if geometric or self.theorem.measure in STABILITY_MEASURES:
            return -math.inf

        # For floor + c T^p, the differences between successive decades have the ratio 10^p.
        first, second, third = (self(**self._placeholders | {"T": 10**k}) for k in DECADES)
        if second > third:
            return round(math.log10((second - third) / (first - second)), EXPONENT_DIGITS)
        return UNRESOLVED_EXPONENT
