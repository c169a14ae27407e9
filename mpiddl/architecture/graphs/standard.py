"""Deterministic graphs: ring, path, star, torus, hypercube, exponential and others.

W is the mixing matrix of n ranks. One gossip step multiplies their distance from the mean by at
most lam = |W - J|_2, with J = 11^T / n. The package docstring has a table of all graphs.

Source  for the exponential graphs: Assran, Loizou, Ballas & Rabbat, "Stochastic gradient push for
        distributed deep learning", ICML 2019.  arXiv:1811.10792;  Ying et al., "Exponential graph
        is provably efficient for decentralized deep training", NeurIPS 2021.  arXiv:2110.13363
"""

from dataclasses import dataclass
from functools import reduce
from math import cos, isqrt, pi

import numpy as np

from mpiddl.architecture.topology import Matrix, equal_weights, metropolis, topologies
from mpiddl.errors import ConfigurationError
from mpiddl.registry import ComponentSpec
from mpiddl.system.validation import check_integer


@topologies.register("ring")
@dataclass(frozen=True)
class Ring(ComponentSpec):
    """Ring: rank i has neighbours i - 1 and i + 1.

    Weights are 1/3 (1/2 on two ranks); 1 - lam is about 4 pi^2 / (3 n^2).
    """

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        ranks = np.arange(n)
        return equal_weights(n, (ranks - 1) % n, (ranks + 1) % n)

    def spectrum(self, n: int) -> tuple[float, float]:
        """Return the extreme nonzero Laplacian eigenvalues for n > 2: 2 - 2 cos(2 pi k / n)."""
        return 2 - 2 * cos(2 * pi / n), 2 - 2 * cos(2 * pi * (n // 2) / n)


@topologies.register("complete")
@dataclass(frozen=True)
class Complete(ComponentSpec):
    """Complete graph with weights 1/n: one gossip step gives the exact average, lam = 0."""

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        return np.full((n, n), 1 / n)

    def spectrum(self, n: int) -> tuple[float, float]:
        """Return the extreme nonzero Laplacian eigenvalues for n > 2: n and n."""
        return n, n


@topologies.register("exponential")
@dataclass(frozen=True)
class Exponential(ComponentSpec):
    """Static exponential graph: rank i receives from i - 1, i - 2, i - 4, and so on.

    There are m = ceil(log2 n) in-neighbours with weights 1/(m + 1); lam = (m - 1) / (m + 1), or
    less for odd n. W is asymmetric but circulant, hence normal, which suffices for gossip.
    """

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        m = (n - 1).bit_length()
        return equal_weights(n, *((np.arange(n) - (1 << bit)) % n for bit in range(m)))


@topologies.register("hypercube")
@dataclass(frozen=True)
class Hypercube(ComponentSpec):
    """Hypercube: ranks that differ in one bit are neighbours.

    There are m = log2 n neighbours with weights 1/(m + 1); lam = (m - 1) / (m + 1).
    """

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n); `n` must be a power of two."""
        m = n.bit_length() - 1
        if n != 1 << m:
            raise ConfigurationError(
                f"a hypercube requires 2^m ranks, got {n}: use {1 << m} or {2 << m} ranks, or "
                "exponential, which supports any number"
            )
        ranks = np.arange(n)
        return equal_weights(n, *(ranks ^ (1 << bit) for bit in range(m)))

    def spectrum(self, n: int) -> tuple[float, float]:
        """Return the extreme nonzero Laplacian eigenvalues for n > 2: 2 and 2 m."""
        return 2, 2 * (n.bit_length() - 1)


@topologies.register("one_peer_exponential")
@dataclass(frozen=True)
class OnePeerExponential(ComponentSpec):
    """One-peer exponential graph: in round t, rank i receives from i - 2^(t mod m).

    Weights are 1/2, and each rank sends one message per round. A single round's graph may be
    disconnected (offset 2 for even n), but a cycle of m = ceil(log2 n) rounds gives the average:
    exactly for n = 2^m (lam = 0), approximately otherwise.
    """

    def matrices(self, n: int) -> tuple[Matrix, ...]:
        """Return the matrices W (n, n) of one cycle."""
        ranks = np.arange(n)
        m = (n - 1).bit_length()
        return tuple(equal_weights(n, (ranks - (1 << bit)) % n) for bit in range(max(1, m)))

    def matrix(self, n: int) -> Matrix:
        """Return the product (n, n) of the matrices of one cycle."""
        return reduce(np.matmul, self.matrices(n))  # circulant matrices commute


@topologies.register("path")
@dataclass(frozen=True)
class Path(ComponentSpec):
    """Path: rank i has neighbours i - 1 and i + 1 where they exist.

    For n >= 3, edges have Metropolis weight 1/3, the end ranks have self-weight 2/3, and
    lam = (1 + 2 cos(pi / n)) / 3.
    """

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        ranks = np.arange(n)
        return metropolis(np.abs(ranks[:, None] - ranks) == 1)


@topologies.register("star")
@dataclass(frozen=True)
class Star(ComponentSpec):
    """Star centred on rank 0, with Metropolis edge weights 1/n; lam = 1 - 1/n for n >= 3."""

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        adjacent = np.zeros((n, n), bool)
        adjacent[0, 1:] = adjacent[1:, 0] = True
        return metropolis(adjacent)

    def spectrum(self, n: int) -> tuple[float, float]:
        """Return the extreme nonzero Laplacian eigenvalues for n > 2: 1 and n."""
        return 1, n


@topologies.register("torus")
@dataclass(frozen=True)
class Torus(ComponentSpec):
    """Periodic a x b grid with weights 1/5; rank i b + j is at position (i, j).

    a is the largest divisor of n up to sqrt(n). A side of length 2 contributes one neighbour
    (weights 1/4) and a side of length 1 none, so a prime n gives the ring.
    """

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        a = next(side for side in range(isqrt(n), 0, -1) if n % side == 0)
        b = n // a
        i, j = np.divmod(np.arange(n), b)
        up = ((i - 1) % a) * b + j
        down = ((i + 1) % a) * b + j
        left = i * b + (j - 1) % b
        right = i * b + (j + 1) % b
        return equal_weights(n, up, down, left, right)


@topologies.register("two_level")
@dataclass(frozen=True)
class TwoLevel(ComponentSpec):
    """Complete graphs within nodes and rings between them, with Metropolis weights.

    A node is G = `group` consecutive ranks, as MPI places them on hosts. Each rank is linked to the
    G - 1 others in its node and to the same local rank in the previous and next node, so most
    weights are 1/(G + 2). If the last node is smaller, some rings are open. One node gives
    `complete`, and G = 1 gives `ring`.
    """

    group: int

    def __post_init__(self) -> None:
        what = "the number of ranks per node must be an integer"
        check_integer(self.group, 1, what, "two_level:4")

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n)."""
        group = min(self.group, n)
        node, local_rank = np.divmod(np.arange(n), group)
        adjacent = node[:, None] == node
        next_peer = (node + 1) % (node[-1] + 1) * group + local_rank
        (has_peer,) = np.nonzero(next_peer < n)
        adjacent[has_peer, next_peer[has_peer]] = adjacent[next_peer[has_peer], has_peer] = True
        np.fill_diagonal(adjacent, False)
        return metropolis(adjacent)
