"""A rule's steady round, traced with symbols for the step size, the workers and its options.

The rule is first traced with numbers. Each number is then replaced by a symbol, and stays one if
the trace is the same. `Model.round` gives the result, from which `moments` builds its equations.
"""

import math
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import partial
from numbers import Integral, Real
from typing import NamedTuple

import numpy as np
import sympy as sp
from sympy.polys.fields import FracField

from mpiddl.system.signatures import signature
from mpiddl_extras.rules.formulas.graphs import Spectrum, distinct
from mpiddl_extras.rules.formulas.symbols import (
    RESERVED,
    NoFormulaError,
    Point,
    gap,
    h,
    lr,
    n,
    numbered,
    omega,
    rational,
)
from mpiddl_extras.rules.runtime.isolation import RuleFunction
from mpiddl_extras.rules.runtime.program import Branch, JointDraw, Key, Operation, Program
from mpiddl_extras.rules.runtime.recording import NotTraceable, Worker
from mpiddl_extras.rules.runtime.state import State
from mpiddl_extras.rules.runtime.tracing import EARLY_ROUNDS, REPETITIONS, Cycle, Rule
from theory.curves.algorithm import Array, Channel
from theory.symbols import Symbol

SOME_STEP = 0.0123  # at which two traces are compared
MORE_WORKERS = 2, 4  # multiples of its own workers on which a rule is called to see the effect of n

Changes = tuple[tuple[sp.Symbol, sp.Rational], ...]


class Step(NamedTuple):
    """An `Operation` with exact factors, where an average is a "mean" or a "mix"."""

    kind: str
    target: Key
    terms: dict[Key, sp.Expr]
    parameter: sp.Expr  # a compressor's omega, a graph's gap, or a sample's size
    draw: Key  # steps with the same number share their batch or sample
    is_shared: bool


@dataclass(frozen=True)
class Round:
    """The steps for each outcome of the coins, with its probability.

    `names` are the vectors that affect the model, and the `private` ones differ between workers.
    The `fixed` symbols stand for numbers. A rule with a period has that many `calls` in a round.
    """

    branches: list[tuple[sp.Expr, list[Step]]]
    names: list[str]
    private: list[str]
    fixed: Point
    calls: int

    @property
    def steps(self) -> list[Step]:
        """The steps of all branches."""
        return [step for _, steps in self.branches for step in steps]

    @property
    def has_relative_noise(self) -> bool:
        """Whether some noise grows with the vector that it affects."""
        return any(step.kind in ("compress", "sample") for step in self.steps)

    @property
    def is_random(self) -> bool:
        """Whether the second moments can be unstable while the expected state is stable."""
        return len(self.branches) > 1 or self.has_relative_noise

    @property
    def gradients(self) -> sp.Expr:
        """A worker's expected number of gradients in a call of the rule."""
        counts = (p * sum(step.kind == "grad" for step in steps) for p, steps in self.branches)
        return sp.Add(*counts).xreplace(self.fixed) / self.calls

    def at(self, fixed: Point) -> Round:
        """Return the round with numbers for some symbols."""
        return replace(self, fixed=fixed)

    def numbers(self) -> Iterator[sp.Expr]:
        """Yield all probabilities, parameters and factors."""
        yield from (probability for probability, _ in self.branches)
        for step in self.steps:
            yield from (step.parameter, *step.terms.values())

    def field(self) -> FracField:
        """Return the rational functions that contain the round's numbers."""
        numbers = {lr, h, n, gap, *self.numbers()}
        atoms = {atom for number in numbers for atom in _generators(number.xreplace(self.fixed))}
        return FracField(sorted(atoms, key=str), sp.ZZ)

    def is_rational(self) -> bool:
        """Whether all numbers are rational functions of lr."""
        return all(number.is_rational_function(lr) for number in self.numbers())


