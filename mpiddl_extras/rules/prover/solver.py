"""Semidefinite programs, in floats. Their answers are only proposals for the checker.

The variables are the coefficients of V and the multipliers of the facts. Each remainder is linear
in them, and must be positive definite by a margin that covers the solver's errors.
"""

from collections.abc import Container, Iterator, Mapping, Sequence
from math import sqrt
from typing import NamedTuple

import numpy as np
from scipy import sparse

from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.checker.forms import NUMBER, QuadraticForm, Unknown
from mpiddl_extras.rules.checker.positivity import Blocks, Entry
from theory.curves.algorithm import Array

HUGE = 2.0**200  # the multiplier of a constant whose size does not matter
MARGINS = (1e-7, 1e-5, 1e-3)  # are tried in turn, since a larger one makes a bound worse
MAX_ITERATIONS = 60
MAX_COEFFICIENT = 10**150  # whose square is still a float
MAX_ENTRIES = 6000  # of all blocks of an inequality; a program of that size takes some seconds
NEGLIGIBLE = 1e-13  # a scaled variable below it is rounding, which would only slow the check


class Cone(NamedTuple):
    """A block that must be positive definite."""

    size: int
    is_diagonal: bool


class BlockRows:
    """The entries of an inequality's blocks as the rows of a matrix, in Clarabel's order.

    Only the unknowns in `kept` get rows. Clarabel wants entries off the diagonal times sqrt(2).
    An unknown is measured in multiples of its entry in `sizes`, if it has one. That scales a row
    and a column alike, so a block stays positive definite or not.
    """

    def __init__(
        self, blocks: Blocks, kept: Container[Unknown], sizes: Mapping[Unknown, float] | None = None
    ) -> None:
        self._sizes = sizes or {}

        entries: list[Entry] = []
        self.cones: list[Cone] = []
        for part, unknowns in blocks.unknowns.items():
            numbers = [number for number in unknowns if Unknown(part, number) in kept]
            if not numbers:
                continue
            places = _upper_triangle(numbers, is_diagonal=part == NUMBER)
            for block in range(len(blocks.weights[part])):
                entries += [Entry(part, block, row, column) for row, column in places]
                self.cones.append(Cone(len(numbers), is_diagonal=part == NUMBER))
        if len(entries) > MAX_ENTRIES:
            raise NoProofError("a round has too many calls, or the state too many vectors")

        self.identity = np.array([float(entry.row == entry.column) for entry in entries])
        self._rows: dict[tuple[int, ...], int] = {entry: row for row, entry in enumerate(entries)}
        self._weights = {
            part: [{power: float(weight) for power, weight in block.items()} for block in weights]
            for part, weights in blocks.weights.items()
        }

    def columns(self, forms: Sequence[QuadraticForm]) -> Array:
        """Return the entries of each form as a column."""
        matrix = np.zeros((len(self._rows), len(forms)))
        for column, form in enumerate(forms):
            for (part, first, second, power), coefficient in form.items():
                if (part, 0, first, second) not in self._rows:
                    continue
                if abs(coefficient.numerator) > MAX_COEFFICIENT * coefficient.denominator:
                    raise NoProofError("a factor of the rule is too large for the solver")
                value = float(coefficient) * self._size(part, first, second)
                if first != second:
                    value /= sqrt(2)
                for block, weights in enumerate(self._weights[part]):
                    matrix[self._rows[part, block, first, second], column] += value * weights[power]
        return matrix

    def free_columns(self, entries: Sequence[Entry]) -> Array:
        """Return a column for each entry that may take any value."""
        matrix = np.zeros((len(self._rows), len(entries)))
        for column, entry in enumerate(entries):
            if entry in self._rows:
                size = self._size(entry.part, entry.row, entry.column)
                matrix[self._rows[entry], column] = sqrt(2) * size
        return matrix

    def _size(self, part: int, first: int, second: int) -> float:
        return self._sizes.get(Unknown(part, first), 1) * self._sizes.get(Unknown(part, second), 1)


def _upper_triangle(numbers: Sequence[int], is_diagonal: bool) -> list[tuple[int, int]]:
    """Return the row and the column of each entry, column by column."""
    if is_diagonal:
        return [(number, number) for number in numbers]
    return [(row, column) for column in numbers for row in numbers if row <= column]


