"""Classifiers for 8 x 8 images of handwritten digits.

`digits` is softmax regression, with d = 650:

    f(x) = (1/m) sum_k (log sum_c exp(z_c) - z_y) + (lam/2) |x|^2      z = (a_k, 1) X, X (65, 10)

A fixed permutation, independent of the seed, splits the 1797 images into 1437 for training and 360
for testing. The a_k are the pixels minus the mean training image, scaled to a mean square of 1 on
the training set. The data is E. Alpaydin, C. Kaynak, "Optical Recognition of Handwritten Digits",
UCI Machine Learning Repository, 1998; see data/LICENSE-data.md for its source and licence.
The constants are derived in tabular.py.

Three nonconvex networks use the same split. Their only known constant is the heterogeneity
zeta2, for replicated data.

`digits_mlp` is a 64 - 32 - 10 tanh network, with d = 2410 in four layers.

`digits_cnn` has two stages of 3 x 3 convolution, 2 x 2 average pooling and tanh, with 4 and 8
filters, and then a dense layer; d = 666 in six layers.

`digits_resnet` has d = 826 in eighteen mostly tiny layers, a test case for tensor fusion and
scheduling. It normalises over the channels of each pixel, not over the batch (see parts/norm.py):

    convolution - pool - blocks - pool - norm - dense
    block: a + convolution(tanh(convolution(norm(a))))

Source  Y. LeCun, L. Bottou, Y. Bengio, P. Haffner, "Gradient-based learning applied to document
        recognition", Proceedings of the IEEE 1998 (digits_cnn);  K. He, X. Zhang, S. Ren, J. Sun,
        "Identity mappings in deep residual networks", ECCV 2016.  arXiv:1603.05027 (digits_resnet)
"""

from functools import cache
from typing import Any

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.problems import problems
from mpiddl.problems.datasets import load
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts import Sequential
from mpiddl.problems.parts.convolution import Convolution
from mpiddl.problems.parts.dense import Dense, perceptron
from mpiddl.problems.parts.norm import LayerNorm
from mpiddl.problems.parts.pool import AvgPool, Reshape
from mpiddl.problems.parts.residual import Residual
from mpiddl.problems.parts.tanh import Tanh
from mpiddl.problems.tabular import SoftmaxRegression
from mpiddl.system.validation import require_integer, require_number

CLASSES = 10
TRAINING_ROWS = 1437


@cache
def digits_rows() -> tuple[Array, Array]:
    """Return the training rows (1437, 65) and test rows (360, 65), float64, with the digit last.

    The arrays are cached per process and read-only.
    """
    features, digits = load("digits")
    rows = np.column_stack((features, digits)).astype(np.float64)
    rows = rows[random_stream(0, Purpose.PROBLEM).permutation(len(rows))]
    training = rows[:TRAINING_ROWS, :-1]
    rows[:, :-1] -= training.mean(axis=0)
    rows[:, :-1] /= np.sqrt(np.mean(training * training))
    rows.flags.writeable = False
    return rows[:TRAINING_ROWS], rows[TRAINING_ROWS:]


@problems.register("digits")
class Softmax(SoftmaxRegression):
    """Softmax regression on 1437 real images of digits: strongly convex, tested on 360 others.

    `lam` is the weight of the penalty, above 0: without it the minimiser is not unique. `options`
    are sharding, batch (16 by default), sort, zeta2 and dtype, see `SampledProblem`.
    """

    def __init__(self, workers: int, seed: int, *, lam: float = 1e-2, **options: Any) -> None:
        super().__init__("digits", workers, seed, *digits_rows(), lam=lam, **options)


def cnn(side: int, filters: int, classes: int) -> Sequential:
    """Return the `digits_cnn` model for one-channel square images; `side` is a multiple of 4."""
    features = (side // 4) ** 2 * 2 * filters
    return Sequential(
        Reshape(side, side, 1),
        Convolution(1, filters, first=True),
        AvgPool(),
        Tanh(),
        Convolution(filters, 2 * filters),
        AvgPool(),
        Tanh(),
        Reshape(features),
        Dense(features, classes),
    )


@problems.register("digits_cnn")
def digits_cnn(
    workers: int, seed: int, *, filters: int = 4, lam: float = 0.0, **options: Any
) -> NeuralNetwork:
    """A small convolutional network on the images of digits, in six layers.

    Uses `filters` filters in the first convolution and the penalty (lam/2) |x|^2. `options` as in
    `NeuralNetwork`.
    """
    rows, held_out = digits_rows()
    model = cnn(8, require_integer("filters", filters, 1), CLASSES)
    lam = require_number("lam", lam)
    return NeuralNetwork("digits_cnn", workers, seed, rows, held_out, model, lam, **options)


@problems.register("digits_mlp")
def digits_mlp(
    workers: int, seed: int, *, hidden: int = 32, lam: float = 0.0, **options: Any
) -> NeuralNetwork:
    """A small network on the images of digits, in four layers: not convex, tested on 360 others.

    Uses `hidden` hidden units and the penalty (lam/2) |x|^2. `options` as in `NeuralNetwork`.
    """
    rows, held_out = digits_rows()
    model = perceptron(rows.shape[1] - 1, require_integer("hidden", hidden, 1), CLASSES)
    lam = require_number("lam", lam)
    return NeuralNetwork("digits_mlp", workers, seed, rows, held_out, model, lam, **options)


def _block(width: int) -> Residual:
    branch = LayerNorm(width), Convolution(width, width), Tanh(), Convolution(width, width)
    return Residual(Sequential(*branch))


@problems.register("digits_resnet")
def digits_resnet(
    workers: int, seed: int, *, filters: int = 4, blocks: int = 2, lam: float = 0.0, **options: Any
) -> NeuralNetwork:
    """A small residual network on the images of digits, in eighteen layers.

    Uses `blocks` residual blocks, `filters` filters per convolution and the penalty (lam/2) |x|^2.
    `options` as in `NeuralNetwork`.
    """
    rows, held_out = digits_rows()
    width = require_integer("filters", filters, 1)
    model = Sequential(
        Reshape(8, 8, 1),
        Convolution(1, width, first=True),
        AvgPool(),
        *(_block(width) for _ in range(require_integer("blocks", blocks, 1))),
        AvgPool(),
        LayerNorm(width),
        Reshape(4 * width),
        Dense(4 * width, CLASSES),
    )

    lam = require_number("lam", lam)
    return NeuralNetwork("digits_resnet", workers, seed, rows, held_out, model, lam, **options)
