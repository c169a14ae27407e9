"""Coordinates for a value that has one number on each worker.

A basis spans a subspace that neither a mean, nor gossip, nor the curvatures lead out of. Symmetry
keeps it small, so that thousands of workers cost little more than four.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np
from scipy.sparse.csgraph import connected_components

from theory.curves.algorithm import Array

MODES_PER_BASIS = 16  # fewer cost more calls, and more cost more arithmetic
NO_COUPLING = 1e-9  # between two modes; above the error of computed eigenvectors


@dataclass(frozen=True, eq=False)
class Basis:
    """The orthonormal `vectors` (n, m). Workers with the same entry of `groups` (n,) are alike.

    One coordinate may stand for several equal ones. `copies` (m, m) says how often each entry of a
    second moment occurs, and is 0 where symmetry makes that entry vanish.
    """

    vectors: Array
    groups: Array
    copies: Array

    @property
    def size(self) -> int:
        """The number of coordinates."""
        return int(self.vectors.shape[1])

    @cached_property
    def ones(self) -> Array:
        """The coordinates (m,) of the value that is 1 on all workers."""
        return self.vectors.sum(axis=0)

    @cached_property
    def mean(self) -> Array:
        """The matrix (m, m) of the mean over the workers."""
        return np.outer(self.ones, self.ones) / len(self.vectors)

    def scaling(self, factors: Array) -> Array:
        """Return the matrix (m, m) that multiplies each worker's number by its factor (n,)."""
        return (self.vectors.T * factors) @ self.vectors

    def diagonal(self, form: Array) -> Array:
        """Return the weight (n,) of each worker's own square in a quadratic form (m, m)."""
        weights = np.vecdot(self.vectors @ (form * self.copies), self.vectors)
        return (np.bincount(self.groups, weights) / np.bincount(self.groups))[self.groups]


def orthogonalized(vectors: Array, basis: Array) -> Array:
    """Return a vector, or columns, without their parts in the orthonormal columns of `basis`."""
    for _ in range(2):  # the second pass removes the rounding errors of the first
        vectors = vectors - basis @ (basis.T @ vectors)
    return vectors


def group_basis(groups: Array) -> Basis:
    """Return the mean of each group, and one deviation from it.

    On a graph no two workers are alike, so each must be a group of its own.
    """
    sizes = np.bincount(groups)
    vectors = [(groups == group) / np.sqrt(size) for group, size in enumerate(sizes)]
    deviations = []
    for group in np.flatnonzero(sizes > 1):
        deviation = np.zeros(len(groups))
        deviation[np.flatnonzero(groups == group)[:2]] = np.sqrt(0.5), -np.sqrt(0.5)
        vectors.append(deviation)
        deviations.append(sizes[group] - 1)

    # A group of k workers has k - 1 deviations, which are alike and uncorrelated with the rest.
    copies = np.diag([1.0] * len(sizes) + deviations)
    copies[: len(sizes), : len(sizes)] = 1
    return Basis(np.transpose(vectors), groups, copies)


def mode_bases(graphs: Sequence[Array], modes_per_basis: int = MODES_PER_BASIS) -> list[Basis]:
    """Return the graphs' eigenvectors, in sets that gossip keeps apart; for equal curvatures."""
    n = len(graphs[0])
    mean = np.full((n, n), 1 / n)
    factors = np.random.default_rng(0).uniform(1, 2, len(graphs))  # so that no eigenvalues merge
    mixture = np.tensordot(factors, graphs, axes=1) + mean
    modes = np.linalg.eigh(mixture + mixture.T).eigenvectors

    # Modes that some matrix couples stay together. Small components share a basis.
    coupling = sum(abs(modes.T @ matrix @ modes) for matrix in (mean, *graphs))
    _, components = connected_components(coupling > NO_COUPLING, directed=False)
    sizes = np.bincount(components)
    sets = ((sizes.cumsum() - sizes) // modes_per_basis)[components]
    # Rules conserve sums over the workers. Rounding must not mix these into the slowest modes.
    sets[components == components[abs(modes.sum(axis=0)).argmax()]] = -1

    selections = [modes[:, sets == number] for number in np.unique(sets)]
    return [
        Basis(vectors, np.arange(n), np.ones((vectors.shape[1],) * 2)) for vectors in selections
    ]
