"""Quadratics with heterogeneous curvature, on which averaging local models is biased.

The names stand for "heterogeneous A" and for Beznosikov's example.

    f_i(x) = 1/2 (x - b_i)'A_i(x - b_i) + <s_i, x>

    heta   A_i = Q_i diag(a) Q_i' with rotations Q_i, and b_i, random but independent of the seed
    bez    A_i = 2 a_i a_i' + I/2, b_i = 0, x0 = (1, 1, 1); a_1 = (-3, 2, 2) and its rotations;
           three workers only

Known exactly
        L and mu over all f_i by eigenvalues (bez: 69/2 and 1/2; f itself 103/6 and 7/6);
        x* = (sum A_i)^-1 sum A_i b_i. heterogeneity2 grows with |x|: zeta2 is unknown for n > 1
Use     heta: H local steps of gradient descent converge to the x with sum M_i x = sum M_i b_i,
        M_i = I - (I - gam A_i)^H, which is not x*.
        bez: top-1 sparsification without error feedback multiplies x by
        1 + 11 gam/6 per step (ef-sgd-nonconvex, negative control).
Source  Beznosikov, Horvath, Richtarik & Safaryan, "On biased compression for distributed
        learning", 2020.  arXiv:2002.12410 (bez)
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np

from mpiddl.arrays import Array, Purpose, namespace, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event, problems
from mpiddl.problems.base import IGNORE_OVERFLOW
from mpiddl.problems.quadratic import SPECTRUM, spectrum_of
from mpiddl.problems.synthetic import SyntheticProblem
from mpiddl.system.validation import MAX_WORKERS, require_at_most, require_integer, require_number


class NoiseBatch(NamedTuple):
    """The batch of one stochastic gradient; the array has shape (d,)."""

    noise_and_shift: Array
    worker: int


class HeterogeneousQuadratics(SyntheticProblem):
    """f_i(x) = 1/2 (x - b_i)'A_i(x - b_i) with noise and shifts.

    The `matrices` A_i (n, d, d) are symmetric positive semidefinite, with a positive definite sum.
    `centres` (n, d) are the b_i. `options` as in `SyntheticProblem`.
    """

    optimum: Array

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        matrices: Array,
        centres: Array,
        **options: Any,
    ) -> None:
        d = centres.shape[1]
        super().__init__(name, workers, seed, d=d, curvature=(0.0, 0.0), **options)

        self._matrices = matrices.astype(self.dtype)
        self._centres = centres.astype(self.dtype)
        self.matrices = self._matrices.astype(np.float64)
        self.centres = self._centres.astype(np.float64)

        eigenvalues = np.linalg.eigvalsh(self.matrices)
        rhs = np.einsum("ijk,ik->j", self.matrices, self.centres)
        self.optimum = np.linalg.solve(self.matrices.sum(axis=0), rhs)
        self.constants = replace(
            self.constants,
            L=float(eigenvalues.max()),
            mu=float(eigenvalues.min()),
            zeta2=0.0 if self.workers == 1 else None,
            f_star=self.loss(self.optimum),
        )

    def batch(self, worker: int, step: int) -> Any:
        """Return the noise plus shift for this worker and step, and the worker."""
        return NoiseBatch(super().batch(worker, step), worker)

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` (d,) into `out` (d,): one product gives all layers."""
        layers = range(len(self._spans))
        yield from ((PARAMS_NEEDED, layer) for layer in layers)
        self._worker_gradient(x, batch, out)
        yield from ((GRAD_READY, layer) for layer in reversed(layers))

    @IGNORE_OVERFLOW
    def _worker_gradient(self, x: Array, batch: NoiseBatch, out: Array) -> None:
        xp = namespace(x)
        centre = self._on_device(self._centres, x)[batch.worker]
        xp.matmul(self._on_device(self._matrices, x)[batch.worker], x - centre, out=out)
        out += xp.asarray(batch.noise_and_shift)

    def _value(self, x: Array) -> float:
        square = float(x @ x)
        if not np.isfinite(square):
            return square
        offsets = x - self.centres
        return 0.5 * float(np.einsum("ij,ijk,ik->", offsets, self.matrices, offsets)) / self.workers

    @IGNORE_OVERFLOW
    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x), or grad f_i(x) of one worker, exactly; float64 (d,), a new array."""
        offsets = np.asarray(x, dtype=np.float64) - self.centres
        if worker is not None:
            return self.matrices[worker] @ offsets[worker] + self._shifts[worker]
        gradient: Array = np.einsum("ijk,ik->j", self.matrices, offsets) / self.workers
        return gradient


@problems.register("heta")
def rotated_quadratics(
    workers: int, seed: int, *, spectrum: Any = SPECTRUM, spread: float = 1.0, **options: Any
) -> HeterogeneousQuadratics:
    """Quadratics with a different Hessian on each worker: local steps are biased.

    Rotations of one `spectrum`, each a_j above 0, around centres with |b_i| about `spread`;
    `options` as in `SyntheticProblem`.
    """
    a = np.array(spectrum_of(spectrum, strict=True))
    n = require_integer("workers", workers, 1)
    d = len(a)
    require_at_most(n, MAX_WORKERS, "workers")

    matrices = np.empty((n, d, d))
    centres = np.empty((n, d))
    for i in range(n):
        draws = random_stream(0, Purpose.PROBLEM, i)
        q = np.linalg.qr(draws.standard_normal((d, d)))[0]
        matrices[i] = (q * a) @ q.T
        centres[i] = require_number("spread", spread) / np.sqrt(d) * draws.standard_normal(d)

    matrices = (matrices + matrices.transpose(0, 2, 1)) / 2.0
    return HeterogeneousQuadratics("heta", workers, seed, matrices, centres, **options)


@problems.register("bez")
def top1_counterexample(workers: int, seed: int, **options: Any) -> HeterogeneousQuadratics:
    """A three-worker example on which top-1 diverges without error feedback.

    `options` as in `SyntheticProblem`, x0 = (1, 1, 1); ConfigurationError unless n = 3.
    """
    if require_integer("workers", workers, 1) != 3:
        raise ConfigurationError(
            f"bez requires exactly 3 workers, got {workers}: use heta for any other number"
        )
    a = 2.0 - 5.0 * np.eye(3)
    matrices = 2.0 * a[:, :, np.newaxis] * a[:, np.newaxis, :] + 0.5 * np.eye(3)
    options = {"radius": float(np.sqrt(3.0)), **options}
    return HeterogeneousQuadratics("bez", workers, seed, matrices, np.zeros((3, 3)), **options)
