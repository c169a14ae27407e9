"""Fashion-MNIST: 70,000 grey images of clothes, 28 x 28 pixels, in ten classes.

Source  H. Xiao, K. Rasul, R. Vollgraf, "Fashion-MNIST: a novel image dataset for benchmarking
        machine learning algorithms", 2017.  arXiv:1708.07747 (MIT licence)

The data (30 MB) is not bundled. It is read from the folder of the Debian package
dataset-fashion-mnist, or from the folder in `MPIDDL_FASHION_MNIST`. Any data set with MNIST's
format and file names also works.

Format  gzip; big-endian int32: 2048 + number of axes, then the length of each; then bytes

`fashion_cnn` is the convolutional network of digits.py on 28 x 28 pixels: d = 4,266 in six layers.
`fashion_mlp` is a 784 - 32 - 10 tanh network: d = 25,450 in four layers, nearly all in the first.
The only known constant is the heterogeneity zeta2, for replicated data.
"""

import gzip
import os
from functools import cache
from math import prod
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.problems.digits import cnn
from mpiddl.problems.network import NeuralNetwork
from mpiddl.problems.parts.dense import perceptron
from mpiddl.system.validation import require_integer, require_number

CLASSES = 10
SIDE = 28
FOLDER = "/usr/share/datasets/fashion-mnist"
FOLDER_ENV = "MPIDDL_FASHION_MNIST"
# of the training pixels, scaled to [0, 1]
MEAN = 0.2860
DEVIATION = 0.3530


def fashion_rows(images: int) -> tuple[Array, Array]:
    """Return the training and test rows, float32 (m, 785), with the class last.

    Takes the first `images`, at most, of the 60,000 training and 10,000 test images, and
    standardises the pixels. The arrays are cached per process and read-only. Raises
    ConfigurationError if the data is missing or corrupt.
    """
    folder = os.environ.get(FOLDER_ENV) or FOLDER
    return _rows(folder, "train", images), _rows(folder, "t10k", images)


@cache
def _rows(folder: str, part: str, images: int) -> Array:
    pixels = _read(os.path.join(folder, f"{part}-images-idx3-ubyte.gz"), (SIDE, SIDE), images)
    rows = np.empty((len(pixels), SIDE * SIDE + 1), dtype=np.float32)
    rows[:, :-1] = pixels.reshape(len(pixels), -1)
    rows[:, :-1] -= 255 * MEAN
    rows[:, :-1] /= 255 * DEVIATION
    rows[:, -1] = _read(os.path.join(folder, f"{part}-labels-idx1-ubyte.gz"), (), images)
    rows.flags.writeable = False
    return rows


def _read(path: str, shape: tuple[int, ...], limit: int) -> Array:
    """Return the first entries of a file, uint8 (at most `limit`, *shape)."""
    try:
        with gzip.open(path) as file:
            magic, count, *found = np.frombuffer(file.read(8 + 4 * len(shape)), ">i4").tolist()
            count = min(count, limit)
            entries = np.frombuffer(file.read(count * prod(shape)), np.uint8)

        if magic != 2049 + len(shape) or tuple(found) != shape:
            raise ValueError(f"expected entries of {shape} bytes, found {tuple(found)}")
        return entries.reshape(count, *shape)
    except (OSError, EOFError, ValueError) as error:
        raise ConfigurationError(
            f"Fashion-MNIST cannot be read ({path}: {error}): install Debian's package "
            f"dataset-fashion-mnist, or set {FOLDER_ENV} to a folder with its four files"
        ) from error


@problems.register("fashion_cnn")
def fashion_cnn(
    workers: int,
    seed: int,
    *,
    images: int = 500,
    filters: int = 4,
    lam: float = 0.0,
    **options: Any,
) -> NeuralNetwork:
    """A convolutional network on Fashion-MNIST, which must be installed separately.

    Uses up to `images` of the 60,000 training and of the 10,000 test images, `filters` filters in
    the first convolution and the penalty (lam/2) |x|^2. `options` as in `NeuralNetwork`.
    """
    model = cnn(SIDE, require_integer("filters", filters, 1), CLASSES)
    lam = require_number("lam", lam)
    rows, held_out = fashion_rows(require_integer("images", images, 1))
    return NeuralNetwork("fashion_cnn", workers, seed, rows, held_out, model, lam, **options)


@problems.register("fashion_mlp")
def fashion_mlp(
    workers: int,
    seed: int,
    *,
    images: int = 2000,
    hidden: int = 32,
    depth: int = 1,
    lam: float = 0.0,
    **options: Any,
) -> NeuralNetwork:
    """A multilayer perceptron on Fashion-MNIST, which must be installed separately.

    Uses up to `images` of the 60,000 training and of the 10,000 test images, `depth` hidden layers
    of `hidden` units and the penalty (lam/2) |x|^2. `options` as in `NeuralNetwork`.
    """
    widths = [require_integer("hidden", hidden, 1)] * require_integer("depth", depth, 1)
    model = perceptron(SIDE * SIDE, *widths, CLASSES)
    lam = require_number("lam", lam)
    rows, held_out = fashion_rows(require_integer("images", images, 1))
    return NeuralNetwork("fashion_mlp", workers, seed, rows, held_out, model, lam, **options)
