"""Runs of a rule, with numbers for all options, on n workers with a scalar quadratic.

These runs have no sampling error. A worker's value is a row of factors of independent random
numbers with variance 1, and each gradient or compression brings new ones. Running a round from a
few states gives its matrix, and repeated squaring the state after millions of rounds.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import combinations, combinations_with_replacement, count, islice, product
from typing import NamedTuple

import numpy as np
import sympy as sp

from mpiddl_extras.rules.analysis.interpreter import execute
from mpiddl_extras.rules.formulas.model import Model, live_counts
from mpiddl_extras.rules.formulas.stability import growth_of, radius_without_conserved_sums
from mpiddl_extras.rules.formulas.symbols import NoFormulaError, Point, c, h, n, sigma, x_star, zeta
from mpiddl_extras.rules.runtime.program import Key, Operation, Program, Round
from theory.curves.algorithm import Array

Counts = dict[str, int]  # the vectors under each name, 1 or n
Values = dict[str, Array]  # (1 or n, columns) by name

# the names of constants that are kept like state
OPTIMUM = "x*"
NOISE = "noise level"
SLOPES = "gradients at x*"

MAX_SQUARINGS = 30
SETTLED = 1e-10  # the relative change at which squaring stops, before rounding builds up
CONSERVED = 1e-12  # a sum that a round changes by less is conserved
CURVATURE_SPREAD = 1e-2  # relative; small, since the offset is of first order in it
MAX_SAMPLES = 10**5  # outcomes of a sample; the time limit ends a run before it needs more
MAX_NUMBERS = 10**8  # in all values of a round


class _Pair(NamedTuple):
    """A second moment: the product of two names' means, or of their deviations from these."""

    first: str
    second: str
    is_deviation: bool = False