class Model:
    """A rule with its symbols, whose own values are `point`.

    The rule needs numbers for the `fixed` symbols, as in `max(1, n // 2)`, and for `loop`, the
    first option that sets the length of a loop, a queue or a period. `options` has the name of each
    option's symbol.
    """

    def __init__(self, rule: Rule, workers: int, equal_from: int | None, curvature: float) -> None:
        if equal_from is None:
            equal_from = rule.equal_from(workers, SOME_STEP)
        cycle = rule.cycle(workers, SOME_STEP) if equal_from is None else Cycle(equal_from)
        if cycle is None:
            longest = EARLY_ROUNDS // REPETITIONS
            raise NoFormulaError(f"the rounds differ, and have no period of up to {longest} rounds")

        self.rule = rule
        self.workers = workers
        self.cycle = cycle
        self.point: Point = {h: sp.Rational(f"{curvature:.4g}"), n: sp.Integer(workers)}
        self.options: dict[sp.Symbol, str] = {}
        self.integers = {n}
        self.channels: list[Channel] = []
        self.fixed: Point = {}
        self.loop: sp.Symbol | None = None

        self._symbolic: list[sp.Symbol] = []
        self._n_only_sets_graph = False
        self._rounds: dict[Changes, Round] = {}
        self._cycles: dict[Changes, Cycle | None] = {(): cycle}

        self._read_options()
        branches = rule.unrolled(workers, SOME_STEP, cycle)[-1]
        operations = [step for branch in branches for step in branch.program.operations]
        self.spectrum = Spectrum(_matrices(branches), workers)
        self.point |= self.spectrum.modes[0]
        self._read_compressors([step.option for step in operations if step.kind == "compress"])

        plain = self._convert(branches, cycle)
        if not self.spectrum.is_connected and all(step.kind != "mean" for step in plain.steps):
            raise NoFormulaError("the graph is not connected, and the rule takes no mean")
        if plain.has_relative_noise and (self.spectrum.groups or not self.spectrum.is_connected):
            raise NoFormulaError("the rule compresses or samples, and averages within groups")
        self._choose_symbols(plain)

    def round(self, point: Point) -> Round:
        """Return the round in symbols. Where the rule needs a number, it gets that of `point`."""
        changes = self._changes(point)
        if changes not in self._rounds:
            self._rounds[changes] = self._trace(self.point | dict(changes), self._symbolic)
        return self._rounds[changes]

    def rule_at(self, point: Point, symbolic: Collection[sp.Symbol] = ()) -> Rule:
        """Return the rule with the workers and options of `point`, except for `symbolic` ones."""

        def value(symbol: sp.Symbol) -> sp.Expr:
            number = int(point[symbol]) if symbol in self.integers else float(point[symbol])
            return _positive(symbol) if symbol in symbolic else number

        workers = self.workers if self._n_only_sets_graph else value(n)
        options = {name: value(symbol) for symbol, name in self.options.items()}
        return replace(self.rule, function=partial(_call, self.rule.function, workers, options))

    def cycle_at(self, point: Point) -> Cycle:
        """Return what the rule repeats at `point`, where a queue or a period may be longer."""
        changes = self._changes(point)
        if changes not in self._cycles:
            values = self.point | dict(changes)
            lengths = (max(1, int(value)) for symbol, value in changes if symbol in self.integers)
            longest = (self.cycle.start + self.cycle.length + 1) * math.prod(lengths)
            horizon = min(EARLY_ROUNDS, REPETITIONS * longest)
            self._cycles[changes] = self.rule_at(values).cycle(int(values[n]), SOME_STEP, horizon)
        if (cycle := self._cycles[changes]) is None:
            raise NoFormulaError("with other options, the rounds repeat with no period")
        return cycle

    def given(self, point: Point) -> Point:
        """Return the values that a limit at `point` keeps: the fixed ones, and gaps of groups."""
        gaps = self.spectrum.symbols if self.spectrum.groups else []
        return self.fixed | {symbol: point[symbol] for symbol in gaps}

    def levels(self, point: Point) -> list[Point]:
        """Return `point` between and within the groups, or alone if there are none."""
        return [point | mode for mode in self.spectrum.modes] if self.spectrum.groups else [point]

    def omega_of(self, channel: Channel) -> sp.Expr:
        """Return the symbol of a compressor's relative variance."""
        if channel.lossless:
            return sp.S.Zero
        return numbered(omega, self.channels.index(channel))

    def is_valid(self, point: Point) -> bool:
        """Whether the rule can run at `point`: its probabilities and sample sizes are possible."""
        try:
            round_ = self.round(point)
        except NoFormulaError:
            return False
        values = point | {lr: sp.Float(SOME_STEP)}
        sizes = (step.parameter.xreplace(values) for step in round_.steps if step.kind == "sample")
        return (
            all(number.xreplace(values).is_real for number in set(round_.numbers()))
            and all(probability.xreplace(values) >= 0 for probability, _ in round_.branches)
            and all(size.is_Integer and 1 <= size <= point[n] for size in sizes)
        )

    def conditions(self) -> list[str]:
        """Return sentences on where all formulas hold."""
        round_ = self.round(self.point)
        sentences = []
        if self.cycle.length > 1:
            sentences.append("The errors are those at the end of a period.")
        if self.cycle.is_observed:
            sentences.append(f"If all rounds repeat as the first {EARLY_ROUNDS:,} do.")

        if self.spectrum.matrices:
            sentences.append(self.spectrum.condition(round_.has_relative_noise))
        if self._n_only_sets_graph:
            most = MORE_WORKERS[-1] * self.workers
            sentences.append(f"If worker.n only sets the graph, as it does up to n = {most}.")

        for channel in self.channels:
            symbol = self.omega_of(channel)
            relation = "=" if channel.compressor == "randk" else "is at most"
            value = float(self.point[symbol])
            sentences.append(f"For {channel.compressor} here, {symbol} {relation} {value:.3g}.")
        if any(step.kind == "grad" and step.draw != step.target for step in round_.steps):
            sentences.append("A batch has the same noise at every point.")
        return sentences

    def _changes(self, point: Point) -> Changes:
        """Return the values of `point` that the rule needs as numbers, and that are not its own."""
        symbols = [*self.options] if self._n_only_sets_graph else [n, *self.options]
        changes = []
        for symbol in symbols:
            value = point.get(symbol, self.point[symbol])
            if symbol not in self._symbolic and value != self.point[symbol]:
                changes.append((symbol, value))
        return tuple(changes)

    def _read_options(self) -> None:
        """Give a symbol to each numeric default after the parameters worker, state and lr."""
        for parameter in list(signature(self.rule.function).parameters.values())[3:]:
            value = parameter.default
            if isinstance(value, Real) and not isinstance(value, bool) and math.isfinite(value):
                is_taken = RESERVED.fullmatch(parameter.name)
                symbol = sp.Symbol(f"{parameter.name}_option" if is_taken else parameter.name)
                self.options[symbol] = parameter.name
                self.point[symbol] = rational(float(value))
                if isinstance(value, Integral):
                    self.integers.add(symbol)

    def _read_compressors(self, channels: list[Channel]) -> None:
        """Give each lossy compressor a symbol omega; NoFormulaError if none describes it."""
        for channel in channels:
            if channel.lossless or channel in self.channels:
                continue
            constants = channel.constants(self.rule.dimension)
            if "omega" not in constants:
                fault = "is biased" if constants else "has no known relative variance"
                raise NoFormulaError(
                    f"the compressor {channel.compressor} {fault}, so its error does not follow "
                    "from second moments"
                )
            if channel.memory or "shared" in channel.options.values():
                raise NoFormulaError("the compressor has a memory or a shared mask")
            self.channels.append(channel)
            self.point[self.omega_of(channel)] = rational(constants["omega"])

    def _choose_symbols(self, plain: Round) -> None:
        """Make each value a symbol if the rule then does what it does with the number."""
        if not _is_same(plain, self._attempt({}, []), self.point):
            raise NoFormulaError("the rule needs a number for lr, as in a comparison or a root")
        for symbol in n, *self.options:
            traced = self._attempt({}, [*self._symbolic, symbol])
            one_more = {symbol: self.point[symbol] + 1}
            is_length = symbol in self.integers - {n}
            longer = self._attempt(one_more, []) if is_length else None
            # At 1, a period shows only when it grows.
            is_period = longer is not None and longer.calls != plain.calls

            if _is_same(plain, traced, self.point) and not is_period:
                self._symbolic.append(symbol)
            elif symbol == n and self.spectrum.matrices and self._is_same_on_more_workers(plain):
                self._n_only_sets_graph = True
            elif longer and len(longer.steps) > len(plain.steps) and not self.loop:
                self.loop = symbol
            else:
                self.fixed[symbol] = self.point[symbol]

    def _is_same_on_more_workers(self, plain: Round) -> bool:
        rounds = (self._attempt({n: self.point[n] * factor}, []) for factor in MORE_WORKERS)
        return all(_is_same(plain, other, self.point) for other in rounds)

    def _attempt(self, changes: Point, symbolic: Collection[sp.Symbol]) -> Round | None:
        try:
            return self._trace(self.point | changes, symbolic)
        except NoFormulaError:
            return None

    def _trace(self, point: Point, symbolic: Collection[sp.Symbol]) -> Round:
        rule = self.rule_at(point, symbolic)
        try:
            cycle = self.cycle_at(point)
            return self._convert(rule.unrolled(int(point[n]), _positive(lr), cycle)[-1], cycle)
        except (NotTraceable, ValueError) as error:
            raise NoFormulaError("the rule does not run with other options") from error

    def _convert(self, branches: tuple[Branch, ...], cycle: Cycle) -> Round:
        """Return traced branches as a `Round`, with a symbol for each graph's gap."""
        counts = live_counts(branches)
        matrices = enumerate(_matrices(branches))
        gaps = {matrix.tobytes(): numbered(gap, index) for index, matrix in matrices}
        if not self.point.keys() >= {*gaps.values()}:
            raise NoFormulaError("with other options, the rule mixes on more graphs")

        return Round(
            branches=[
                (_exact(branch.probability), [*self._steps(branch.program, gaps)])
                for branch in branches
            ],
            names=list(counts),
            private=[name for name, count in counts.items() if count > 1],
            fixed={},
            calls=cycle.length,
        )

    def _steps(self, program: Program, gaps: Mapping[bytes, sp.Symbol]) -> Iterator[Step]:
        for operation in program.operations:
            _, target, terms, option = operation
            parameter = self.omega_of(option) if isinstance(option, Channel) else sp.S.Zero
            if _kind(operation) == "mix":
                parameter = gaps[option.tobytes()]
            is_joint = isinstance(option, JointDraw)
            yield Step(
                kind=_kind(operation),
                target=target,
                terms={key: _exact(factor) for key, factor in terms.items()},
                parameter=_exact(option.size) if is_joint else parameter,
                draw=option.sources[0] if is_joint else target,
                is_shared=program.counts[target] == 1,
            )


