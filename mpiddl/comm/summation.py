"""Sum the rows of a table in the order in which halving-doubling sums the ranks' vectors.

With n = 2^k + r rows, the first 2 r are added in pairs, and the 2^k results in a binary tree.
"""

from __future__ import annotations

import numpy as np

from mpiddl.arrays import Array

__all__ = ["RowSum"]

BLOCK = 128 << 10  # bytes per row summed at a time, so that partial sums stay in the cache
NARROW = 8 << 10  # up to this many bytes per row, NumPy calls cost more than the additions


class RowSum:
    """The additions and scratch buffers for tables of `rows` rows."""

    def __init__(self, rows: int) -> None:
        self._rows, levels = rows, rows.bit_length() - 1
        self._extra = rows - (1 << levels)
        self._scratch = np.empty((levels + 1, BLOCK), np.uint8)
        self._additions: list[tuple[int, int, int]] = []  # indices into rows + scratch buffers
        self._plan(0, 1 << levels, rows)

    def _plan(self, first: int, count: int, target: int) -> int:
        """Plan the sum of `count` leaves from `first`; return the index of its result."""
        if count > 1:
            left = self._plan(first, count // 2, target)
            right = self._plan(first + count // 2, count // 2, target + 1)
        elif first < self._extra:
            left, right = 2 * first, 2 * first + 1
        else:
            return first + self._extra
        self._additions.append((left, right, target))
        return target

    def __call__(self, table: Array | list[Array], out: Array, divisor: int = 1) -> None:
        """Write the sum of `table` (n, b) over `divisor` to `out` (b,), which may be a row."""
        if self._rows == 1:
            np.divide(table[0], divisor, out=out)
        elif out.nbytes <= NARROW and not isinstance(table, list):
            self._by_level(table, out, divisor)
        else:
            self._by_block(table, out, divisor)

    def _by_level(self, table: Array, out: Array, divisor: int) -> None:
        if paired := 2 * self._extra:
            table = np.concatenate((table[:paired:2] + table[1:paired:2], table[paired:]))
        while len(table) > 2:
            table = table[::2] + table[1::2]
        np.add(table[0], table[1], out)
        if divisor != 1:
            out /= divisor

    def _by_block(self, table: Array, out: Array, divisor: int) -> None:
        scratch, step, add = self._scratch.view(out.dtype), BLOCK // out.itemsize, np.add
        rows, (*inner, last) = list(table), self._additions
        for start in range(0, out.size, step):
            part = slice(start, start + step)
            block = out[part]
            operands = [row[part] for row in rows]
            operands.extend(scratch[:, : block.size])
            for left, right, target in inner:
                add(operands[left], operands[right], operands[target])
            add(operands[last[0]], operands[last[1]], block)
            if divisor != 1:
                block /= divisor
