"""A quadratic form as matrices that must be positive definite, and the exact test of that.

A form is non-negative for all values of its unknowns if the matrix of each part is positive
semidefinite. The matrix of the deviation is a polynomial in G. Since G is symmetric, it is enough
that this polynomial is positive semidefinite at each gap g, and so on an interval of gaps. For that
it is enough that its coefficients in the Bernstein basis are, because the basis polynomials are
non-negative there. Each such coefficient is one *block*.

G, its gaps and the parts are defined in `forms`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from fractions import Fraction
from math import comb, lcm
from typing import NamedTuple

from mpiddl_extras.rules.checker.forms import (
    DEVIATION,
    MEAN,
    NUMBER,
    ExactSum,
    Product,
    QuadraticForm,
    Unknown,
)

PIECE_RATIO = 4  # of the ends of a piece of the interval; shorter pieces lose less
FINE_RATIO = Fraction(3, 2)  # of a short first piece, where the slowest modes leave the least room


class Entry(NamedTuple):
    """A place in a block, with row <= column. Both are numbers of unknowns."""

    part: int
    block: int
    row: int
    column: int


class Blocks:
    """The matrices that represent `forms`.

    `unknowns` has the rows of each part's matrices, and `weights` for each block the factor of each
    power of G. With `is_fine`, the first piece of the interval of gaps is short.
    """

    def __init__(
        self,
        forms: Iterable[QuadraticForm],
        gaps: tuple[Fraction, Fraction] | None,
        is_fine: bool = False,
    ) -> None:
        products = QuadraticForm({key: Fraction(1) for form in forms for key in form})
        powers = {0} | {key.power for key in products.part(DEVIATION)}
        self.unknowns = {
            part: sorted(unknown.number for unknown in products.part(part).unknowns())
            for part in (MEAN, DEVIATION, NUMBER)
        }
        self.weights = {part: [{0: Fraction(1)}] for part in self.unknowns}
        if gaps:
            self.weights[DEVIATION] = list(_bernstein(min(powers), max(powers), *gaps, is_fine))

    def all_unknowns(self) -> set[Unknown]:
        """Return the unknowns of all parts."""
        return {Unknown(part, row) for part, rows in self.unknowns.items() for row in rows}

    def entries(self, form: QuadraticForm) -> ExactSum[Entry]:
        """Return the matrices of a form. A product of two unknowns fills two entries."""
        entries = ExactSum[Entry]()
        for (part, first, second, power), coefficient in form.items():
            share = coefficient if first == second else coefficient / 2
            for block, weights in enumerate(self.weights[part]):
                entries.add(Entry(part, block, first, second), share * weights[power])
        return entries

    def free_entries(self, orthogonal: Iterable[Product]) -> list[Entry]:
        """Return the entries that may take any value, because they multiply zero."""
        return [
            Entry(part, block, first, second)
            for part, first, second, _ in orthogonal
            if first in self.unknowns[part] and second in self.unknowns[part]
            for block in range(len(self.weights[part]))
        ]

    def are_positive(self, entries: ExactSum[Entry]) -> bool:
        """Return whether each block is positive definite, apart from its rows of zeros."""
        matrices: dict[tuple[int, int], dict[tuple[int, int], Fraction]] = defaultdict(dict)
        for (part, block, row, column), value in entries.items():
            matrices[part, block][row, column] = value
            matrices[part, block][column, row] = value
        for matrix in matrices.values():
            rows = sorted({row for row, _ in matrix})
            dense = [[matrix.get((row, column), Fraction(0)) for column in rows] for row in rows]
            if not is_positive_definite(dense):
                return False
        return True


def _bernstein(
    lowest: int, highest: int, first_gap: Fraction, last_gap: Fraction, is_fine: bool
) -> Iterator[dict[int, Fraction]]:
    """Yield, for each Bernstein basis polynomial on each piece, the coefficient of each power.

    To have a polynomial, all powers are first multiplied by (end / g)^lowest, which is positive.
    With g = (1 - s) start + s end, the j-th coefficient of g^k in the degree d is the mean product
    of k out of d numbers, of which j are `end` and the others `start`.
    """
    degree = highest - lowest
    start = first_gap
    while start < last_gap:
        ratio = FINE_RATIO if is_fine and start == first_gap else PIECE_RATIO
        end = min(start * ratio, last_gap)

        for j in range(degree + 1):
            yield {
                lowest + k: end**lowest * _mean_product(k, degree, j, start, end)
                for k in range(degree + 1)
            }
        start = end


def _mean_product(k: int, count: int, ends: int, start: Fraction, end: Fraction) -> Fraction:
    """Return the mean product of k of `count` numbers: `ends` are `end`, and the rest `start`."""
    total = Fraction(0)
    for i in range(k + 1):  # how many of the k are `end`
        choices = comb(ends, i) * comb(count - ends, k - i)
        total += choices * end**i * start ** (k - i)
    return total / comb(count, k)


def is_positive_definite(matrix: list[list[Fraction]]) -> bool:
    """Return whether all leading minors of a symmetric matrix are positive (Sylvester).

    They are the pivots of Bareiss's elimination, whose divisions leave no remainder.
    """
    # A positive multiple has the same signs, and integers are faster than fractions.
    denominator = lcm(*(entry.denominator for row in matrix for entry in row))
    rows = [[int(entry * denominator) for entry in row] for row in matrix]

    previous_pivot = 1
    while rows:
        (pivot, *top), *below = rows
        if pivot <= 0:
            return False

        # a_ij <- (a_00 a_ij - a_i0 a_0j) / previous pivot, without the first row and column.
        rows = []
        for first, *others in below:
            pairs = zip(others, top, strict=True)
            rows.append(
                [(pivot * entry - first * above) // previous_pivot for entry, above in pairs]
            )
        previous_pivot = pivot
    return True
