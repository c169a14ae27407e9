"""The expected loss curve of a linear model, computed from the data without sampling.

Each model is treated as Gaussian, N(m, C). Under that distribution a stochastic gradient is
g + H (x - m) + noise of covariance Q, where g, H and Q are quadratures over the rows' outputs. One
round of a worker is then an affine map with noise, and mean and covariance follow a closed
recursion through averaging, delays and mixing. This is exact for least squares (QSGD's rounding
variance aside), and otherwise an approximation for step sizes up to `step_limit`.

`algorithm.up` is the workers' compression. `averages` means that every round moves one common model
by the mean update, and `mixes` means synchronous gossip, which in the order "cta" comes before the
gradient step.

Notation  m, c: mean and covariance of a model; n: workers; d: parameters; s: staleness;
          gam: step size; omega: relative variance of the compressor; phi: one row's loss;
          C in a shape: outputs per row
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from theory.curves.algorithm import Algorithm, Array
from theory.curves.gossip import times
from theory.curves.objective import LinearModel

__all__ = ["expected_loss", "obstacle", "step_limit"]

NODES = 12  # of the Gauss-Hermite rule
MAX_OPERATIONS = 3e9  # floating-point operations per step
MAX_ENTRIES = 2e7  # of one array


class Update(NamedTuple):
    """The workers' vectors `mean + jacobian (x - m) + noise`; `noise` is a covariance (n, d, d)."""

    mean: Array
    jacobian: Array
    noise: Array


def step_limit(algorithm: Algorithm, model: LinearModel) -> float:
    """Return the largest step size for which a curve is predicted.

    It is 1 / ((1 + delay) (L + (1 + omega / n) L_row / batch)): the inverse smoothness of a
    compressed stochastic gradient, shortened by a fixed delay.
    """
    independent = 1 if algorithm.up.options.get("mask") == "shared" else algorithm.n
    variance = 1 + algorithm.compression().get("omega", 0.0) / independent
    if algorithm.scattered:  # the mean is compressed again
        variance *= 1 + algorithm.compression().get("omega", 0.0)
    delay = algorithm.staleness if algorithm.averages else 0
    return 1 / ((1 + delay) * (model.smoothness + variance * model.row_smoothness / model.batch))


def obstacle(algorithm: Algorithm, model: LinearModel) -> str:
    """Return why there is no prediction, or an empty string."""
    up = algorithm.up
    if algorithm.asynchronous:
        return "the curve depends on the arrival order"
    if not up.lossless and (up.memory or "omega" not in algorithm.compression()):
        return "moments do not close under biased or stateful compression"
    if not up.lossless and (up.external or algorithm.scattered or not algorithm.averages):
        return "the compressor's covariance is not modelled"
    if not (algorithm.averages or algorithm.mixes) or not algorithm.plain_sgd:
        return "moments are derived only for SGD with averaging or gossip"
    if algorithm.optimizer.rate > step_limit(algorithm, model):
        return "the step size is above the range of the Gaussian approximation"
    n, d, rows = model.n, model.d, model.rows.size * model.outputs
    state = d * (n if algorithm.mixes else 1 + algorithm.staleness)
    mixing = 4 * state**2 * (d + n if algorithm.mixes else state) / algorithm.period
    entries = max(state**2, rows * max(d, NODES))
    if 6 * rows * d**2 + 16 * n * d**3 + mixing > MAX_OPERATIONS or entries > MAX_ENTRIES:
        return "the covariance is too large to compute"
    return ""


def expected_loss(algorithm: Algorithm, model: LinearModel, points: Sequence[int]) -> Array:
    """Return E f(mean model) after each number of rounds in `points`, which start with 0."""
    closure = _Closure(algorithm, model)
    steps = np.diff(algorithm.starts(points[-1])).tolist()
    moments = (_averaged if algorithm.averages else _mixed)(closure, steps)
    later = [closure.loss(m, c) for t, (m, c) in enumerate(moments, 1) if t in points]
    return np.array([model.loss(model.x0[None])[0], *later])