def live_counts(branches: tuple[Branch, ...]) -> dict[str, int]:
    """Return the number of vectors, 1 or n, under each name that affects the model."""
    live: set[Key] = {"x"}
    layout = branches[0].program

    # Follow the dependencies of x backwards, through as many rounds as the state has names.
    for _ in layout.state:
        for branch in branches:
            needed = set(live)
            for step in reversed(branch.program.operations):
                if step.target in needed:
                    needed.update(step.terms)
            live |= needed & layout.state.keys()
    return {str(name): layout.counts[name] for name in layout.state if name in live}


def _matrices(branches: tuple[Branch, ...]) -> list[Array]:
    operations = (step for branch in branches for step in branch.program.operations)
    return distinct(step.option for step in operations if _kind(step) == "mix")


def _is_same(plain: Round, other: Round | None, point: Point) -> bool:
    """Whether two traces have the same steps, and at `point` the same numbers."""
    if other is None:
        return False
    values = point | {lr: sp.Float(SOME_STEP)}
    shapes = [[(step.kind, *step.terms) for step in traced.steps] for traced in (plain, other)]
    return shapes[0] == shapes[1] and all(
        np.isclose(complex(first.xreplace(values)), complex(second.xreplace(values)))
        for first, second in {*zip(plain.numbers(), other.numbers(), strict=True)}
    )