class Runs:
    """The rule at `point`, on graphs whose gaps are all equal."""

    def __init__(self, model: Model, point: Point) -> None:
        self.model = model
        self.point = point
        self.n = int(point[n])
        self.curvature = float(point[h])
        self.centring = np.eye(self.n) - 1 / self.n
        self.cycle = model.cycle_at(point)
        self.rule = replace(model.rule_at(point), graph=self._graph)
        self.constants = {OPTIMUM: 1, NOISE: 1, SLOPES: self.n}

    def growth(self, step: float) -> float:
        """Return the factor by which a round can multiply the second moments, less 1."""
        steady = self._rounds(step)[-1]
        counts = live_counts(steady)
        return float(growth_of(self._moment_matrix(steady, counts, counts)[None])[0])

    def decay(self, step: float) -> float:
        """Return the share of the slowest error that a round removes, if the workers agree."""
        steady = self._rounds(step)[-1]
        counts = dict.fromkeys(live_counts(steady), 1)
        radius = radius_without_conserved_sums(self._mean_matrix(steady, counts, counts), CONSERVED)
        return float(1 - radius ** (1 / self.cycle.length))

    def final_model(self, step: float, optimum: float, spread: float = 0.0) -> float:
        """Return the expected mean model in the end. The curvatures differ so that c = `spread`."""
        slopes = self.centring @ np.arange(self.n)
        slopes /= slopes.std()
        state, counts = self._settle(
            step,
            start=np.array([0, optimum, 0, *slopes]),
            matrix_of=partial(self._mean_matrix, tilt=spread * slopes[:, None]),
        )
        return float(state[: counts["x"]].mean())

    def final(self, quantity: str, step: float) -> dict[sp.Expr, float]:
        """Return the factor of each source of error in a quantity, as `Moments.final` does."""
        if quantity == "offset":
            spread = CURVATURE_SPREAD * self.curvature
            return {
                c: self.final_model(step, optimum=0, spread=spread) / spread,
                x_star: self.final_model(step, optimum=1) - 1,
            }

        # One run for each source, in which its second moment is 1 and all others start at 0.
        sources = {
            sigma**2: _Pair(NOISE, NOISE),
            zeta**2: _Pair(SLOPES, SLOPES, is_deviation=True),
            x_star**2: _Pair(OPTIMUM, OPTIMUM),
        }
        pairs = _pairs({"x": 1} | self.constants)
        start = np.array([[pair == source for source in sources.values()] for pair in pairs])
        state, counts = self._settle(step, start, self._moment_matrix)

        moments = dict(zip(_pairs(counts), state, strict=True))
        if quantity == "noise_floor":  # h/2 E(x - x*)^2 of the mean model
            square = moments[_Pair("x", "x")] + moments[_Pair(OPTIMUM, OPTIMUM)]
            values = self.curvature / 2 * (square - 2 * moments[_Pair("x", OPTIMUM)])
        else:
            values = moments.get(_Pair("x", "x", is_deviation=True), np.zeros(len(sources)))
        return dict(zip(sources, values, strict=True))

    def _graph(self, graph: Array, _: int) -> Array:
        """Return the stand-in for one of the rule's graphs, or for a cycle of them."""
        model = self.model
        workers = model.workers if isinstance(graph, str) else len(graph)
        matrices = model.rule.graph(graph, workers)
        symbols = map(model.spectrum.symbol_of, matrices.reshape(-1, workers, workers))
        gaps = np.array([float(self.point.get(symbol, 1)) for symbol in symbols])
        return np.eye(self.n) - gaps.reshape(*matrices.shape[:-2], 1, 1) * self.centring

    def _rounds(self, step: float) -> list[Round]:
        return self.rule.unrolled(self.n, step, self.cycle)

    @np.errstate(all="ignore")
    def _settle(
        self, step: float, start: Array, matrix_of: Callable[[Round, Counts, Counts], Array]
    ) -> tuple[Array, Counts]:
        """Return the final state of a run that begins with the first round, and its layout."""
        rounds = self._rounds(step)
        state = start
        before = {"x": 1} | self.constants
        for branches in rounds:
            program = branches[0].program
            after = {str(name): program.counts[name] for name in program.state}
            after = (live_counts(branches) if branches is rounds[-1] else after) | self.constants
            state = matrix_of(branches, before, after) @ state
            before = after

        # Square the matrix of the steady round until the state stops changing.
        power = matrix_of(rounds[-1], before, before)
        # If one conserved sum feeds another, the powers grow, and in the end rounding spoils them.
        best = state
        least_change = np.inf
        previous = power @ state
        for _ in range(MAX_SQUARINGS):
            power = power @ power
            current = power @ state
            change = abs(current - previous).max() / abs(current).max()
            if change < least_change:
                best = current
                least_change = change
            if change < SETTLED:
                break
            previous = current
        return best, before

    def _mean_matrix(
        self, branches: Round, before: Counts, after: Counts, tilt: Array = 0
    ) -> Array:
        """Return the matrix of a round on the expected state; `tilt` is added to the curvatures."""
        *ends, size = np.cumsum([*before.values()])
        values = dict(zip(before, np.split(np.eye(size), ends), strict=True))

        def apply(step: Operation, v: Array) -> Array:
            if step.kind == "sample":
                return v * step.option.size / self.n
            return v if step.kind == "compress" else self._gradient(v, values, tilt)

        matrix: Array = 0
        for probability, _, program in branches:
            result = self._execute(program, values, apply)
            matrix += probability * np.vstack([result[name][:rows] for name, rows in after.items()])
        return matrix

    def _moment_matrix(self, branches: Round, before: Counts, after: Counts) -> Array:
        """Return the matrix of a round on the second moments, averaged over the workers' orders."""
        operations = [step for branch in branches for step in branch.program.operations]
        columns = self.n * (1 + sum(step.kind not in ("sum", "average") for step in operations))
        if self.n * columns * len(operations) > MAX_NUMBERS:
            raise NoFormulaError(
                f"its check would need runs on {self.n} workers, which is too many"
            )

        # Run the round from one state for each moment. The matrix maps the inputs to the outputs.
        inputs = []
        outputs = []
        for pair in _pairs(before):
            values = {name: np.zeros((rows, columns)) for name, rows in before.items()}
            for name in (pair.first, pair.second):
                values[name][:, : self.n] = self.centring if pair.is_deviation else 1 / self.n**0.5
            inputs.append(_moments(values, before))

            expected: Array = 0
            for probability, _, program in branches:
                results = (self._run(program, values, masks) for masks in self._samples(program))
                expected += probability * np.mean(
                    [_moments(result, after) for result in results], axis=0
                )
            outputs.append(expected)
        return np.linalg.solve(inputs, outputs).T

    def _samples(self, program: Program) -> Iterator[dict[Key, Array]]:
        """Yield the masks of all samples. The workers are alike, so the first needs one outcome."""
        draws = [
            *dict.fromkeys(step.option for step in program.operations if step.kind == "sample")
        ]
        outcomes = [
            islice(combinations(range(self.n), int(draw.size)), MAX_SAMPLES if index else 1)
            for index, draw in enumerate(draws)
        ]
        for subsets in product(*outcomes):
            masks = (np.isin(range(self.n), subset)[:, None] for subset in subsets)
            yield dict(zip(draws, masks, strict=True))

    def _run(self, program: Program, values: Values, masks: dict[Key, Array]) -> Values:
        """Return the values after a round with noise."""
        columns = values["x"].shape[1]
        unused = count(self.n, self.n)  # the first column of each new set of random numbers
        batches: dict[Key, Array] = {}

        def apply(step: Operation, v: Array) -> Array:
            if step.kind == "sample":
                return masks[step.option] * v
            noise = np.eye(program.counts[step.target], columns, next(unused))
            if step.kind == "compress":
                omega = float(self.model.omega_of(step.option).xreplace(self.point))
                return v + np.sqrt(omega) * np.linalg.norm(v, axis=1, keepdims=True) * noise
            noise = batches.setdefault(step.option or step.target, noise)
            return self._gradient(v, values) + np.linalg.norm(values.get(NOISE, 0)) * noise

        return self._execute(program, values, apply)

    def _gradient(self, x: Array, values: Values, tilt: Array = 0) -> Array:
        curvatures = np.full((self.n, 1), self.curvature) + tilt
        return curvatures * (x - values.get(OPTIMUM, 0)) + values.get(SLOPES, 0)

    @staticmethod
    def _execute(
        program: Program, values: Values, apply: Callable[[Operation, Array], Array]
    ) -> Values:
        state = np.zeros((program.vectors, values["x"].shape[1]))
        for name, place in program.state.items():
            state[place] = values.get(str(name), 0)
        state = execute(program, state, apply)
        return values | {str(name): state[place] for name, place in program.state.items()}


def _pairs(counts: Counts) -> list[_Pair]:
    """Return the second moments. The slopes have no mean, and a shared vector no deviation."""
    with_mean = [name for name in counts if name != SLOPES]
    with_deviation = [name for name, rows in counts.items() if rows > 1]
    pairs = [_Pair(*names) for names in combinations_with_replacement(with_mean, 2)]
    for names in combinations_with_replacement(with_deviation, 2):
        pairs.append(_Pair(*names, is_deviation=True))
    return pairs


def _moments(values: Values, counts: Counts) -> list[float]:
    """Return the value of each of the `_pairs`."""
    means = {}
    deviations = {}
    for name in counts:
        means[name] = values[name].mean(axis=0)
        deviations[name] = (values[name] - means[name]) / len(values[name]) ** 0.5

    moments = []
    for pair in _pairs(counts):
        parts = deviations if pair.is_deviation else means
        moments.append(np.vdot(parts[pair.first], parts[pair.second]))
    return moments
