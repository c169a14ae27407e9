"""Softmax cross-entropy and its gradient.

    l = log sum_c exp(z_c) - z_y          dl/dz = softmax(z) - onehot(y)

`z` (k, C) are the logits and `y` (k,) the class labels.
"""

import numpy as np

from mpiddl.arrays import Array, namespace


def softmax(z: Array) -> Array:
    """Return the softmax of `z` (.., C) over its last axis."""
    p = z - z.max(axis=-1, keepdims=True)
    namespace(z).exp(p, out=p)
    p /= p.sum(axis=-1, keepdims=True)
    return p


def cross_entropy(z: Array, y: Array) -> float:
    """Return the mean loss for host arrays, or 0 if there are no rows."""
    top = z.max(axis=1)
    target = z[np.arange(len(z)), y]
    losses = np.log(np.exp(z - top[:, np.newaxis]).sum(axis=1)) - (target - top)
    return float(losses.sum()) / max(len(z), 1)


def cross_entropy_gradient(z: Array, y: Array) -> Array:
    """Return dl/dz of every row, (k, C)."""
    grad = softmax(z)
    grad[namespace(z).arange(len(z)), y] -= 1.0
    return grad
