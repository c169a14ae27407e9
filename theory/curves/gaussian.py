"""The nonlinear operations of SGD on Gaussian vectors: gradients, compression and the loss.

Each operation y = F(x) on x ~ N(m, C) is replaced by the affine map with independent noise that
gives y the same mean, covariance and covariance with x (statistical linearization). For gradients
these are quadratures over the outputs of the data rows, and exact for least squares.

Shapes: k vectors of d parameters; C outputs per data row.

In the code, m (k, d) and c (k, d, d) are the means and covariances of x. The outputs of a data row
are z = B x, with the loss phi(z); `design` stacks the matrices B of each worker's rows.
"""

from dataclasses import replace
from typing import NamedTuple

import numpy as np

from theory.curves.algorithm import Algorithm, Array, Channel, group_means
from theory.curves.channels import BatchedChannel
from theory.curves.draws import Draws, StreamId
from theory.curves.objective import LinearModel

QUADRATURE_NODES = 12  # of the Gauss-Hermite rule
FIT_POINTS = 4096  # at which compressors are evaluated in a round, over all senders
MIN_FIT_POINTS = 128  # per sender
MIN_VARIANCE = 1e-20  # of a row's output, where it is a divisor
# Added to a covariance's diagonal, since a singular one has no Cholesky factor.
RELATIVE_JITTER = 1e-10  # times E|x|^2
MIN_JITTER = 1e-200


