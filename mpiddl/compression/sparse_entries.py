"""The entries of a sparse message: k sorted indices and their values.

A compressor of values may have no zero, as `sign` has none, so a zero must not be sent through it.
A message of fixed size with fewer than k other entries therefore repeats its last index. Arrays
keep their k slots, and a device need not report a count to the host.
"""

from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array, namespace


class SparseEntries(NamedTuple):
    """Sorted `indices` (k,) and their `values` (k,). The last entry may repeat, and counts once."""

    indices: Array
    values: Array

    def may_repeat(self) -> bool:
        """Return whether the last index repeats; on a device, which is not asked, it may."""
        indices = self.indices
        return indices.size > 1 and (namespace(indices) is not np or indices[-1] == indices[-2])

    def without_zeros(self, keep_mean_magnitude: bool) -> SparseEntries:
        """Return the nonzero entries, or else the first; the other slots are padding.

        Padding has the last index. Its value is zero, or the mean magnitude of the entries.
        """
        xp = namespace(self.values)
        if not self.values.size or (xp is np and self.values.all()):
            return self

        counts = xp.cumsum(self.values != 0, dtype="int64")
        count = counts[-1:]
        slots = xp.arange(counts.size)
        kept = xp.searchsorted(counts, xp.minimum(slots, count - 1), side="right")

        padding = xp.zeros(1, self.values.dtype)
        if keep_mean_magnitude:
            padding[...] = xp.abs(self.values).sum() / xp.maximum(count, 1)
        return SparseEntries(
            self.indices[kept], xp.where(slots < count, self.values[kept], padding)
        )

    def without_padding(self) -> SparseEntries:
        """Return the entries with the last one repeated in place of the padding."""
        if not self.may_repeat():
            return self
        xp = namespace(self.values)
        last_index = self.indices[-1:]
        last_value = self.values[xp.searchsorted(self.indices, last_index)]
        return SparseEntries(
            self.indices, xp.where(self.indices < last_index, self.values, last_value)
        )

    def distinct_values(self) -> Array:
        """Return the values (k,), with zeros for repetitions."""
        if not self.may_repeat():
            return self.values
        values = self.values.copy()
        values[1:] *= self.indices[1:] != self.indices[:-1]
        return values

    def add_to(self, v: Array) -> None:
        """Add the entries to `v` (b,)."""
        if self.may_repeat() or namespace(v) is not np:
            v[self.indices] += self.values  # reads all before it writes, so repetitions count once
        else:
            np.add.at(v, self.indices, self.values)  # one pass instead of two

    def at(self, positions: Array) -> Array:
        """Return the dense vector's values at `positions` (m,)."""
        xp = namespace(positions)
        if not self.indices.size:
            return xp.zeros(positions.size, self.values.dtype)
        slots = xp.minimum(xp.searchsorted(self.indices, positions), self.indices.size - 1)
        return self.values[slots] * (self.indices[slots] == positions)
