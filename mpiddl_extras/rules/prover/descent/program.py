"""The semidefinite program that finds a Lyapunov function V on nonconvex or convex losses.

Its variables are the coefficients of V and a multiplier for each known fact. The inequalities of
`checker.descent` hold if these three quadratic forms, the *remainders*, are positive definite:

    start    -V(first state)                         - sum of multiplier * fact
    step     V(state) - E V(next state) - measure    - sum of multiplier * fact
    end      V(state)                                - sum of multiplier * fact

To cover all smaller step sizes, `checker.levels` makes V and the multipliers polynomials in s. Each
of their three levels then has its own remainders. `_choose_variables` lists the variables, `_build`
gives each a column of the solver's matrix, and `_claim` turns a solution into the checker's input.

z             the virtual iterate, which `plan` proposes
measure       what a step must gain: a squared gradient norm or, on convex losses, f(z) - f*
s             the step size as a share of the claim's limit, 0 < s <= 1
level         one of the coefficients of (1 - s)², 2 s (1 - s) and s² in a quadratic polynomial
sharper fact  an inequality that uses that the losses s f are (s L)-smooth, and not only L-smooth
constant      a quantity of the problem that appears in the bound, such as sigma²
unknown       a vector or number in the quadratic forms, such as a gradient; not a variable
free entry    the coefficient of a product whose expectation is 0, which may take any value
margin        how far above 0 the remainders' eigenvalues stay, to cover the solver's errors

A constant has the *order* k, that is the factor s^k, if its multiplier is exactly 0 at the first k
levels. No solver gives exact zeros, so those levels get only a few variables: f(z) - f*, the
sharper facts, and the variance of the mean noise. All other unknowns then have rows of zeros there.
Where terms must cancel exactly, they are *tied*: one variable sets them all.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from fractions import Fraction
from typing import NamedTuple

import numpy as np
from scipy import sparse

from mpiddl_extras.rules.checker.check import Inequality
from mpiddl_extras.rules.checker.descent import GAP
from mpiddl_extras.rules.checker.facts import (
    DEVIATION_NOISE,
    HETEROGENEITY,
    MEAN_NOISE,
    RADIUS,
    Fact,
)
from mpiddl_extras.rules.checker.forms import DEVIATION, MEAN, NUMBER, QuadraticForm, Unknown
from mpiddl_extras.rules.checker.last_iterate import LastIterateConditions
from mpiddl_extras.rules.checker.levels import BASIS, LEVELS, DescentClaim, DescentConditions, Level
from mpiddl_extras.rules.prover.descent.plan import Plan
from mpiddl_extras.rules.prover.solver import BlockRows, SemidefiniteProgram
from theory.curves.algorithm import Array

LYAPUNOV, START, STEP, END = Level._fields
SHARPER = "sharper"
ONE = Fraction(1)

# Positions in the lists of `checker.descent.Descent`.
GAP_TERM = 0  # f(z) - f*, among the terms of V
MEASURE = 0  # in `step.smaller`
FIRST_SHARPER_FORM = 1  # in `step.smaller`
FORMS_PER_SHARPER_FACT = 3  # its factors of 1, s and s²


class Slot(NamedTuple):
    """The place of one coefficient or multiplier in a `DescentClaim`."""

    field: str  # the list: LYAPUNOV, START, STEP or END of a level, or SHARPER
    number: int  # the index in that list
    level: int = 0


class Variable(NamedTuple):
    """A number that the solver chooses. It is added to each of its slots, times a factor."""

    slots: Mapping[Slot, Fraction]
    is_nonnegative: bool
    constant: str = ""  # the constant that it multiplies in the bound, at `level`; or none
    level: int = 0


class Remainder(NamedTuple):
    """One of the three inequalities, at one level."""

    field: str
    level: int


class DescentProgram:
    """The search for a claim.

    `with_least_bound` needs `with_constants`. For `is_feasible`, a smaller program is enough. It
    leaves out the unknowns that a constant bounds, such as the noise, since a huge multiplier of
    that bound would outweigh all their terms.

    The state is expected about `lag` steps away from the virtual iterate. That only scales the
    unknowns for the solver.
    """

    def __init__(
        self,
        conditions: DescentConditions,
        plan: Plan,
        for_smaller_steps: bool,
        with_constants: bool,
        lag: float = 1,
    ) -> None:
        self._lag = lag
        self._conditions = conditions
        self._plan = plan
        self._inequalities = {START: conditions.start, STEP: conditions.step, END: conditions.end}
        self._powers_of_s = LEVELS if for_smaller_steps else LEVELS[-1:]
        self._levels = range(len(self._powers_of_s))
        self._is_convex = conditions.assumptions.is_convex
        L = conditions.assumptions.L
        self._measure_size = L if self._is_convex else L**2
        self._variables = list(self._choose_variables())
        self._program = self._build(with_constants)

    def is_feasible(self) -> bool:
        """Return whether the solver finds a positive margin."""
        return self._program.with_largest_margin() is not None

    def with_least_bound(
        self, values: Mapping[str, float], share: float, margins: Sequence[float]
    ) -> Iterator[DescentClaim]:
        """Yield claims whose bound is least at s = `share`, for these `values` of the constants."""
        weights = [1.0]
        if len(self._levels) > 1:  # the levels' weights are (1 - s)², 2 s (1 - s) and s²
            weights = [sum(c * share**k for k, c in polynomial.items()) for polynomial in BASIS]

        # bound = sum of variable * its constant * the weight of its level
        costs = [
            values.get(variable.constant, 0) * weights[variable.level]
            for variable in self._variables
        ]
        normalized = self._program.normalized(np.array(costs))
        return map(self._claim, self._program.with_least_cost(normalized, margins))

    # The variables

    def _choose_variables(self) -> Iterator[Variable]:
        """Yield one variable for the tied slots, and then those of the other slots."""
        order = self._plan.z.order if len(self._levels) > 1 else 0
        tied: Mapping[Slot, Fraction] = {}
        if self._is_convex:
            order = max(order - 1, 0)  # the measure has one factor s less
            tied = self._distance_with_its_facts()
        elif isinstance(self._conditions, LastIterateConditions):
            tied = self._gap_with_its_facts()
        if tied:
            yield Variable(tied, is_nonnegative=True)

        variables = [*self._sharper_variables()] if len(self._levels) > 1 else []
        for level in self._levels:
            variables += self._level_variables(level, order)
        yield from (variable for variable in variables if tied.keys().isdisjoint(variable.slots))

    def _level_variables(self, level: int, order: int) -> Iterator[Variable]:
        """Yield the variables of one level. Below `order`, it gets only the few that it needs."""
        # A coefficient for each term of V.
        if level >= order:
            for term in range(len(self._conditions.end.larger)):
                yield Variable({Slot(LYAPUNOV, term, level): ONE}, is_nonnegative=False)

        # A multiplier for each fact. That of an equality may be negative.
        for field, inequality in self._inequalities.items():
            for number, fact in enumerate(inequality.facts):
                if self._is_offered(fact, field, level, order):
                    yield Variable(
                        slots={Slot(field, number, level): ONE},
                        is_nonnegative=not fact.is_equality,
                        constant=fact.constant,
                        level=level,
                    )

    def _sharper_variables(self) -> Iterator[Variable]:
        """Yield a multiplier for each sharper fact.

        Facts 0 and 1 are the descent lemma times 1 - s and times s. Their variables also add the
        same multiple of f(z) - f* to V. At the three levels, 1 - s has the coefficients (1, 1/2,
        0), and s has (0, 1/2, 1).
        """
        first, second, third = (Slot(LYAPUNOV, GAP_TERM, level) for level in self._levels)
        yield Variable({first: ONE, second: ONE / 2, Slot(SHARPER, 0): ONE}, is_nonnegative=True)
        yield Variable({second: ONE / 2, third: ONE, Slot(SHARPER, 1): ONE}, is_nonnegative=True)
        for number in range(2, len(self._conditions.descent.sharper)):
            yield Variable({Slot(SHARPER, number): ONE}, is_nonnegative=True)

    def _gap_with_its_facts(self) -> dict[Slot, Fraction]:
        """Return f(z) - f* with one weight at all levels, and both parts of its descent lemma."""
        slots = {Slot(LYAPUNOV, GAP_TERM, level): ONE for level in self._levels}
        if len(self._levels) > 1:
            slots |= {Slot(SHARPER, 0): ONE, Slot(SHARPER, 1): ONE}
        return slots

    def _distance_with_its_facts(self) -> dict[Slot, Fraction]:
        """Return |z - x*|², with those multiples of the sharper facts in which z cancels.

        A step changes |z - x*|² by products <z - x*, gradient>. The step's remainder has no square
        of z - x* to outweigh them, so the facts of convexity must cancel them exactly.
        """
        descent = self._conditions.descent
        (z,) = (component.number for component in descent.z)

        def products_with_z(form: QuadraticForm) -> QuadraticForm:
            of_mean = form.part(MEAN).items()
            return QuadraticForm({key: c for key, c in of_mean if z in (key.first, key.second)})

        distance = len(descent.step.larger) - 1  # |z - x*|² is the last term of V
        slots = {Slot(LYAPUNOV, distance, level): ONE for level in self._levels}
        rest = products_with_z(descent.step.larger[distance])
        # Back substitution, from the last point to the first. Unknowns are numbered as they arise,
        # and products compare by those numbers, so the largest has the newest unknown.
        for number, fact in reversed(list(enumerate(descent.sharper))):
            if products := products_with_z(fact.constant):
                newest = max(products)  # z times the gradient of this fact's own point
                multiple = rest.get(newest, 0) / products[newest]
                slots[Slot(SHARPER, number)] = multiple
                rest -= products * multiple
        return slots

    def _is_offered(self, fact: Fact, field: str, level: int, order: int) -> bool:
        """Return whether a level may use a fact. A bound has only the constants that it needs."""
        if fact.constant == HETEROGENEITY and field == STEP and not self._plan.is_biased:
            return False
        if fact.constant == HETEROGENEITY and field == START and not self._starts_unequal():
            return False
        if fact.constant in (GAP, RADIUS):  # f(x0) - f* and |x0 - x*|², which bound the first V
            return True
        if fact.constant == MEAN_NOISE and (self._is_convex or level >= 1):
            return True
        return level >= order

    def _starts_unequal(self) -> bool:
        """Return whether V, at the first state, reads how the workers' gradients differ."""
        return any(term.part(DEVIATION) for term in self._conditions.start.smaller)

    # Their columns

    def _additions(self, variable: Variable) -> Iterator[tuple[Remainder, QuadraticForm]]:
        """Yield what a variable adds to the remainders."""
        conditions = self._conditions
        for (field, number, level), factor in variable.slots.items():
            if field == LYAPUNOV:
                # One term of V: its first value, its expected fall in a step, and its value.
                yield Remainder(START, level), conditions.start.smaller[number] * -factor
                yield Remainder(STEP, level), conditions.step.larger[number] * factor
                yield Remainder(END, level), conditions.end.larger[number] * factor
            elif field == SHARPER:
                # A sharper fact has one multiplier, which enters the step at every level.
                first = FIRST_SHARPER_FORM + FORMS_PER_SHARPER_FACT * number
                forms = conditions.step.smaller[first : first + FORMS_PER_SHARPER_FACT]
                for level, powers in enumerate(self._powers_of_s):
                    for form, power in zip(forms, powers, strict=True):
                        yield Remainder(STEP, level), form * (-factor * power)
            else:
                fact = self._inequalities[field].facts[number]
                yield Remainder(field, level), fact.form * -factor

    def _forms(
        self, with_constants: bool
    ) -> tuple[dict[Remainder, dict[int, QuadraticForm]], dict[Remainder, set[Unknown]]]:
        """Return each remainder's forms by column, and its unknowns that a constant outweighs."""
        forms: dict[Remainder, dict[int, QuadraticForm]] = defaultdict(dict)
        outweighed: dict[Remainder, set[Unknown]] = defaultdict(set)
        for column, variable in enumerate(self._variables):
            for remainder, form in self._additions(variable):
                if variable.constant and not with_constants:
                    if all(key.first == key.second for key in form):  # a sum of squares
                        outweighed[remainder] |= form.unknowns()
                elif column in forms[remainder]:
                    forms[remainder][column] += form
                else:
                    forms[remainder][column] = form
        return forms, outweighed

    def _build(self, with_constants: bool) -> SemidefiniteProgram:
        """Return the program, and append a variable for each free entry that it has."""
        forms, outweighed = self._forms(with_constants)
        count = len(self._variables)

        layouts = []
        matrices = []
        free_matrices = []
        targets = []
        for level in self._levels:
            for field, inequality in self._inequalities.items():
                by_column = forms[Remainder(field, level)]
                measure = QuadraticForm()
                if field == STEP:
                    measure = inequality.smaller[MEASURE] * (1 / self._measure_size)

                # Only unknowns that occur get rows; a row of zeros could have no margin.
                used = measure.unknowns().union(*(form.unknowns() for form in by_column.values()))
                kept = used - outweighed[Remainder(field, level)]
                layout = BlockRows(inequality.blocks, kept, self._sizes(field))

                # remainder = matrix · variables - free entries - measure
                matrix = np.zeros((len(layout.identity), count))
                matrix[:, list(by_column)] = layout.columns(list(by_column.values()))
                layouts.append(layout)
                matrices.append(sparse.csc_array(matrix))
                free_matrices.append(
                    sparse.csc_array(-layout.free_columns(inequality.free_entries))
                )
                targets.append(layout.columns([measure])[:, 0])
                self._variables += _free_variables(inequality, field, level)

        matrix = sparse.hstack([sparse.vstack(matrices), sparse.block_diag(free_matrices)], "csc")
        is_nonnegative = np.array([variable.is_nonnegative for variable in self._variables])
        return SemidefiniteProgram(layouts, matrix, np.concatenate(targets), is_nonnegative)

    def _sizes(self, field: str) -> dict[Unknown, float]:
        """Return the unknowns' scales: the lag, except for z, the losses at z, and the noise."""
        if field == START:
            return {}
        inequality = self._inequalities[field]
        unknowns = inequality.blocks.all_unknowns()
        for fact in inequality.facts:
            if fact.constant in (MEAN_NOISE, DEVIATION_NOISE):
                unknowns -= fact.form.unknowns()

        # Vectors are numbered as they arise: b (the workers' gradients at z), then z, which is the
        # plan's first coordinate. The scalar number 0 belongs to f(z); see `AroundCentre.gap`.
        z = min(component.number for component in self._conditions.descent.z)
        last_unscaled = {MEAN: z, DEVIATION: z, NUMBER: 0}
        return {key: self._lag for key in unknowns if key.number > last_unscaled[key.part]}

    def _claim(self, solution: Array) -> DescentClaim:
        """Return a solution in fractions. Slots that one variable sets keep their exact ratio."""
        numbers: dict[Slot, Fraction] = defaultdict(Fraction)
        for variable, value in zip(self._variables, solution, strict=True):
            for slot, factor in variable.slots.items():
                numbers[slot] += Fraction(value * float(self._measure_size)) * factor

        counts = {LYAPUNOV: len(self._conditions.end.larger)}
        for field, inequality in self._inequalities.items():
            counts[field] = len(inequality.facts) + len(inequality.free_entries)

        levels = []
        for level in self._levels:
            lists = {}
            for field, count in counts.items():
                lists[field] = [numbers[Slot(field, k, level)] for k in range(count)]
            levels.append(Level(**lists))
        sharper = [numbers[Slot(SHARPER, k)] for k in range(len(self._conditions.descent.sharper))]
        return DescentClaim(float(self._conditions.algorithm.lr), levels, sharper)


def _free_variables(inequality: Inequality, field: str, level: int) -> list[Variable]:
    """Return a variable for each free entry. In a level, these follow the facts' multipliers."""
    numbers = range(len(inequality.facts), len(inequality.facts) + len(inequality.free_entries))
    return [Variable({Slot(field, number, level): ONE}, is_nonnegative=False) for number in numbers]