def _call(
    function: RuleFunction,
    workers: int,
    options: Mapping[str, float],
    worker: Worker,
    state: State,
    step: float,
) -> None:
    worker.n = workers
    function(worker, state, step, **options)


def _kind(operation: Operation) -> str:
    if operation.kind == "average":
        return "mean" if len(operation.option) == 1 else "mix"
    return "grad" if operation.kind == "grads" else operation.kind


def _positive(symbol: sp.Symbol) -> sp.Symbol:
    """Return the symbol that the rule sees, with which it may ask `if beta > 0`."""
    return Symbol(symbol.name, positive=True)


def _exact(number: float) -> sp.Expr:
    """Return a traced number with plain symbols, and fractions in place of floats."""
    expression = sp.sympify(number)
    symbols = {symbol: sp.Symbol(symbol.name) for symbol in expression.free_symbols}
    fractions = {value: rational(float(value)) for value in expression.atoms(sp.Float)}
    return expression.xreplace(fractions).xreplace(symbols)


def _generators(expression: sp.Expr) -> Iterator[sp.Expr]:
    """Yield the symbols and the parts, such as sqrt(n), in which an expression is rational."""
    if expression.is_Add or expression.is_Mul or (expression.is_Pow and expression.exp.is_Integer):
        for argument in expression.args:
            yield from _generators(argument)
    elif not expression.is_Rational:
        yield expression
