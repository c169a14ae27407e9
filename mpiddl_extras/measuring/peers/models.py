"""Equivalent mpiddl and PyTorch models, and synthetic images to train them on.

mpiddl's layers compute x W with channels last; PyTorch's compute W x with channels first.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from torch import nn

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.problems.digits import cnn
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Layer
from mpiddl.problems.parts.dense import perceptron

IMAGE_SIDE = 28
CLASSES = 10
SAMPLES = 256
BATCH = 64


class ModelPair(NamedTuple):
    """A model implemented in both libraries."""

    name: str
    make_numpy: Callable[[], Layer]
    make_torch: Callable[[], Any]
    patch_sizes: tuple[int, ...]  # side of the input patch of each weight matrix; 1 if not spatial

    def problem(self, workers: int) -> NeuralNetwork:
        """Return the model as a float32 problem."""
        name = self.name
        rows = images()
        model = self.make_numpy()
        return NeuralNetwork(
            name, workers, 0, rows, rows, model, 0.0, batch=BATCH, dtype=np.float32
        )


def images() -> Array:
    """Return synthetic rows (m, p + 1): a class pattern plus noise, followed by the label."""
    random = random_stream(0, Purpose.PROBLEM)
    patterns = random.standard_normal((CLASSES, IMAGE_SIDE**2))
    classes = random.integers(CLASSES, size=SAMPLES)
    noise = random.standard_normal((SAMPLES, IMAGE_SIDE**2))
    return np.column_stack([(patterns[classes] + 3 * noise) / 4, classes])


def to_torch_layout(problem: NeuralNetwork, x: Array, patch_sizes: Sequence[int]) -> list[Array]:
    """Convert `x` (d,), alternating weights and biases, to PyTorch's parameter layout."""
    converted = []
    layout = problem.layout
    layers = [x[layout.span(k)].reshape(shape) for k, shape in enumerate(layout.shapes)]
    for matrix, bias, side in zip(layers[::2], layers[1::2], patch_sizes, strict=True):
        pixels = matrix.reshape(side, side, -1, matrix.shape[1]).transpose(3, 2, 0, 1)
        converted += [np.ascontiguousarray(pixels), bias]
    return converted


def _mlp() -> Any:
    hidden = nn.Linear(IMAGE_SIDE**2, 512), nn.Tanh(), nn.Linear(512, 512), nn.Tanh()
    return nn.Sequential(*hidden, nn.Linear(512, CLASSES))


def _cnn() -> Any:
    first = nn.Conv2d(1, 8, 3, padding=1), nn.AvgPool2d(2), nn.Tanh()
    second = nn.Conv2d(8, 16, 3, padding=1), nn.AvgPool2d(2), nn.Tanh()
    last = nn.Flatten(), nn.Linear((IMAGE_SIDE // 4) ** 2 * 16, CLASSES)
    return nn.Sequential(nn.Unflatten(1, (1, IMAGE_SIDE, IMAGE_SIDE)), *first, *second, *last)


MODELS = (
    ModelPair("MLP", partial(perceptron, IMAGE_SIDE**2, 512, 512, CLASSES), _mlp, (1, 1, 1)),
    ModelPair("CNN", partial(cnn, IMAGE_SIDE, 8, CLASSES), _cnn, (3, 3, IMAGE_SIDE // 4)),
)
