"""Sum the rows of a table in the order in which halving-doubling sums the ranks' vectors.

With n = 2^k + r rows, the first 2 r are added in pairs, and the 2^k results in a binary tree.
"""

from functools import cache
from typing import Any

import numpy as np

from mpiddl.arrays import Array

BLOCK_BYTES = 256 << 10  # per row, summed at a time, so that partial sums stay in the cache
MAX_BLAS_ENTRIES = 1 << 18  # entries per BLAS call; larger calls may start threads


def divide(x: Array, divisor: int) -> None:
    """Divide `x` in place."""
    if not isinstance(x, np.ndarray):
        x /= divisor
    elif divisor > 1:
        operation, operand = _division(divisor, x.dtype)
        operation(x, operand, x)


@cache
def _division(divisor: int, dtype: Any) -> tuple[Any, Array]:
    if divisor.bit_count() == 1 and dtype.kind == "f":  # faster, with the same bits
        return np.multiply, np.array(1 / divisor, dtype)
    return np.divide, np.array(divisor, dtype)


def sum_in_one_pass(table: Array, out: Array, divisor: int) -> None:
    """Like `RowSum`, but as a matrix-vector product, in the order that BLAS chooses.

    From four rows on it is 1.5 times as fast on tables that exceed the cache.
    """
    exact = divisor.bit_count() == 1
    weights = np.full(len(table), 1 / divisor if exact else 1, out.dtype)
    step = max(MAX_BLAS_ENTRIES // len(table), 1)
    for start in range(0, out.size, step):
        block = np.matmul(weights, table[:, start : start + step], out[start : start + step])
        if not exact:
            divide(block, divisor)


class RowSum:
    """The additions and scratch buffers for tables of `rows` rows."""

    def __init__(self, rows: int) -> None:
        self._rows = rows
        levels = rows.bit_length() - 1
        self._extra = rows - (1 << levels)
        self._scratch = np.empty((levels + 1, BLOCK_BYTES), np.uint8)
        self._additions: list[tuple[int, int, int]] = []  # indices into rows + scratch buffers
        self._plan(0, 1 << levels, rows)

    def _plan(self, first: int, count: int, target: int) -> int:
        """Plan the sum of `count` leaves from `first`; return the index of its result."""
        if count > 1:
            left = self._plan(first, count // 2, target)
            right = self._plan(first + count // 2, count // 2, target + 1)
        elif first < self._extra:
            left = 2 * first
            right = 2 * first + 1
        else:
            return first + self._extra
        self._additions.append((left, right, target))
        return target

    def __call__(self, table: Array | list[Array], out: Array, divisor: int = 1) -> None:
        """Write the sum of `table` (n, b) over `divisor` to `out` (b,), which may be a row."""
        if self._rows == 1:
            out[...] = table[0]
            divide(out, divisor)
            return

        scratch = self._scratch.view(out.dtype)
        step = BLOCK_BYTES // out.itemsize
        add = np.add
        rows = list(table)
        *inner, last = self._additions

        for start in range(0, out.size, step):
            part = slice(start, start + step)
            block = out[part]
            operands = [row[part] for row in rows]
            operands.extend(scratch[:, : block.size])

            for left, right, target in inner:
                add(operands[left], operands[right], operands[target])
            add(operands[last[0]], operands[last[1]], block)
            divide(block, divisor)

    def levels(self, table: Array, bit_reversed: bool = False) -> tuple[list[Any], Array, Array]:
        """Plan the sum of `table` (n > 1, b), of at most `BLOCK_BYTES`, with one call per level.

        Returns the (left, right, target) of each addition, and the two rows that remain to add.
        If 2^k rows are in `bit_reversed` order, each level adds contiguous halves, which is faster.
        """
        additions = []
        extra = self._extra
        entries = table.shape[1]
        scratch = iter(self._scratch.view(table.dtype))

        def target(rows: int) -> Array:
            return next(scratch)[: rows * entries].reshape(rows, entries)

        if extra:
            leaves = target(self._rows - extra)
            additions.append((table[: 2 * extra : 2], table[1 : 2 * extra : 2], leaves[:extra]))
            zero = np.array(-0.0).astype(table.dtype)  # adding it copies exactly
            additions.append((table[2 * extra :], zero, leaves[extra:]))
            table = leaves
        while len(table) > 2:
            sums = target(len(table) // 2)
            left, right = np.split(table, 2) if bit_reversed else (table[::2], table[1::2])
            additions.append((left, right, sums))
            table = sums
        return additions, table[0], table[1]