class SemidefiniteProgram:
    """Find z such that the blocks `matrix` z - `target` are positive definite.

    The rows are those of the `layouts`, one after another. `is_nonnegative` restricts z.
    The solver sees each column scaled to the length 1; a variable whose column is zero stays 0.
    """

    def __init__(
        self,
        layouts: Sequence[BlockRows],
        matrix: sparse.csc_array,
        target: Array,
        is_nonnegative: Array,
    ) -> None:
        lengths = np.sqrt(matrix.power(2).sum(axis=0))
        self._count = len(lengths)
        self._used = np.flatnonzero(lengths)
        self._scales = 1 / lengths[self._used]
        self._matrix = matrix[:, self._used] @ sparse.diags_array(self._scales)
        self._is_nonnegative = is_nonnegative[self._used]
        self._target = target
        self._identity = np.concatenate([layout.identity for layout in layouts])
        self._cones = [cone for layout in layouts for cone in layout.cones]

    def with_largest_margin(self) -> Array | None:
        """Return some solution, if the largest margin that the solver finds is positive."""
        count = len(self._used)
        # The last variable is the margin. The others stay between -1 and 1, and are then divided
        # by it, which makes them large enough for the target.
        remainders = sparse.hstack([self._matrix, -(self._identity + self._target)[:, None]])
        variables = sparse.eye_array(count, count + 1)
        solution = self._solve(
            costs=np.r_[np.zeros(count), -1],
            matrix=sparse.vstack([remainders, variables, -variables]),
            offsets=np.r_[0 * self._identity, ~self._is_nonnegative, np.ones(count)],
        )
        if solution is None or solution[-1] <= 0:
            return None
        return self._if_positive(self._cleaned(solution[:-1]) / solution[-1])

    def with_least_cost(self, costs: Array, margins: Sequence[float] = MARGINS) -> Iterator[Array]:
        """Yield the solution with the least costs · z for each margin at which one is found."""
        variables = sparse.eye_array(len(self._used), format="csr")
        nonnegative = variables[np.flatnonzero(self._is_nonnegative)]
        for margin in margins:
            solution = self._solve(
                costs=costs[self._used] * self._scales,
                matrix=sparse.vstack([self._matrix, nonnegative]),
                offsets=np.r_[
                    -margin * self._identity - self._target, np.zeros(nonnegative.shape[0])
                ],
            )
            if solution is not None:
                solution = self._if_positive(self._cleaned(solution))
            if solution is not None:
                yield solution

    def normalized(self, costs: Array) -> Array:
        """Return the multiple of `costs` whose largest entry is 1 for the solver."""
        return costs / (costs[self._used] * self._scales).max()

    def _solve(self, costs: Array, matrix: sparse.sparray, offsets: Array) -> Array | None:
        """Minimize costs · z where matrix z + offsets is positive: the blocks, and then numbers."""
        try:
            import clarabel  # only here, so that a saved certificate is checked without it
        except ImportError:
            raise NoProofError("the search needs a solver: pip install clarabel") from None

        numbers = Cone(len(offsets) - len(self._identity), is_diagonal=True)
        cones = [
            clarabel.NonnegativeConeT(size) if is_diagonal else clarabel.PSDTriangleConeT(size)
            for size, is_diagonal in [*self._cones, numbers]
        ]

        settings = clarabel.DefaultSettings()
        settings.verbose = False
        settings.max_iter = MAX_ITERATIONS
        settings.max_threads = 1
        settings.chordal_decomposition_enable = False

        # Clarabel asks that offsets - constraints z lies in the cones.
        quadratic_costs = sparse.csc_matrix((len(costs), len(costs)))
        constraints = sparse.csc_matrix(-matrix)
        try:
            solver = clarabel.DefaultSolver(
                quadratic_costs, costs, constraints, offsets, cones, settings
            )
            solution = np.array(solver.solve().x)
        except BaseException as error:  # a panic in its linear algebra is no `Exception`
            if type(error).__name__ != "PanicException":
                raise
            return None
        return solution if np.isfinite(solution).all() else None

    def _cleaned(self, solution: Array) -> Array:
        has_wrong_sign = self._is_nonnegative & (solution < 0)
        return np.where(has_wrong_sign | (abs(solution) < NEGLIGIBLE), 0, solution)

    def _if_positive(self, scaled: Array) -> Array | None:
        """Foresee the exact check in floats, which takes far less time; return all variables."""
        entries = self._matrix @ scaled - self._target
        for size, is_diagonal in self._cones:
            rows, columns = np.diag_indices(size) if is_diagonal else np.tril_indices(size)
            block = np.zeros((size, size))
            block[rows, columns] = entries[: len(rows)] / np.where(rows == columns, 1, sqrt(2))
            entries = entries[len(rows) :]
            if np.linalg.eigvalsh(block)[0] <= 0:
                return None
        solution = np.zeros(self._count)
        solution[self._used] = scaled * self._scales
        return solution
