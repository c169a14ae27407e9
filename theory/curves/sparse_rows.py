"""Fast products with a table in which most entries of each column have the same value.

That value is 0 in a sparse file, and another number once its columns are standardised. So the
table is kept as A = D + 1 c', with a sparse matrix D and one row c of the common values.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from theory.curves.algorithm import Array

if TYPE_CHECKING:
    from scipy.sparse import csr_array

MAX_DENSITY = 0.2  # of D; above it, dense products are about as fast
SAMPLED_ROWS = 1000  # at least so many are read for the common values


@dataclass(frozen=True)
class SparseRows:
    """The table `differences` (m, p) + `common` (p,), which can be indexed by rows."""

    differences: csr_array
    common: Array

    @property
    def shape(self) -> tuple[int, ...]:
        """(m, p)."""
        return tuple(self.differences.shape)

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, rows: Array | slice) -> SparseRows:
        return SparseRows(self.differences[rows], self.common)

    def __matmul__(self, x: Array) -> Array:
        product = self.differences @ x
        product += self.common @ x
        return product

    def transposed_product(self, y: Array) -> Array:
        """Return A' y (p, k) for y (m, k)."""
        return self.differences.T @ y + np.outer(self.common, y.sum(axis=0))


def sparse_if_faster(table: Array) -> Array | SparseRows:
    """Return `table` (m, p) as sparse rows, or itself if too few of its entries are alike."""
    # A value that fills more than half of a column is its median.
    common = np.median(table[:: max(1, len(table) // SAMPLED_ROWS)], axis=0)
    differs = table != common
    if differs.mean() > MAX_DENSITY:
        return table

    from scipy.sparse import csr_array  # deferred: small data never need it

    rows, columns = np.nonzero(differs)
    values = table[rows, columns] - common[columns]
    return SparseRows(csr_array((values, (rows, columns)), shape=table.shape), common)
