"""Graph constants of CHOCO-SGD, DCD-PSGD, D2, gradient tracking and push-sum."""

from math import sqrt

import numpy as np

from theory.common import choices
from theory.common.choices import CONSENSUS_STEP, LAPLACIAN_NORM
from theory.communication.mixing import (
    TIME_VARYING,
    distance_from_identity,
    lam,
    mixing_matrix,
    period_matrices,
    smallest_eigenvalue,
)
from theory.testbed import Floats

WEIGHT_ROUNDS = 200  # enough rounds for the push-sum weights to converge


def graph_and_consensus_step(topology: str) -> tuple[str, float]:
    """Parse a string such as "ring,gamma=0.1" into graph and consensus step size (default 1)."""
    graph, _, consensus_step = topology.partition(",gamma=")
    return graph, float(consensus_step or 1)


def compressed_gossip_constants(topology: str, n: int) -> dict[str, float]:
    """Return lam and |I - W|_2 of the undamped graph, and the consensus step size."""
    graph, consensus_step = graph_and_consensus_step(topology)
    laplacian_norm = distance_from_identity(mixing_matrix(graph, n))
    return {"lam": lam(graph, n), LAPLACIAN_NORM: laplacian_norm, CONSENSUS_STEP: consensus_step}


def best_consensus_step(lam: float, laplacian_norm: float, delta: float) -> float:
    """Return the consensus step size, at most 1, that minimizes CHOCO's contraction factor r.

    r is the larger eigenvalue of a symmetric matrix that is linear in the step. So it is convex: a
    linear term plus the square root of a quadratic.
    """
    error = sqrt(1 - delta)
    gap = 1 - lam
    coupling = laplacian_norm * error
    root = sqrt(laplacian_norm / (gap + laplacian_norm))
    numerator = (1 - error) * ((gap + coupling) + (gap - coupling) * root)
    denominator = (gap + coupling) ** 2 + 4 * laplacian_norm * coupling
    return min(1.0, numerator / denominator) if error else 1.0


def negative_eigenvalue(topology: str, n: int) -> float:
    """Return max(0, -smallest eigenvalue of W)."""
    return max(0.0, -smallest_eigenvalue(topology, n))


def push_sum_matrix(topology: str, n: int) -> Floats:
    """Return the push-sum matrix P (n, n); P[i, j] is the fraction that j sends to i."""
    if topology == choices.PUSH_SUM_RING_TRANSPOSED:
        return push_sum_matrix(choices.PUSH_SUM_RING, n).T.copy()
    adjacency = np.eye(n)
    adjacency[:, 0] = 1
    if topology == choices.PUSH_SUM_RING:
        adjacency[(np.arange(n) + 1) % n, np.arange(n)] = 1
    elif topology == choices.PUSH_SUM_STAR:
        adjacency[0] = 1
    else:
        return mixing_matrix(topology, n)
    p: Floats = adjacency / adjacency.sum(axis=0)
    return p


def mixing_matrices(topology: str, n: int) -> tuple[Floats, ...]:
    """Return one period of the matrices of any topology, push-sum's included."""
    is_varying = topology in TIME_VARYING
    return period_matrices(topology, n) if is_varying else (push_sum_matrix(topology, n),)


def perron_vector(p: Floats) -> Floats:
    """Return the Perron vector phi (n,): P phi = phi and sum phi = 1."""
    values, vectors = np.linalg.eig(p)
    phi: Floats = vectors[:, np.argmin(abs(values - 1))].real
    phi /= phi.sum()
    return phi


def push_sum_rate(p: Floats) -> float:
    """Return lam, the contraction factor of one push-sum round on zero-sum vectors."""
    phi = perron_vector(p)
    root = np.sqrt(phi)
    return float(np.linalg.norm((p - phi[:, None]) / root[:, None] * root, 2))


def push_sum_imbalance(p: Floats) -> float:
    """Return sqrt(max / min) of w_i^2 / phi_i over all workers and rounds, for weights w."""
    phi = perron_vector(p)
    w = np.ones(len(p))
    ratios = []
    for _ in range(WEIGHT_ROUNDS):
        ratios.append(w**2 / phi)
        w = p @ w
    return float(np.sqrt(np.max(ratios) / np.min(ratios)))


def push_sum_constants(topology: str, n: int) -> dict[str, float]:
    """Return lam and the weight imbalance of a push-sum topology."""
    p = push_sum_matrix(topology, n)
    return {"lam": push_sum_rate(p), choices.WEIGHT_IMBALANCE: push_sum_imbalance(p)}
