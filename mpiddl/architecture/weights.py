"""Construction and validation of mixing matrices.

`adjacent[i, j]` is true if rank i receives from rank j != i. It has shape (n, n) and is symmetric
unless stated otherwise. A mixing matrix W must be:

- doubly stochastic, or the mean of the models drifts;
- connected, or some ranks never exchange information;
- normal (W W^T = W^T W), so that the bounds for one gossip step describe repeated steps;
- aperiodic (|W - J|_2 < 1 with J = 11^T / n), or models oscillate instead of mixing.

Source  Xiao & Boyd, "Fast linear iterations for distributed averaging", Systems & Control Letters,
        2004;  Boyd, Diaconis, Parrilo & Xiao, "Fastest mixing Markov chain on graphs with
        symmetries", SIAM J. Optim., 2009.
"""

from collections.abc import Callable, Sequence
from functools import reduce
from hashlib import sha256
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError

type Matrix = np.ndarray[Any, np.dtype[np.float64]]


def adjacency(w: Matrix) -> Any:
    """Return the undirected adjacency matrix of W (n, n), as bool (n, n)."""
    return ((w != 0) | (w.T != 0)) & ~np.eye(len(w), dtype=bool)


def equal_weights(n: int, *neighbours: Any) -> Matrix:
    """Return W (n, n) with equal weights for a rank itself and each of its neighbours.

    Each of `neighbours` is an int array (n,) with one in-neighbour per rank. Neighbours that
    coincide with each other or with the rank count once.
    """
    w = np.eye(n)
    for sources in neighbours:
        w[np.arange(n), sources] = 1
    weights: Matrix = w / w.sum(axis=1, keepdims=True)
    return weights


def metropolis(adjacent: Any) -> Matrix:
    """Return Metropolis-Hastings weights: 1 / (1 + the larger degree) on each edge.

    They are doubly stochastic on any undirected graph and need only local information.
    """
    degree = adjacent.sum(axis=1)
    w: Matrix = np.where(adjacent, 1 / (1 + np.maximum.outer(degree, degree)), 0.0)
    np.fill_diagonal(w, 1 - w.sum(axis=1))
    return w


def fastest_mixing(adjacent: Any, lambda_2: float, lambda_n: float) -> Matrix:
    """Return I - alpha Laplacian, the fastest-mixing weights on an edge-transitive graph.

    With the extreme nonzero Laplacian eigenvalues, alpha = 2 / (lambda_2 + lambda_n) minimizes
    |W - J|_2. It is capped so that self-weights stay nonnegative.
    """
    degree = adjacent.sum(axis=1)
    alpha = min(2 / (lambda_2 + lambda_n), 1 / degree.max())
    w: Matrix = np.where(adjacent, alpha, 0.0)
    np.fill_diagonal(w, 1 - alpha * degree)
    return w


def column_stochastic(adjacent: Any) -> Matrix:
    """Return the column-stochastic matrix P (n, n) of a directed graph, with equal weights.

    The nonzero entries of column j are 1 / (1 + out-degree of j). Rows need not sum to 1 unless the
    graph is regular.
    """
    weights = adjacent + np.eye(len(adjacent))
    p: Matrix = weights / weights.sum(axis=0)
    return p


def contraction(w: Matrix) -> float:
    """Return lam = |W - J|_2, the contraction factor of the consensus error per gossip step."""
    return float(np.linalg.norm(w - 1 / len(w), 2))


def count_edges(w: Matrix) -> int:
    """Return the total messages per gossip step: the nonzero off-diagonal entries of W."""
    return int(np.count_nonzero(w) - np.count_nonzero(np.diagonal(w)))


TOLERANCE = 1e-12
MIN_WEIGHT = 1e-4  # with lighter edges or loops, the spectral gap may be below TOLERANCE


def check_mixing(matrices: Sequence[Matrix], name: str) -> None:
    """Raise ConfigurationError unless the cycle `matrices` (n, n) meets the module's conditions."""
    where = f"topology {name} on {len(matrices[0])} ranks"
    for w in matrices:
        _require_doubly_stochastic(w, where)
        if not np.array_equal(w, w.T) and np.abs(w @ w.T - w.T @ w).max() > TOLERANCE:
            raise ConfigurationError(
                f"{where} has weights that are neither symmetric nor normal (W W^T is not W^T W): "
                "the one-step bound may not describe repeated mixing; use (W + W^T) / 2, or "
                "push_sum, which also takes a list of edges i > j"
            )

    pieces = components(sum(matrices[1:], matrices[0]))
    if len(pieces) > 1:
        listed = ", ".join(_format_ranks(piece) for piece in pieces[:4])
        raise ConfigurationError(
            f"{where} is disconnected: no edge joins {listed}{', ...' if len(pieces) > 4 else ''}; "
            "add an edge between them"
        )

    # A connected graph with a loop at every rank is aperiodic, which saves n^3 operations.
    has_loops = all(w.diagonal().all() and w[w > 0].min() > MIN_WEIGHT for w in matrices)
    if not has_loops and contraction(reduce(np.matmul, matrices)) > 1 - TOLERANCE:
        raise ConfigurationError(
            f"{where} is periodic: an eigenvalue of W other than the first has modulus 1, so "
            "models are swapped, not mixed; put weight on the diagonal, as in (I + W) / 2"
        )


def require_nonnegative(w: Matrix, where: str) -> None:
    """Raise ConfigurationError if `w`, described by `where`, has a negative or NaN weight."""
    if not (w >= 0).all():
        i, j = np.argwhere(~(w >= 0))[0]
        raise ConfigurationError(
            f"{where} has the weight {w[i, j]:.6g} in row {i}, column {j}: weights must be at "
            "least 0"
        )


def _require_doubly_stochastic(w: Matrix, where: str) -> None:
    require_nonnegative(w, where)
    for axis, sums in (("row", w.sum(axis=1)), ("column", w.sum(axis=0))):
        wrong = np.flatnonzero(np.abs(sums - 1) > TOLERANCE)
        if wrong.size:
            raise ConfigurationError(
                f"{where} is not doubly stochastic: {axis} {wrong[0]} sums to "
                f"{sums[wrong[0]]:.13g}, so the mean of the models would drift; use Metropolis "
                "weights (an edge list or weights=metropolis), or push_sum if the columns sum to "
                "1 or the edges are listed as i > j"
            )


def components(w: Array) -> list[list[int]]:
    """Return the connected components of a mixing or adjacency matrix (n, n) as rank lists."""
    unvisited = set(range(len(w)))
    pieces = []
    while unvisited:
        piece = set()
        frontier = {min(unvisited)}
        while frontier:
            piece |= frontier
            ranks = sorted(frontier)
            touched = (w[ranks] != 0).any(axis=0) | (w[:, ranks] != 0).any(axis=1)
            frontier = set(np.flatnonzero(touched).tolist()) - piece

        pieces.append(sorted(piece))
        unvisited -= piece
    return pieces


def digest(matrices: Callable[[int], Sequence[Matrix]], size: int) -> str:
    """Return a hash of the matrices, or the error message if they cannot be built.

    Ranks compare it before a run, since random graphs can depend on the version of NumPy.
    """
    try:
        weights = b"".join(w.tobytes() for w in matrices(size))
        return f"weights {sha256(weights).hexdigest()[:16]}"
    except ConfigurationError as error:
        return str(error)


def _format_ranks(piece: list[int]) -> str:
    return "{" + ", ".join(map(str, piece[:6])) + (", ..." if len(piece) > 6 else "") + "}"
