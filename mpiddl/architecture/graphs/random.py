"""Random graphs: directed, Erdos-Renyi and regular.

Each graph is determined by the number n of ranks, its parameter and the seed. W is its mixing
matrix, and lam the second largest singular value of W.

`DirectedRandom` is a directed ring i -> i + 1, which ensures strong connectivity, plus every other
directed edge with probability P. Out-degrees differ, so no locally chosen weights are doubly
stochastic. The matrix is column-stochastic, for push-sum.

`ErdosRenyi` has each edge independently with probability P. Disconnected samples, the usual case
for P < ln n / n, are redrawn up to `MAX_DRAWS` times.

Source  Erdos & Renyi, "On random graphs I", Publ. Math. Debrecen, 1959;  Gilbert, "Random graphs",
        Ann. Math. Stat., 1959 (independent edges)

`RandomRegular` is a connected D-regular graph. Disconnected samples are redrawn, and for D > n/2
the complement is sampled.

Source  Steger & Wormald, "Generating random regular graphs quickly", Combin. Probab. Comput., 1999:
        free half-edges are paired if they form a new edge. Friedman, "A proof of Alon's second
        eigenvalue conjecture", STOC 2003: lam is nearly optimal for degree D,
        (1 + 2 sqrt(D - 1)) / (1 + D) for large n.
"""

from dataclasses import dataclass, field
from functools import lru_cache
from itertools import count
from math import log

import numpy as np

from mpiddl.architecture.topology import Matrix, metropolis, topologies
from mpiddl.architecture.weights import column_stochastic, components
from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.registry import ComponentSpec, is_number


@topologies.register("directed_random")
@dataclass(frozen=True)
class DirectedRandom(ComponentSpec):
    """A directed ring plus each other edge with probability `chance`; for `push_sum` only."""

    chance: float
    seed: int = field(default=0, kw_only=True)

    def __post_init__(self) -> None:
        in_range = is_number(self.chance) and 0 <= self.chance <= 1
        if not in_range or type(self.seed) is not int or self.seed < 0:
            raise ConfigurationError(
                "directed_random requires an edge probability in [0, 1] and an integer seed of at "
                f"least 0, got {self.chance!r} and {self.seed!r}: use directed_random:0.2;seed=1"
            )

    def matrix(self, n: int) -> Matrix:
        """Return the column-stochastic matrix (n, n)."""
        rng = random_stream(self.seed, Purpose.GRAPH, n)
        adjacent = rng.random((n, n)) < self.chance
        adjacent[(np.arange(n) + 1) % n, np.arange(n)] = True
        np.fill_diagonal(adjacent, False)
        return column_stochastic(adjacent)


MAX_DRAWS = 50


@topologies.register("erdos_renyi")
@dataclass(frozen=True)
class ErdosRenyi(ComponentSpec):
    """Erdos-Renyi graph with edge probability `chance` and Metropolis weights."""

    chance: float
    seed: int = field(default=0, kw_only=True)

    def __post_init__(self) -> None:
        in_range = is_number(self.chance) and 0 < self.chance <= 1
        if not in_range or type(self.seed) is not int or self.seed < 0:
            raise ConfigurationError(
                "erdos_renyi requires an edge probability in (0, 1] and an integer seed of at "
                f"least 0, got {self.chance!r} and {self.seed!r}: use erdos_renyi:0.3;seed=1"
            )

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n) of the first connected sample."""
        for attempt in range(MAX_DRAWS):
            rng = random_stream(self.seed, Purpose.GRAPH, n, attempt)
            upper = np.triu(rng.random((n, n)) < self.chance, 1)
            adjacent = upper | upper.T
            if len(components(adjacent)) == 1:
                return metropolis(adjacent)
        raise ConfigurationError(
            f"edge probability {self.chance} gave no connected graph on {n} ranks in {MAX_DRAWS} "
            f"samples: use one well above ln n / n = {log(n) / n:.2g}, or random_regular:4"
        )


@topologies.register("random_regular")
@dataclass(frozen=True)
class RandomRegular(ComponentSpec):
    """Random graph with `degree` neighbours per rank and weights 1/(degree + 1)."""

    degree: int
    seed: int = field(default=0, kw_only=True)

    def __post_init__(self) -> None:
        integers = type(self.degree) is int and type(self.seed) is int
        if not integers or self.degree < 1 or self.seed < 0:
            raise ConfigurationError(
                "random_regular requires an integer degree of at least 1 and an integer seed of at "
                f"least 0, got {self.degree!r} and {self.seed!r}: use random_regular:4;seed=1"
            )

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n); a single rank has no neighbours."""
        if n == 1:
            return np.eye(1)
        if not _regular_graph_exists(n, self.degree):
            allowed = [degree for degree in range(1, n) if _regular_graph_exists(n, degree)]
            nearest = sorted(sorted(allowed, key=lambda degree: abs(degree - self.degree))[:2])
            raise ConfigurationError(
                f"no connected graph of {n} ranks is regular of degree {self.degree} (this needs "
                f"degree < n, an even n * degree, and degree > 1 unless n = 2): use "
                f"{' or '.join(f'random_regular:{degree}' for degree in nearest)}"
            )
        return metropolis(_connected_regular(n, self.degree, self.seed))


@lru_cache(maxsize=16)  # called by every simulated rank
def _connected_regular(n: int, degree: int, seed: int) -> Array:
    sampled_degree = min(degree, n - 1 - degree)
    for attempt in count():
        rng = random_stream(seed, Purpose.GRAPH, n, degree, attempt)
        adjacent = _sample_regular(rng, n, sampled_degree)
        if adjacent is None:
            continue
        if sampled_degree < degree:
            adjacent = ~adjacent & ~np.eye(n, dtype=bool)
        if len(components(adjacent)) == 1:
            return adjacent
    raise AssertionError("count() has no end")


def _regular_graph_exists(n: int, degree: int) -> bool:
    return degree < n and n * degree % 2 == 0 and (degree > 1 or n == 2)


def _sample_regular(rng: np.random.Generator, n: int, degree: int) -> Array | None:
    """Sample a regular adjacency matrix, bool (n, n); None if half-edges remain unpairable."""
    adjacent = np.zeros((n, n), bool)
    half_edges = np.repeat(np.arange(n), degree)
    while half_edges.size:
        rng.shuffle(half_edges)
        unpaired: list[int] = []
        for i, j in half_edges.reshape(-1, 2).tolist():
            if i == j or adjacent[i, j]:
                unpaired += i, j
            else:
                adjacent[i, j] = adjacent[j, i] = True

        free = sorted(set(unpaired))
        forbidden = adjacent[np.ix_(free, free)] | np.eye(len(free), dtype=bool)
        if unpaired and forbidden.all():
            return None
        half_edges = np.array(unpaired, dtype=int)
    return adjacent
