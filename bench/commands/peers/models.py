"""Equivalent mpiddl and PyTorch models, and synthetic images to train them on.

mpiddl's layers compute x W with channels last; PyTorch's compute W x with channels first.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from torch import nn

from mpiddl.arrays import Array, Purpose, stream
from mpiddl.problems.digits import cnn
from mpiddl.problems.network import Network
from mpiddl.problems.parts import Layer
from mpiddl.problems.parts.dense import perceptron

SIDE, CLASSES, SAMPLES, BATCH = 28, 10, 256, 64


class Model(NamedTuple):
    """A model implemented in both libraries."""

    name: str
    part: Callable[[], Layer]  # builds the mpiddl model
    module: Callable[[], Any]  # builds the PyTorch module
    sides: tuple[int, ...]  # of the image patch that each weight matrix acts on; 1 if not spatial

    def problem(self, workers: int) -> Network:
        """Return the model as a float32 problem."""
        rows, part = images(), self.part()
        name, kind = self.name, np.float32
        return Network(name, workers, 0, rows, rows, part, 0.0, batch=BATCH, dtype=kind)


def images() -> Array:
    """Return synthetic rows (m, p + 1): a class pattern plus noise, followed by the label."""
    random = stream(0, Purpose.PROBLEM)
    patterns = random.standard_normal((CLASSES, SIDE * SIDE))
    classes = random.integers(CLASSES, size=SAMPLES)
    noise = random.standard_normal((SAMPLES, SIDE * SIDE))
    return np.column_stack([(patterns[classes] + 3 * noise) / 4, classes])


def to_torch_layout(problem: Network, x: Array, sides: Sequence[int]) -> list[Array]:
    """Convert `x` (d,), alternating weights and biases, to PyTorch's parameter layout."""
    found, layout = [], problem.layout
    layers = [x[layout.span(k)].reshape(shape) for k, shape in enumerate(layout.shapes)]
    for matrix, bias, side in zip(layers[::2], layers[1::2], sides, strict=True):
        pixels = matrix.reshape(side, side, -1, matrix.shape[1]).transpose(3, 2, 0, 1)
        found += [np.ascontiguousarray(pixels), bias]
    return found


def _mlp() -> Any:
    hidden = nn.Linear(SIDE * SIDE, 512), nn.Tanh(), nn.Linear(512, 512), nn.Tanh()
    return nn.Sequential(*hidden, nn.Linear(512, CLASSES))


def _cnn() -> Any:
    first = nn.Conv2d(1, 8, 3, padding=1), nn.AvgPool2d(2), nn.Tanh()
    second = nn.Conv2d(8, 16, 3, padding=1), nn.AvgPool2d(2), nn.Tanh()
    last = nn.Flatten(), nn.Linear((SIDE // 4) ** 2 * 16, CLASSES)
    return nn.Sequential(nn.Unflatten(1, (1, SIDE, SIDE)), *first, *second, *last)


MODELS = (
    Model("MLP", partial(perceptron, SIDE * SIDE, 512, 512, CLASSES), _mlp, (1, 1, 1)),
    Model("CNN", partial(cnn, SIDE, 8, CLASSES), _cnn, (3, 3, SIDE // 4)),
)
