"""Top-k in which the ranks take turns choosing the indices: what it keeps, and its worst case."""

import numpy as np


def cyclic_leader_fraction(x, k):
    """Return the retained fraction of the squared norm of x (n, b), averaged over leaders."""
    chosen = np.argsort(-np.abs(x), axis=-1, kind="stable")[:, :k]
    return float(np.mean([(x[:, entries] ** 2).sum() for entries in chosen]) / (x**2).sum())


def cyclic_leader_worst_case(ranks, size, k):
    """Return adversarial rows (ranks, size) whose retained fraction is barely above k/(n (b - k)).

    Row 0 is zero at the indices that the other ranks select, and large elsewhere.
    """
    first = np.arange(size) < k
    rows = np.tile(np.where(first, 1.0, 0.0), (ranks, 1))
    rows[0] = np.where(first, 0.0, 1e6)
    return rows
