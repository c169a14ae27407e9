"""Mixing matrices W and their rates lam = |W - J|_2, where J = 1 1^T / n.

Row i of W holds the averaging weights of worker i. Every graph used in a bound has a closed form
for lam; the other matrices are negative controls. A topology string is a graph name followed by
comma-separated options: `weights=fastest` selects the best uniform edge weight, and `gamma=0.5`
replaces W with (1 - gamma) I + gamma W. For gamma = 1/2 this is the lazy matrix used by D2, which
has no negative eigenvalues.

Undirected graphs. The Laplacian Lap = D - A has eigenvalues 0 = l_0 < l_1 <= .. <= l_top. A uniform
edge weight w gives W = I - w Lap and lam = max(|1 - w l_1|, |1 - w l_top|). Equal and Metropolis
weights use w = 1/(1 + maximum degree). The optimum is w = 2/(l_1 + l_top), capped at 1/(maximum
degree) to keep self-weights nonnegative. On edge-transitive graphs no symmetric weights mix faster.
The torus, hypercube and two-level graph are Cartesian products, so each Laplacian eigenvalue is a
sum of one eigenvalue per factor, including 0.

Directed circulant graphs. Here lam follows from the Fourier modes:

exponential             with m = log2 n rounded up, z^n = 1, z != 1: the largest of
                        |1 + z + z^2 + z^4 + .. + z^(2^(m-1))| / (1 + m)
one_peer_exponential    with M = 2^m, a period of m rounds gives (1 + z)/2 (1 + z^2)/2 .. =
                        (1 - z^M) / (M (1 - z)). The first mode has the largest modulus,
                        sin(pi (M - n)/n) / (M sin(pi/n)). It is 0, so W = J, if and only if n = M

To see this, write the modulus of mode k <= n/2 as |sin(q k a) / sin(k a)| / M, with a = pi/n and
q = min(M - n, 2 n - M). The ratio of sines is at least 2 q/pi at k = 1, decreases until k = n/q,
and is at most 1/sin(pi/q) <= q/2 afterwards.

Randomized pairwise gossip mixes at the rate nu = |E W'W - J|_2. For a uniformly sampled edge (j,
k), W = I - (e_j - e_k)(e_j - e_k)'/2 is a projection. Hence E W'W = E W = I - Lap/(2 edges) and
nu = 1 - l_1/(2 edges).

Source  Xiao & Boyd, "Fast linear iterations for distributed averaging", Systems & Control Letters,
        2004; Boyd, Diaconis, Parrilo & Xiao, "Fastest mixing Markov chain on graphs with
        symmetries", SIAM J. Optim., 2009.
"""

from collections.abc import Callable
from functools import reduce
from math import pi, sin
from typing import Any, NamedTuple

import numpy as np
import sympy as sp
from numpy.typing import NDArray

from theory.common import choices
from theory.common.arrays import Floats
from theory.symbols import n as _n

TIME_VARYING = ("one_peer_exponential",)


class Extremes(NamedTuple):
    """The extreme nonzero Laplacian eigenvalues l_1 and l_top, and the maximum degree; n >= 2."""

    smallest: sp.Expr
    largest: sp.Expr
    degree: sp.Expr

    @property
    def eigenvalues(self) -> tuple[sp.Expr, sp.Expr]:
        """The second largest and the smallest eigenvalue of W, for w = 1/(1 + maximum degree)."""
        return 1 - self.smallest / (1 + self.degree), 1 - self.largest / (1 + self.degree)


def torus_sides(n: int) -> tuple[int, int]:
    """Return the sides (a, b) of the most square torus of n workers, a <= b."""
    a = max(side for side in range(1, n + 1) if n % side == 0 and side * side <= n)
    return a, n // a


def _product_spectrum(*factors: tuple[str, int]) -> Extremes:
    """Return the extremes of a Cartesian product of (graph, size) factors, except of size 1."""
    found = [extremes(graph, n) for graph, n in factors if n > 1]
    smallest, largest, degree = zip(*found, strict=True)
    return Extremes(sp.Min(*smallest), sp.Add(*largest), sp.Add(*degree))


