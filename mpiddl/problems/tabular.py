"""Ridge and softmax regression on any table of samples, with computed constants.

    ridge     f(x) = (1/m) sum_k (a_k.x - y_k)^2/2 + (lam/2) |x|^2
    softmax   f(x) = (1/m) sum_k (log sum_c exp(z_c) - z_y) + (lam/2) |x|^2      z = (a_k, 1) X

Notation
        a_k, y_k: the p features and the label of row k, of m rows; C: classes
        A_i: the m_i rows of shard i, for softmax with a column of ones
        n w_i: its weight, with w_i = m_i / m for disjoint shards; b: batch size
Ridge     L, mu  = those of `LeastSquares`, plus lam; sigma2 is unbounded
Softmax   L      = max_i n w_i maxeig(A_i'A_i)/(2 m_i) + lam, because the Hessian in z is at most
                   1/2 (Bohning 1992); mu = lam
          sigma2 = max_i (n w_i)^2/b 2 mean |(a_k, 1)|^2, because |softmax - onehot|^2 <= 2
"""

from functools import cached_property
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems.least_squares import LeastSquares
from mpiddl.problems.minimum import LinearMap, newton, weighted_gram
from mpiddl.problems.network import CHUNK_ROWS, NeuralNetwork
from mpiddl.problems.parts.dense import perceptron
from mpiddl.problems.parts.entropy import cross_entropy_gradient, softmax
from mpiddl.problems.penalty import strong_convexity
from mpiddl.system.validation import require_number


class RidgeRegression(LeastSquares):
    """Least squares with an L2 penalty, whose minimiser is unique even with collinear columns.

    Its weight `lam` is above 0. The other arguments are those of `LeastSquares`.

    >>> from mpiddl.problems.tabular import RidgeRegression
    >>> features = np.random.default_rng(0).normal(size=(100, 2))
    >>> rows = np.column_stack([features, features @ [2, -1]])  # the target comes last
    >>> problem = RidgeRegression("plane", workers=4, seed=0, rows=rows, lam=1e-4)
    >>> problem.optimum.round(2)
    array([ 2., -1.])
    """

    def __init__(
        self, name: str, workers: int, seed: int, rows: Array, *, lam: float = 1e-2, **options: Any
    ) -> None:
        self._lam = require_number("lam", lam, strict=True)
        super().__init__(name, workers, seed, rows, lam=self._lam, **options)


class SoftmaxRegression(NeuralNetwork):
    """Multinomial logistic regression; x is X (p + 1, C) row by row, with the biases last.

    `rows` (m, p + 1), float64, holds the features with the class 0 .. C-1 in the last column, and
    `held_out` such rows for `test_accuracy`. The penalty's weight `lam` is above 0: without it the
    minimiser is not unique. `options` as in `NeuralNetwork`.
    """

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        rows: Array,
        held_out: Array | None = None,
        *,
        lam: float = 1e-2,
        **options: Any,
    ) -> None:
        self._lam = require_number("lam", lam, strict=True)
        self.classes = int(rows[:, -1].max()) + 1
        model = perceptron(rows.shape[1] - 1, self.classes)
        held_out = rows[:0] if held_out is None else held_out
        super().__init__(name, workers, seed, rows, held_out, model, self._lam, **options)

    def start(self) -> Array:
        """Return x0 = 0 (d,): f is convex, so any start will do."""
        return np.zeros(self.layout.size, dtype=self.dtype)

    def _design(self, rows: Array) -> Array:
        """Return the rows (a_k, 1), (m, p + 1)."""
        if rows is self._rows and self._shared_design is not None:
            return self._shared_design
        return np.column_stack((rows[:, :-1], np.ones(len(rows))))

    def _curvature(self, rows: Array) -> float:
        a = self._design(rows)
        return float(np.linalg.eigvalsh(a.T @ a)[-1]) / (2 * max(len(rows), 1))

    def _variance(self, rows: Array, x: Array) -> float:
        a = self._design(rows)
        m = max(len(rows), 1)
        grad_logits = cross_entropy_gradient(*self._logits(rows, x))
        mean = a.T @ grad_logits / m
        squares = float((a * a).sum(axis=1) @ (grad_logits * grad_logits).sum(axis=1)) / m
        return max(squares - float(np.vdot(mean, mean)), 0.0)

    def _variance_bound(self, rows: Array) -> float:
        a = self._design(rows)
        return 2.0 * float(np.vdot(a, a)) / max(len(rows), 1)

    @property
    def _convexity(self) -> float | None:
        return strong_convexity(self._penalty)

    def _hessian(self, x: Array) -> Array:
        """Return the Hessian of f at x, (d, d)."""
        a = self._design(self._rows64)
        p = softmax(self._logits(self._rows64, x)[0])
        hessian = np.zeros((x.size, x.size))
        for k in range(0, len(a), CHUNK_ROWS):  # in chunks: all rows at once would take m d numbers
            outer = a[k : k + CHUNK_ROWS, :, np.newaxis] * p[k : k + CHUNK_ROWS, np.newaxis, :]
            outer = outer.reshape(-1, x.size)
            hessian -= outer.T @ outer / len(a)
        for c in range(self.classes):
            hessian[c :: self.classes, c :: self.classes] += weighted_gram(a, p[:, c]) / len(a)
        hessian.flat[:: x.size + 1] += self._lam
        return hessian

    def _hessian_product(self, x: Array) -> LinearMap:
        """Return v -> H(x) v. A row's Hessian in its logits is diag(p) - p p'."""
        a = self._design(self._rows64)
        p = softmax(self._logits(self._rows64, x)[0]).T  # (C, m); BLAS is faster with long rows

        def product(v: Array) -> Array:
            logits = v.reshape(-1, self.classes).T @ a.T
            centred = logits - (p * logits).sum(axis=0)
            return ((p * centred) @ a).T.ravel() / len(a) + self._lam * v

        return product

    @cached_property
    def optimum(self) -> Array | None:
        """The minimiser x* of f, float64 (d,), read only; by Newton's method on first use."""
        if not self._convexity:
            return None
        x = np.zeros(self.layout.size)
        return newton(self.full_gradient, self._hessian, x, self._hessian_product)
