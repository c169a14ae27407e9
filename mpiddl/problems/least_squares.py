"""Least squares, whose sampling noise grows with the distance from x*.

    f(x) = (1/m) sum_k (a_k.x - y_k)^2/2

`least_squares` generates synthetic rows, independent of the seed: a_kj = sqrt(s_j) z_kj and
y_k = a_k.1 + z_k with normal z, so the spectrum of A'A/m is approximately s. See finite_sum.py for
sampling and sharding. The theorem bsp-sc-sampling applies with batch = 1, Lmax =
max_k |a_k|^2 + lam and sigma*^2 = noise2(x*).

`diabetes` predicts one-year diabetes progression from d = 10 features. Features and target are
standardised (population variance), so no bias is needed. Two nearly collinear features give
kappa = L/mu = 470. The data is from B. Efron, T. Hastie, I. Johnstone, R. Tibshirani, "Least Angle
Regression", Annals of Statistics 32(2), 2004; see data/LICENSE-data.md for its source and licence.

Notation
        A: the matrix (m, d) of all a_k
        A_i: the m_i rows of worker i's shard
        n w_i: the weight of that shard
Known exactly
        L = max_i n w_i maxeig(A_i'A_i/m_i); mu = min_i n w_i mineig(A_i'A_i/m_i), or 0 if a shard
        is empty or numerically singular
        optimum and f_star by a linear solve; None if the minimiser is not unique
Unknown sigma2: the variance is unbounded; `noise2(x)` evaluates it at a point
"""

from functools import cached_property
from typing import Any

import numpy as np

from mpiddl.arrays import Array, Purpose, namespace, random_stream
from mpiddl.layout import Layout
from mpiddl.problems import problems
from mpiddl.problems.datasets import load, standardised
from mpiddl.problems.finite_sum import FiniteSum
from mpiddl.problems.minimum import solve_semidefinite
from mpiddl.problems.penalty import named_penalty, strong_convexity
from mpiddl.problems.quadratic import SPECTRUM, spectrum_of
from mpiddl.system.validation import require_integer, require_number


class LeastSquares(FiniteSum):
    """Half the mean square of residuals.

    `rows` (m, d + 1) holds a_k with y_k in the last column. `lam` is the weight of the `penalty`,
    which is "ridge", "nonconvex" or "none". `options` as in `FiniteSum`.
    """

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        rows: Array,
        *,
        lam: float = 0.0,
        penalty: str = "ridge",
        **options: Any,
    ) -> None:
        layout = Layout(("weights",), ((rows.shape[1] - 1,),))
        term = named_penalty(penalty, require_number("lam", lam))
        super().__init__(name, workers, seed, layout, rows, term, **options)

    def _residuals(self, rows: Array, x: Array) -> Array:
        return rows[:, :-1] @ x - rows[:, -1]

    def _value(self, rows: Array, x: Array) -> float:
        residuals = self._residuals(rows, x)
        return 0.5 * float(residuals @ residuals) / max(len(rows), 1)

    def _gradient_sum(self, rows: Array, x: Array, scale: float, out: Array) -> None:
        residuals = self._residuals(rows, x)
        residuals *= scale
        namespace(out).matmul(residuals, rows[:, :-1], out=out)

    def _variance(self, rows: Array, x: Array) -> float:
        gradients = self._residuals(rows, x)[:, np.newaxis] * rows[:, :-1]
        gradients -= gradients.sum(axis=0) / max(len(rows), 1)
        return float(np.vdot(gradients, gradients)) / max(len(rows), 1)

    def _spectrum(self, rows: Array) -> Array:
        """Return the eigenvalues of A'A/m for some rows, smallest first, (d,)."""
        return np.linalg.eigvalsh(rows[:, :-1].T @ rows[:, :-1]) / max(len(rows), 1)

    def _curvature(self, rows: Array) -> float:
        return float(self._spectrum(rows)[-1])

    @cached_property
    def _convexity(self) -> float | None:
        ridge = strong_convexity(self._penalty)
        if ridge is None:
            return None
        least = np.inf
        for weight, rows in map(self._shard, self._shards.distinct_workers):
            spectrum = self._spectrum(rows)
            nonsingular = spectrum[0] > 1e-12 * spectrum[-1]
            least = min(least, weight * float(spectrum[0]) if nonsingular else 0.0)
        return least + ridge

    @cached_property
    def optimum(self) -> Array | None:
        """The minimiser x* of f, float64 (d,), read only; None if it is not the only one."""
        ridge = strong_convexity(self._penalty)
        if ridge is None:
            return None

        a = self._rows64[:, :-1]
        y = self._rows64[:, -1]
        if ridge:
            x = solve_semidefinite(a.T @ a + len(a) * ridge * np.eye(a.shape[1]), a.T @ y)
        else:
            x, _, rank, _ = np.linalg.lstsq(a, y)
            if rank < len(x):
                return None

        x.flags.writeable = False
        return x


@problems.register("least_squares")
def least_squares(
    workers: int, seed: int, *, samples: int = 200, spectrum: Any = SPECTRUM, **options: Any
) -> LeastSquares:
    """Least squares on synthetic data: sampling noise grows away from the optimum.

    `samples` rows whose A'A/m has about the `spectrum`; `options` as in `LeastSquares`.
    """
    s = np.array(spectrum_of(spectrum))
    shape = require_integer("samples", samples, 1), len(s) + 1
    draws = random_stream(0, Purpose.PROBLEM).standard_normal(shape)
    draws[:, :-1] *= np.sqrt(s)
    draws[:, -1] += draws[:, :-1].sum(axis=1)
    return LeastSquares("least_squares", workers, seed, draws, **options)


@problems.register("diabetes")
def diabetes(workers: int, seed: int, **options: Any) -> LeastSquares:
    """Least squares on 442 real patients: badly conditioned.

    `options` as in `LeastSquares`, 16 rows per gradient by default.
    """
    rows = standardised(np.column_stack(load("diabetes")))
    return LeastSquares("diabetes", workers, seed, rows, **options)