def _torus_spectrum(n: int) -> Extremes:
    return _product_spectrum(*(("ring", side) for side in torus_sides(n)))


def _cube_spectrum(n: int) -> Extremes:
    if n & (n - 1):
        raise ValueError(f"a hypercube needs 2^m workers, got {n}")
    return _product_spectrum(*[("complete", 2)] * (n.bit_length() - 1))


def _two_level_spectrum(n: int, group: int) -> Extremes:
    """Return the extremes of cliques of `group` workers, joined by one ring per local index."""
    group = min(group, n)
    if group < 1 or n % group:
        raise ValueError(f"no closed form: {n} workers cannot be split into nodes of {group}")
    return _product_spectrum(("complete", group), ("ring", n // group))


def _ring_eigenvalue(side: sp.Expr, frequency: sp.Expr | int) -> sp.Expr:
    """Return the Laplacian eigenvalue of a ring of `side` workers."""
    return 2 - 2 * sp.cos(2 * sp.pi * frequency / side)


EXTREMES: dict[str, Extremes | Callable[..., Extremes]] = {
    "complete": Extremes(_n, _n, _n - 1),
    "ring": Extremes(
        _ring_eigenvalue(_n, 1), _ring_eigenvalue(_n, sp.floor(_n / 2)), sp.Integer(2)
    ),
    "path": Extremes(_ring_eigenvalue(2 * _n, 1), _ring_eigenvalue(2 * _n, _n - 1), sp.Integer(2)),
    "star": Extremes(sp.Integer(1), _n, _n - 1),
    "hypercube": _cube_spectrum,
    "torus": _torus_spectrum,
    "two_level": _two_level_spectrum,
}
"""`Extremes` by graph name, for n > 2. Product graphs are functions of n and any group size."""


def extremes(graph: str, n: int) -> Extremes:
    """Return the extreme Laplacian eigenvalues and maximum degree for n > 1 workers.

    Raises ValueError if `graph`, such as ring or two_level:4, has no closed form for n workers.
    """
    name, *arguments = graph.split(":")
    found = EXTREMES.get(name)
    if found is None or isinstance(found, Extremes) and arguments:
        raise ValueError(f"no closed form of the spectrum of {graph!r}")
    if n == 2:  # every graph is a single edge
        return Extremes(*map(sp.Integer, (2, 2, 1)))
    if isinstance(found, Extremes):
        return Extremes(*(eigenvalue.subs(_n, n) for eigenvalue in found))
    return found(n, *map(int, arguments))


def fastest_weight(graph: str, n: int) -> sp.Expr:
    """Return the best uniform edge weight for n > 1 workers. Raises ValueError like `extremes`."""
    found = extremes(graph, n)
    return sp.Min(2 / (found.smallest + found.largest), 1 / found.degree)


def _exponential_eigenvalues(n: int) -> Any:
    """Return the exponential graph's eigenvalues for the Fourier modes 1, ..., n - 1."""
    offsets = 2 ** np.arange((n - 1).bit_length())
    angles = 2 * np.pi / n * np.outer(np.arange(1, n), offsets)
    return (1 + np.exp(1j * angles).sum(axis=1)) / (1 + len(offsets))


def _parse_topology(topology: str, n: int) -> tuple[str, sp.Expr]:
    """Parse a topology into its graph and the s in (1 - s) I + s W, for default weights W."""
    graph, *options = topology.split(",")
    damping = sp.Integer(1)
    for option in options:
        name, _, value = option.partition("=")
        if name == "gamma" and graph != "one_peer_exponential":  # gamma damps a round, not a period
            damping *= sp.Rational(value)
        elif option == "weights=fastest":
            size = max(n, 2)  # n = 1 has no edges but is valid
            damping *= fastest_weight(graph, size) * (1 + extremes(graph, size).degree)
        else:
            raise ValueError(f"no closed form of lam for {topology!r}")
    return graph, damping


def lam(topology: str, n: int) -> float:
    """Return |W - J|_2 of a graph of n workers by its closed form; ValueError if it has none."""
    if topology == "one_peer_exponential":  # over one period
        power_of_two = 1 << (n - 1).bit_length()
        return sin(pi * (power_of_two - n) / n) / (power_of_two * sin(pi / n)) if n > 1 else 0.0

    # Damping moves an eigenvalue e of W to 1 + damping (e - 1).
    graph, damping = _parse_topology(topology, n)
    if graph == "exponential":
        found = np.abs(1 + float(damping) * (_exponential_eigenvalues(n) - 1))
        return float(found.max(initial=0.0))
    eigenvalues = extremes(graph, max(n, 2)).eigenvalues
    if n <= 1:
        return 0.0
    return max(abs(float(1 + damping * (eigenvalue - 1))) for eigenvalue in eigenvalues)


def smallest_eigenvalue(topology: str, n: int) -> float:
    """Return the smallest eigenvalue of a symmetric W. Raises ValueError like `lam`."""
    graph, damping = _parse_topology(topology, n)
    return float(1 + damping * (extremes(graph, n).eigenvalues[1] - 1)) if n > 1 else 1.0


def mixing_matrix(topology: str, n: int) -> Floats:
    """Return the mixing matrix W (n, n).

    `topology` is a graph name with the options of the module docstring. Equal weights: complete,
    ring, torus (as square as possible), hypercube (n a power of two), two_level:G (cliques of G,
    with two external neighbours per worker), exponential (directed, from offsets 1, 2, 4, ...).
    Metropolis weights: path (1/3 per edge), star (1/n). Others: one_peer_exponential (product over
    a period), and the negative controls in `theory.common.choices`.
    Raises ValueError if the topology is unknown, or n workers cannot form it.
    """
    graph, damping = _parse_topology(topology, n)
    name, *arguments = graph.split(":")
    if name not in _MATRICES:
        raise ValueError(f"unknown topology {topology!r}")
    eye = np.eye(n)
    w = _MATRICES[name](n, *map(int, arguments))
    return w if damping == 1 else eye + float(damping) * (w - eye)


def _equal_weights(adjacency: Any) -> Floats:
    """Return equal weights on each worker and its in-neighbours, given the adjacency (n, n)."""
    w = np.minimum(np.eye(len(adjacency)) + (np.asarray(adjacency) != 0), 1)
    weights: Floats = w / w.sum(axis=1)[:, None]
    return weights


def _ring_adjacency(n: int) -> Floats:
    return np.roll(np.eye(n), 1, axis=1) + np.roll(np.eye(n), -1, axis=1)


def _laplacian(edges: list[tuple[int, int]], n: int) -> Floats:
    incidence = np.zeros((n, max(1, len(edges))))
    for column, (i, j) in enumerate(edges):
        incidence[i, column] = 1
        incidence[j, column] = -1
    return incidence @ incidence.T


def _product(first: Floats, second: Floats) -> Floats:
    """Return equal weights on the Cartesian product; the index of `second` varies fastest."""
    return _equal_weights(np.kron(first, np.eye(len(second))) + np.kron(np.eye(len(first)), second))


def _torus(n: int) -> Floats:
    a, b = torus_sides(n)
    return _product(_ring_adjacency(a), _ring_adjacency(b))


def _two_level(n: int, group: int) -> Floats:
    group = min(group, n)
    if group < 1 or n % group:
        raise ValueError(f"{n} workers cannot be split into nodes of {group}")
    return _product(_ring_adjacency(n // group), np.ones((group, group)))


def _cube(n: int) -> Floats:
    if n & (n - 1):
        raise ValueError(f"a hypercube needs 2^m workers, got {n}")
    differ = np.bitwise_xor.outer(np.arange(n), np.arange(n))
    return _equal_weights((differ & (differ - 1)) == 0)  # ranks that differ in at most one bit


def _exponential_matrix(n: int) -> Floats:
    distances = np.subtract.outer(np.arange(n), np.arange(n)) % n
    return _equal_weights(np.isin(distances, 2 ** np.arange((n - 1).bit_length())))


def one_peer(n: int) -> tuple[Floats, ...]:
    """Return one period of matrices (n, n): in round j, worker i averages with i - 2^j."""
    eye = np.eye(n)
    period = range(max(1, (n - 1).bit_length()))
    return tuple((eye + np.roll(eye, -(2**j), axis=1)) / 2 for j in period)


def _row_stochastic_ring(n: int) -> Floats:
    w = _equal_weights(_ring_adjacency(n))
    w[0, 0] += 1
    w[0] /= w[0].sum()
    return w


_MATRICES: dict[str, Callable[..., Floats]] = {
    "complete": lambda n: np.full((n, n), 1 / n),
    "ring": lambda n: _equal_weights(_ring_adjacency(n)),
    "path": lambda n: np.eye(n) - _laplacian([(i, i + 1) for i in range(n - 1)], n) / min(n, 3),
    "star": lambda n: np.eye(n) - _laplacian([(0, i) for i in range(1, n)], n) / n,
    "torus": _torus,
    "hypercube": _cube,
    "two_level": _two_level,
    "exponential": _exponential_matrix,
    "one_peer_exponential": lambda n: reduce(np.matmul, one_peer(n)),
    choices.DISCONNECTED: np.eye,
    choices.ROW_STOCHASTIC_RING: _row_stochastic_ring,
}


def measured_lam(w: Floats) -> float:
    """Return |W - J|_2 of any matrix (n, n), by its singular values."""
    return float(np.linalg.norm(w - 1 / len(w), 2))


def distance_from_identity(w: Floats) -> float:
    """Return |I - W|_2, the `laplacian_norm` of compressed gossip."""
    return float(np.linalg.norm(np.eye(len(w)) - w, 2))


NU_FORMULAS: dict[str, sp.Expr] = {
    "complete": 1 - 1 / (_n - 1),
    "ring": sp.Piecewise((0, _n < 3), (1 - (1 - sp.cos(2 * sp.pi / _n)) / _n, True)),
    "path": 1 - (1 - sp.cos(sp.pi / _n)) / (_n - 1),
    "star": sp.Piecewise((0, _n < 3), (1 - 1 / (2 * (_n - 1)), True)),
    "hypercube": 1 - 2 / (_n * sp.log(_n, 2)),
}
"""nu as a function of n >= 2, by graph name."""


def edges(topology: str, n: int) -> NDArray[np.int64]:
    """Return the undirected edges, (edges, 2)."""
    return np.argwhere(np.triu(mixing_matrix(topology, n), 1) > 0)


def nu(topology: str, n: int) -> float:
    """Return the pairwise mixing rate nu from its closed form; 0 for one worker."""
    if topology not in NU_FORMULAS:
        raise ValueError(f"no closed form of nu for {topology!r}")
    return float(NU_FORMULAS[topology].subs(_n, n)) if n > 1 else 0.0


def measured_nu(pairs: NDArray[np.int64], n: int) -> float:
    """Compute |E W'W - J|_2 for an edge sampled uniformly from `pairs` (edges, 2)."""
    squares: Floats = np.zeros((n, n))
    for pair in pairs:
        w = np.eye(n)
        w[np.ix_(pair, pair)] = 0.5
        squares += w.T @ w
    return float(np.linalg.norm(squares / len(pairs) - 1 / n, 2))


def average_pairs(x: Floats, pairs: NDArray[np.int64]) -> None:
    """Average one pair of workers per seed in place; `pairs` is (S, 2) and `x` is (S, n, d)."""
    seeds = np.arange(len(x))
    first, second = pairs.T
    x[seeds, first] = x[seeds, second] = (x[seeds, first] + x[seeds, second]) / 2


def period_matrices(topology: str, n: int) -> tuple[Floats, ...]:
    """Return one period of mixing matrices W (n, n); a static graph has a single matrix.

    one_peer_exponential has m = ceil(log2 n) matrices (see `one_peer`). For n = 2^m, any m
    consecutive rounds average exactly; `theory.verify.identities` checks this.
    """
    return one_peer(n) if topology in TIME_VARYING else (mixing_matrix(topology, n),)


def mixing_constants(topology: str, n: int) -> dict[str, float]:
    """Return the graph constants: m = ceil(log2 n) and, for a static graph, lam."""
    m: dict[str, float] = {"m": (n - 1).bit_length()}
    return m if topology in TIME_VARYING else m | {"lam": lam(topology, n)}
