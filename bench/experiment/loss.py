"""The function that an experiment minimizes: a linear model's mean loss, and a penalty.

    ridge       (W / 2) sum_j x_j^2
    nonconvex   W sum_j x_j^2 / (1 + x_j^2)

The model x is a flat vector: the matrix (features, classes) row by row, with the bias last.
"""

from dataclasses import dataclass
from functools import cached_property

import numpy as np
lazy from scipy.optimize import minimize

from bench.inputs.dataset import Dataset
from mpiddl.arrays import Array
from mpiddl.problems.datasets import label_signs, scaled
from theory.curves.objective import LinearModel


class BuiltInData(Dataset):
    """The rows of a registered problem, whose scaling is no option."""


@dataclass(frozen=True)
class Loss:
    """The loss on all rows of `data`. The other fields are the options of `predict`."""

    data: Dataset
    features: str
    targets: str
    bias: str
    penalty: str
    ridge: float

    @cached_property
    def model(self) -> LinearModel:
        """The linear model without the penalty, as if one worker had all rows."""
        features = scaled(self.data.features, self.features)
        if self.bias != "none":
            features = np.column_stack((features, np.ones(len(features))))

        kind = self.data.loss
        targets = self.data.labels
        if kind == "logistic" or self.targets == "signs":
            targets = label_signs(targets)
        elif kind == "least_squares":
            targets = scaled(targets[:, None], self.targets)[:, 0]

        outputs = int(targets.max()) + 1 if kind == "softmax" else 1
        zero = np.zeros(features.shape[1] * outputs)
        return LinearModel(kind, features, targets, [np.arange(len(features))], 1, 0.0, zero)

    @cached_property
    def _weights(self) -> Array:
        """The penalty's weight W for each parameter."""
        weights = np.full(self.model.d, self.ridge)
        if self.bias == "free":
            weights[-self.model.outputs :] = 0
        return weights

    def penalty_value(self, x: Array) -> Array:
        """Return the penalty (...) of the models x (..., d)."""
        terms = x**2 / (1 + x**2) if self.penalty == "nonconvex" else x**2 / 2
        return terms @ self._weights

    def penalty_gradient(self, x: Array) -> Array:
        """Return the penalty's gradient at the models x (..., d)."""
        return self._weights * (2 * x / (1 + x**2) ** 2 if self.penalty == "nonconvex" else x)

    def on_rows(self, x: Array, rows: Array, shares: Array) -> Array:
        """Return the loss (...) of models x (..., d) on `rows` (..., b), which have `shares`."""
        _, outputs, targets = self._forward(x, rows)
        return np.vecdot(self.model.phi(outputs, targets), shares)

    def gradient_on_rows(self, x: Array, rows: Array, shares: Array) -> Array:
        """Return the gradient (..., d) of `on_rows`."""
        features, outputs, targets = self._forward(x, rows)
        slopes = self.model.dphi(outputs, targets) * shares[..., None]
        return (features.mT @ slopes).reshape(x.shape)

    def _forward(self, x: Array, rows: Array) -> tuple[Array, Array, Array]:
        """Return the features, the outputs and the targets of `rows`."""
        features = self.model.features.take(rows, axis=0)
        outputs = features @ x.reshape(*x.shape[:-1], -1, self.model.outputs)
        return features, outputs, self.model.targets.take(rows, axis=0)

    @cached_property
    def minimum(self) -> float:
        """The least loss f*, with the penalty. A nonconvex penalty gives a local minimum."""
        model = self.model

        # Raw features can differ widely in size, so each parameter gets its own unit.
        squares = np.vecdot(model.features, model.features, axis=0) / len(model.features)
        units = 1 / np.sqrt(squares.repeat(model.outputs) + self._weights + 1e-30)

        def value_and_gradient(scaled_model: Array) -> tuple[float, Array]:
            x = units * scaled_model[None]
            gradient = model.gradient(x) + self.penalty_gradient(x)
            return (model.loss(x) + self.penalty_value(x))[0], units * gradient[0]

        options = {"ftol": 1e-15, "gtol": 1e-12, "maxcor": 40, "maxiter": 2000}
        found = minimize(value_and_gradient, model.x0, jac=True, method="L-BFGS-B", options=options)
        return float(found.fun)