def _averaged(closure: _Closure, steps: Sequence[int]) -> Iterator[tuple[Array, Array]]:
    """Yield the moments of the workers' model. The state is (x_t, ..., x_{t-s}), newest first."""
    algorithm, d = closure.algorithm, closure.model.d
    m = np.tile(closure.model.x0, 1 + int(algorithm.staleness))
    c, companion = np.zeros((m.size, m.size)), np.eye(m.size, k=-d)
    companion[:d, :d] = np.eye(d)
    for t, count in enumerate(steps, 1):
        u = closure.round(m[None, -d:], c[None, -d:, -d:], count)
        noise = u.noise.mean(axis=0) / algorithm.n
        if not algorithm.up.lossless:
            noise = noise + _compression_noise(algorithm, u, c[-d:, -d:])
        a = companion.copy()
        a[:d, -d:] -= u.jacobian.mean(axis=0)
        m, c = np.concatenate((m[:d] - u.mean.mean(axis=0), m[:-d])), a @ c @ a.T
        c[:d, :d] += noise
        yield (m[:d], c[:d, :d]) if t == len(steps) else (m[-d:], c[-d:, -d:])


def _mixed(closure: _Closure, steps: Sequence[int]) -> Iterator[tuple[Array, Array]]:
    """Yield the moments of the mean model. The covariance has shape (n, d, n, d)."""
    algorithm, n, d = closure.algorithm, closure.model.n, closure.model.d
    m, c, diagonal = np.tile(closure.model.x0, (n, 1)), np.zeros((n, d, n, d)), np.arange(n)
    matrices = algorithm.mixing
    for t, count in enumerate(steps):
        w, u = matrices[t % len(matrices)], closure.round(m, c[diagonal, :, diagonal], count)
        if algorithm.options.get("order") == "cta":
            m = w @ m - u.mean
            for _ in range(2):  # from the left, and after transposing from the right
                c = c.reshape(n, d, -1)
                c = (times(w, c) - u.jacobian @ c).reshape(n, d, n, d).transpose(2, 3, 0, 1)
            c[diagonal, :, diagonal] += u.noise
        else:
            m, a = w @ (m - u.mean), np.eye(d) - u.jacobian
            half = (a @ c.reshape(n, d, -1)).reshape(-1, n, d).transpose(1, 2, 0)
            c = (a @ half).reshape(n, d, n, d)
            c[diagonal, :, diagonal] += u.noise
            c = w @ times(w, c)
        yield m.mean(axis=0), c.mean(axis=0).mean(axis=1)


def _compression_noise(algorithm: Algorithm, u: Update, c: Array) -> Array:
    """Return the covariance (d, d) that unbiased compression adds to the mean update."""
    up = algorithm.up
    if up.options.get("mask") == "shared":  # one mask for all compresses the mean
        mean, jacobian, noise = (part.mean(axis=0, keepdims=True) for part in u)
        u = Update(mean, jacobian, noise / algorithm.n)
    covariance, added = u.jacobian @ c @ u.jacobian.mT + u.noise, np.zeros_like(c)
    for block in algorithm.blocks:
        span, size = block.span, block.size
        mean, block_covariance = u.mean[:, span], covariance[:, span, span]
        if up.compressor == "randk":
            second = block_covariance.sum(axis=0) + mean.T @ mean
            scale = up.constants(size)["omega"] / max(size - 1, 1)
            added[span, span] = scale * (size * np.diag(second.diagonal()) - second)
        elif size > 1:
            variance = np.maximum(block_covariance.diagonal(axis1=1, axis2=2), 0)
            rounding = _rounding_variance(mean, variance, up.options["levels"])
            added[span, span] = np.diag(rounding.sum(axis=0))
    return added / len(u.mean) ** 2


def _rounding_variance(mean: Array, variance: Array, levels: int) -> Array:
    """Return the variance (n, size) that QSGD adds to entries with the given moments.

    It is unit^2 E r (1 - r) for the fractional part r of entry / unit, summed as a Fourier series.
    The entry is taken as Gaussian, corrected by the kurtosis of a coordinate on a sphere.
    """
    norm2 = np.maximum((variance + mean**2).sum(axis=1, keepdims=True), 1e-200)
    k, unit2 = np.pi * np.arange(1, 65)[:, None, None], norm2 / levels**2
    decay = np.minimum(2 * k**2 * variance / unit2, 100)
    damping = np.exp(-decay) * (1 - decay**2 * variance / (norm2 + 2 * variance))
    return unit2 * (1 / 6 - (np.cos(2 * k * mean / np.sqrt(unit2)) * damping / k**2).sum(axis=0))


