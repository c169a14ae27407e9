"""The joint mean and covariance of all vectors that an algorithm holds.

A variable is a slice of consecutive vectors: the server's model, the n workers' models or
residuals, or a message in flight. The only operation assigns a sum of linear or `Affine` terms.
"""

from heapq import heappop, heappush
from typing import Any

import numpy as np

from theory.curves.algorithm import Array
from theory.curves.gaussian import Affine

Term = tuple[Any, slice]
"""A factor and a variable of j vectors. The factor is a number, a matrix (k, j) or an `Affine`."""

MAX_ENTRIES = 4e7  # of one array


class JointMoments:
    """Gaussian vectors of d entries. `assignments` counts the calls of `assign`."""

    def __init__(self, d: int) -> None:
        self.d, self.assignments = d, 0
        self._mean: Array = np.zeros((0, d))
        self._covariance = np.zeros((0, d, 0, d))
        self._used, self._free = 0, list[int]()

    def new(self, value: Array | float = 0.0, count: int = 1) -> slice:
        """Return a variable of `count` vectors that equal the constant `value`."""
        first = heappop(self._free) if count == 1 and self._free else self._used
        variable, self._used = slice(first, first + count), max(self._used, first + count)
        if self._used > len(self._mean):
            self._grow(self._used + self._used // 8 - len(self._mean))
        self._mean[variable] = value
        self._covariance[variable] = self._covariance[:, :, variable] = 0
        return variable

    def _grow(self, count: int) -> None:
        if (self._used * self.d) ** 2 > MAX_ENTRIES:
            raise MemoryError("the covariance is too large")
        self._mean = np.pad(self._mean, ((0, count), (0, 0)))
        self._covariance = np.pad(self._covariance, ((0, count), (0, 0)) * 2)

    def release(self, variable: slice) -> None:
        """Let `new` reuse the place of a single vector."""
        heappush(self._free, variable.start)

    def marginal(self, variable: slice) -> tuple[Array, Array]:
        """Return the means (k, d) and covariances (k, d, d) of a variable's vectors."""
        index = np.arange(variable.start, variable.stop)
        return self._mean[index], self._covariance[index, :, index]

    def assign(self, target: slice, *terms: Term, span: slice = slice(None)) -> None:
        """Set the entries `span` of `target` to the sum of `terms`; an `Affine` needs all."""
        used, covariance = self._used, self._covariance
        rows = _combination(terms, covariance.reshape(len(covariance), self.d, -1), span, used)
        k, size = rows.shape[:2]
        columns = rows.reshape(k * size, -1).T.reshape(used, self.d, k * size)
        block = _combination(terms, columns, span, None).reshape(k, size, k, size)
        for factor, _ in terms:
            if isinstance(factor, Affine):
                block[np.arange(k), :, np.arange(k)] += factor.noise
        self._assign_mean(target, terms, span)
        rows, columns = rows.reshape(k, size, used, self.d), columns.reshape(used, self.d, k, size)
        for others in (slice(target.start), slice(target.stop, used)):
            covariance[target, span, others] = rows[:, :, others]
            covariance[others, :, target, span] = columns[others]
        if size < self.d:
            covariance[target, span, target] = rows[:, :, target]
            covariance[target, :, target, span] = columns[target]
        covariance[target, span, target, span] = block

    def _assign_mean(self, target: slice, terms: tuple[Term, ...], span: slice) -> None:
        mean = self._mean[..., span]
        mean[target] = sum(
            factor.mean if isinstance(factor, Affine) else _times(factor, mean[source])
            for factor, source in terms
        )
        self.assignments += 1


def _combination(terms: tuple[Term, ...], a: Array, span: slice, used: int | None) -> Array:
    """Apply the linear part of `terms` to the first axis of a (vectors, d, columns)."""
    columns = slice(used and used * a.shape[1])
    (factor, source), *others = terms
    total = _times(factor, a[source, span, columns])
    for factor, source in others:
        part = a[source, span, columns]
        total += part if isinstance(factor, int | float) and factor == 1 else _times(factor, part)
    return total


def _times(factor: Any, a: Array) -> Array:
    if isinstance(factor, Affine):
        return factor.jacobian @ a
    if isinstance(factor, np.ndarray):
        return (factor @ a.reshape(len(a), -1)).reshape(len(factor), *a.shape[1:])
    return factor * a
