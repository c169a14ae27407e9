"""The task of a diagonal quadratic whose gradients have additive Gaussian noise."""

from dataclasses import dataclass, replace
from functools import cached_property

import numpy as np

from mpiddl_extras.rules.analysis.task import EVERY_WORKER, Task
from theory.curves.algorithm import Algorithm, Array, Channel
from theory.curves.draws import Draws
from theory.curves.gaussian import Affine, Linearization
from theory.curves.objective import LinearModel


@dataclass(frozen=True, kw_only=True)
class QuadraticTask(Task):
    """Worker i has the gradient spectrum * x + offsets[i] + noise, with `variance` in each entry.

    `model` is f as least squares, with one row for each parameter. A batch is the noise itself.
    """

    spectrum: Array  # (d,)
    offsets: Array  # (n, 1, d)
    variance: float

    @classmethod
    def of(cls, spectrum: Array, offsets: Array, variance: float, x0: Array) -> QuadraticTask:
        """Return the task whose optimum is 0."""
        d = len(spectrum)
        features = np.diag(np.sqrt(d * spectrum))
        shards = [np.arange(d)] * len(offsets)
        model = LinearModel(
            "least_squares", features, np.zeros(d), shards, batch=1, ridge=0.0, x0=x0
        )
        return cls(model, np.zeros(d), 0.0, spectrum=spectrum, offsets=offsets, variance=variance)

    @cached_property
    def shift(self) -> Array:
        """The gradients (n, 1, d) of the linear terms."""
        return self.heterogeneity * self.offsets

    def batches(self, draws: Draws, step: int) -> Array:
        """Return the noise (n, S, d) of every worker's next gradient."""
        return draws.rng.normal(0, self.variance**0.5, (self.model.n, draws.runs, self.model.d))

    def gradients(self, x: Array, rows: Array, workers: slice = EVERY_WORKER) -> Array:
        """Return the gradients of k `workers` at x (k, S, d), with the noise `rows`."""
        return self.spectrum * x + self.shift[workers] + (0 if self.exact else rows)

    def linearization(self, channel: Channel) -> Linearization:
        """Return the closure's gradients and loss, and its compressor of whole vectors."""
        return _AdditiveNoise(super().linearization(channel).algorithm, self)

    def doubled(self) -> Task:
        """Return the task with every worker twice."""
        offsets = np.tile(self.offsets, (2, 1, 1))
        return replace(self, model=super().doubled().model, offsets=offsets)


class _AdditiveNoise(Linearization):
    def __init__(self, algorithm: Algorithm, task: QuadraticTask) -> None:
        super().__init__(algorithm, task.model)
        self.noise = np.tile(task.variance * self.identity, (task.model.n, 1, 1))

    def gradient(self, m: Array, c: Array, workers: slice, batches: float = 1) -> Affine:
        return super().gradient(m, c, workers)._replace(noise=self.noise[workers] / batches)

    def batch_covariance(
        self, first: tuple[Array, Array], second: tuple[Array, Array], cross: Array
    ) -> Array:
        return self.noise