class _Closure:
    """Expectations over Gaussian models. Means have shape (n or 1, d), covariances likewise."""

    def __init__(self, algorithm: Algorithm, model: LinearModel) -> None:
        self.algorithm, self.model, outputs = algorithm, model, model.outputs
        self.design = np.kron(model.features[model.rows], np.eye(outputs))  # (n, rows C, d)
        self.shape = (*model.rows.shape, outputs, model.d)
        self.targets = model.targets[model.rows][:, :, None]
        real = np.arange(model.rows.shape[1]) < model.sizes[:, None]
        self.row_weights = real * (model.weights / model.sizes)[:, None]
        if outputs == 1:
            nodes, weights = np.polynomial.hermite_e.hermegauss(NODES)
            self.nodes, self.weights = nodes[:, None], weights / weights.sum()
        else:  # the spherical cubature rule of degree 3
            self.nodes = np.sqrt(outputs) * np.vstack((np.eye(outputs), -np.eye(outputs)))
            self.weights = np.full(2 * outputs, 0.5 / outputs)

    def _outputs(self, m: Array, c: Array) -> Array:
        """Return every row's outputs at the quadrature nodes: (n, rows, nodes, C)."""
        mean = (self.design @ m[..., None]).reshape(self.shape[:3])[:, :, None]
        covariance = (self.design @ c).reshape(self.shape) @ self.design.reshape(self.shape).mT
        if self.model.outputs == 1:
            return mean + self.nodes * np.sqrt(np.maximum(covariance, 0))
        values, vectors = np.linalg.eigh(covariance)
        return mean + (self.nodes * np.sqrt(np.maximum(values, 0))[:, :, None]) @ vectors.mT

    def _sum_over_rows(self, matrices: Array) -> Array:
        """Return the weighted sum (n, d, d) of B' M B, for the rows' Jacobians B and matrices M."""
        product = np.multiply if self.model.outputs == 1 else np.matmul
        right = product(
            self.row_weights[..., None, None] * matrices, self.design.reshape(self.shape)
        )
        return self.design.mT @ right.reshape(self.design.shape)

    def loss(self, m: Array, c: Array) -> float:
        """Return E f(x) for x ~ N(m, c)."""
        losses = self.model.phi(self._outputs(m[None], c[None]), self.targets) @ self.weights
        penalty = self.model.ridge / 2 * (m @ m + np.trace(c))
        return float((self.row_weights * losses).sum() / self.model.n + penalty)

    def gradient(self, m: Array, c: Array) -> Update:
        """Return the workers' stochastic gradients."""
        model, weights = self.model, self.weights[:, None]
        slopes = model.dphi(self._outputs(m, c), self.targets)
        if model.kind == "least_squares":
            curvature = np.ones((1, 1))
        else:  # diag(p) - p p' for the probabilities p
            p = slopes + self.targets if model.kind == "softmax" else np.abs(slopes)
            curvature = (weights.T @ p) * np.eye(model.outputs) - p.mT @ (weights * p)
        mean_slopes = self.row_weights[..., None] * (self.weights @ slopes)
        g, h = mean_slopes.reshape(model.n, 1, -1) @ self.design, self._sum_over_rows(curvature)
        second = model.weights[:, None, None] * self._sum_over_rows(slopes.mT @ (weights * slopes))
        noise = (second - g.mT * g - h @ c @ h) / model.batch
        return Update(g[:, 0] + model.ridge * m, h + model.ridge * np.eye(model.d), noise)

    def round(self, m: Array, c: Array, steps: int) -> Update:
        """Return the workers' updates after `steps` local steps, step size included."""
        gam, g, eye = self.algorithm.optimizer.rate, self.gradient(m, c), np.eye(self.model.d)
        if self.algorithm.inner is None:  # the mean of gradients at one point
            return Update(gam * g.mean, gam * g.jacobian, gam**2 * g.noise / steps)
        mean, a, noise = m - gam * g.mean, eye - gam * g.jacobian, gam**2 * g.noise
        for _ in range(steps - 1):
            g = self.gradient(mean, a @ c @ a.mT + noise)
            step = eye - gam * g.jacobian
            mean, a, noise = mean - gam * g.mean, step @ a, step @ noise @ step + gam**2 * g.noise
        return Update(m - mean, eye - a, noise)