def fit_points(channel: Channel, senders: int, d: int) -> int:
    """Return at how many points a round evaluates each sender's compressor."""
    total = 0 if channel.is_opaque else FIT_POINTS
    return max(total // senders, MIN_FIT_POINTS, 4 * d) // 2 * 2


class Affine(NamedTuple):
    """k maps x -> mean + jacobian (x - E x) + noise; `noise` is a covariance (k, d, d)."""

    mean: Array
    jacobian: Array
    noise: Array

    def covariance(self, c: Array) -> Array:
        """Return the covariance of the result, given that of x."""
        return self.jacobian @ c @ self.jacobian.mT + self.noise

    def then(self, other: Affine) -> Affine:
        """Return the composition with `other`, which was linearized at this map's result."""
        return Affine(other.mean, other.jacobian @ self.jacobian, other.covariance(self.noise))

    def scaled(self, factor: float) -> Affine:
        """Return the maps times `factor`."""
        return Affine(factor * self.mean, factor * self.jacobian, factor**2 * self.noise)

    def subtracted_from(self, m: Array) -> Affine:
        """Return the maps x -> x - self(x), where x has the mean m."""
        return Affine(m - self.mean, np.eye(self.noise.shape[-1]) - self.jacobian, self.noise)

    def averaged(self) -> Affine:
        """Return the mean of the k maps of one x."""
        mean, jacobian, noise = (part.mean(axis=0, keepdims=True) for part in self)
        return Affine(mean, jacobian, noise / len(self.mean))

    def grouped(self, group: int) -> Affine:
        """Return the means of every `group` consecutive maps of one x."""
        # A part of length 1 is common to all maps.
        parts = (part if len(part) == 1 else group_means(part, group) for part in self)
        mean, jacobian, noise = parts
        return Affine(mean, jacobian, noise / group)


class Linearization:
    """The operations of an algorithm on a linear model; means are (k or 1, d)."""

    def __init__(self, algorithm: Algorithm, model: LinearModel) -> None:
        self.algorithm = algorithm
        self.model = model
        outputs = model.outputs
        self.design = np.kron(model.features[model.rows], np.eye(outputs))  # (n, rows C, d)
        self.targets = model.targets[model.rows][:, :, None]
        unpadded = np.arange(model.rows.shape[1]) < model.sizes[:, None]
        self.row_weights = unpadded * (model.weights / model.sizes)[:, None]
        self.identity = np.eye(model.d)
        self.rng = np.random.default_rng(0)

        # For a standard normal z, E F(z) is about sum_j weights[j] F(nodes[j]).
        if outputs == 1:
            nodes, weights = np.polynomial.hermite_e.hermegauss(QUADRATURE_NODES)
            self.nodes = nodes[:, None]
            self.weights = weights / weights.sum()
        else:  # the spherical cubature rule of degree 3
            self.nodes = np.sqrt(outputs) * np.vstack((np.eye(outputs), -np.eye(outputs)))
            self.weights = np.full(2 * outputs, 0.5 / outputs)

    def _by_row(self, a: Array) -> Array:
        """Reshape (k, rows C, columns) to (k, rows, C, columns)."""
        return a.reshape(len(a), -1, self.model.outputs, a.shape[-1])

    def _outputs(self, m: Array, c: Array, workers: slice) -> Array:
        """Return every row's outputs at the quadrature nodes: (k, rows, nodes, C)."""
        design = self.design[workers]
        mean = self._by_row(design @ m[..., None]).mT
        if self.model.outputs == 1:
            variance = np.maximum(np.vecdot(design @ c, design), 0)
            return mean + self.nodes * np.sqrt(variance)[..., None, None]

        # z = B m + R node, where R R' = B c B' is the covariance of the row's outputs.
        values, vectors = np.linalg.eigh(self._by_row(design @ c) @ self._by_row(design).mT)
        return mean + (self.nodes * np.sqrt(np.maximum(values, 0))[:, :, None]) @ vectors.mT

    def _sum_over_rows(self, matrices: Array, workers: slice) -> Array:
        """Return the weighted sum (k, d, d) of B' M B, for the rows' Jacobians B and matrices M."""
        design = self.design[workers]
        product = np.multiply if self.model.outputs == 1 else np.matmul
        right = product(self.row_weights[workers, :, None, None] * matrices, self._by_row(design))
        return design.mT @ right.reshape(design.shape)

    def loss(self, m: Array, c: Array) -> Array:
        """Return E f(x) for one model x ~ N(m, c)."""
        losses = self.model.phi(self._outputs(m, c, slice(None)), self.targets) @ self.weights
        penalty = self.model.ridge / 2 * (m[0] @ m[0] + np.trace(c[0]))  # E|x|^2 = |m|^2 + tr c
        return (self.row_weights * losses).sum() / self.model.n + penalty

    def gradient(self, m: Array, c: Array, workers: slice, batches: float = 1) -> Affine:
        """Return the stochastic gradients of `workers`, each averaged over `batches`."""
        model = self.model
        weights = self.weights[:, None]
        row_weights = self.row_weights[workers]

        # phi' at every node, and E phi'' of every row.
        slopes = model.dphi(self._outputs(m, c, workers), self.targets[workers])
        if model.kind == "least_squares":
            curvature = np.ones((1, 1))
        else:  # diag(p) - p p' for the probabilities p
            p = slopes + self.targets[workers] if model.kind == "softmax" else np.abs(slopes)
            curvature = (weights.T @ p) * np.eye(model.outputs) - p.mT @ (weights * p)

        # g = E B' phi' is the mean gradient. By Stein's lemma, the slope is h = E B' phi'' B.
        mean_slopes = row_weights[..., None] * (self.weights @ slopes)
        g = mean_slopes.reshape(len(slopes), 1, -1) @ self.design[workers]
        h = self._sum_over_rows(curvature, workers)

        # The noise is the covariance of a row's gradient, less the part h c h that x explains.
        second_moment = self._sum_over_rows(slopes.mT @ (weights * slopes), workers)
        row_covariance = model.weights[workers, None, None] * second_moment - g.mT * g
        noise = (row_covariance - h @ c @ h) / model.batch
        return Affine(g[:, 0] + model.ridge * m, h + model.ridge * self.identity, noise / batches)

    def batch_covariance(
        self, first: tuple[Array, Array], second: tuple[Array, Array], cross: Array
    ) -> Array:
        """Return the covariance (n, d, d) of the noises of two gradients on one batch.

        `first` and `second` are the means and covariances of the two points, and `cross` is their
        covariance with each other. The model must have one output. A row's two outputs are jointly
        Gaussian, so the quadrature is in the plane.
        """
        model = self.model
        design = self.design
        everyone = slice(None)

        # Write the two outputs in two independent standard normals, by their Cholesky factor.
        first_variance, second_variance, covariance = (
            np.vecdot(design @ block, design)[..., None, None]
            for block in (first[1], second[1], cross)
        )
        deviation = np.sqrt(np.maximum(first_variance, MIN_VARIANCE))
        along = covariance / deviation
        across = np.sqrt(np.maximum(second_variance - along**2, 0))
        offsets = deviation * self.nodes, along * self.nodes + across * self.nodes.T

        slopes = []
        gradients = []  # these and the Hessians are without the ridge term, which has no noise
        hessians = []
        for (m, c), offset in zip((first, second), offsets, strict=True):
            slopes.append(model.dphi((design @ m[..., None])[..., None] + offset, self.targets))
            affine = self.gradient(m, c, everyone)
            gradients.append((affine.mean - model.ridge * m)[:, None])
            hessians.append(affine.jacobian - model.ridge * self.identity)

        # As in `gradient`: the second moment, less what the means and the two points explain.
        products = (slopes[0] * slopes[1]) @ self.weights @ self.weights
        second_moment = self._sum_over_rows(products[..., None, None], everyone)
        explained = gradients[0].mT * gradients[1] + hessians[0] @ cross @ hessians[1]
        return (model.weights[:, None, None] * second_moment - explained) / model.batch

    def update(self, m: Array, c: Array, steps: int, workers: slice = slice(None)) -> Affine:
        """Return the updates of `workers` in a round: the sum of local steps, or the gradient."""
        inner = self.algorithm.inner
        if inner is None:  # the mean of gradients at one point
            return self.gradient(m, c, workers, steps)

        # After a further step, the update is u(x0) = x0 - (x - lr g(x)), with x = x0 - u(x0).
        u = self.gradient(m, c, workers).scaled(inner.lr)
        for _ in range(steps - 1):
            x = u.subtracted_from(m)
            step = self.gradient(x.mean, x.covariance(c), workers).scaled(inner.lr)
            u = x.then(step.subtracted_from(x.mean)).subtracted_from(m)
        return u

    def _compress(self, inputs: Array) -> tuple[Array, Array, bool]:
        """Return C(inputs) (k, points, d), its factor (d,) under feedback, and if C is unbiased."""
        up = self.algorithm.uplink
        k, points, d = inputs.shape
        outputs = np.empty_like(inputs)
        factor = np.ones(d)
        unbiased = True
        draws = Draws(points, int(self.rng.integers(2**30)))
        stateless = replace(up, memory="")

        for block in self.algorithm.blocks:
            stream = StreamId(0, 0, block.shapes)
            senders = BatchedChannel(stateless, stream, np.arange(k), np.zeros(block.size), draws)
            outputs[..., block.span] = senders.send(inputs[..., block.span])
            constants = up.constants(block.size, block.shapes)
            factor[block.span] /= 1 + (constants.get("omega", 0.0) if up.memory else 0.0)
            unbiased &= "omega" in constants
        return factor * outputs, factor, unbiased

    def compression(self, m: Array, c: Array) -> Affine:
        """Return the workers' compressor, fitted by least squares at points of N(m, c).

        The points come in opposite pairs and have exactly the mean m and the covariance c. Of an
        unbiased compressor only the noise is fitted.
        """
        k, d = m.shape
        points = fit_points(self.algorithm.uplink, k, d)

        # Whiten normal samples z, and take the inputs m + root z, where root root' = c.
        z = self.rng.standard_normal((k, points // 2, d))
        z = z @ np.linalg.inv(np.linalg.cholesky(2 * z.mT @ z / points)).mT
        z = np.concatenate((z, -z), axis=1)
        jitter = RELATIVE_JITTER * (np.trace(c, axis1=1, axis2=2) + np.vecdot(m, m)) + MIN_JITTER
        root = np.linalg.cholesky(c + jitter[:, None, None] * self.identity)
        inputs = m[:, None] + z @ root.mT

        outputs, factor, unbiased = self._compress(inputs)
        if unbiased:
            errors = outputs - factor * inputs
            return Affine(factor * m, np.diag(factor)[None], errors.mT @ errors / points)

        # Since z has the covariance I, the least-squares slope in z is the mean of C(x) z'.
        mean = outputs.mean(axis=1)
        slope = outputs.mT @ z / points
        errors = outputs - mean[:, None] - z @ slope.mT
        return Affine(mean, slope @ np.linalg.inv(root), errors.mT @ errors / points)
