"""Loading of the bundled data sets, and preprocessing of user arrays.

Sources and licences: data/LICENSE-data.md.
"""

import os
from typing import Any, NamedTuple
lazy import lzma

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import BufferMismatch, ConfigurationError
from mpiddl.registry import unknown_message

# Avoid importlib.resources and pathlib: import time adds up with 32 ranks on one machine.
FOLDER = os.path.join(os.path.dirname(__file__), "data")
SCALINGS = ("standardised", "raw")  # of the features; the first is the default
MAX_RAW_VALUE = 1e10  # beside a larger feature, rounding hides the others from Newton's method


class Dataset(NamedTuple):
    """The `features` (m, p) of m samples, and their `labels` (m,): classes or targets."""

    features: Array
    labels: Array


def _file(name: str, ending: str) -> str:
    known = sorted(f.removesuffix(ending) for f in os.listdir(FOLDER) if f.endswith(ending))
    if name not in known:
        raise ConfigurationError(f"unknown data set {name!r}; available: {', '.join(known)}")
    return os.path.join(FOLDER, name + ending)


def load(name: str) -> Dataset:
    """Return the data set `name` as new arrays; ConfigurationError if it is unknown."""
    table = np.load(_file(name, ".npy"), allow_pickle=False)
    return Dataset(table["features"].copy(), table["labels"].copy())


def load_text(name: str) -> tuple[Array, str]:
    """Return the text `name` as character indices, uint8 (m,), and its alphabet."""
    with lzma.open(_file(name, ".txt.xz")) as file:
        alphabet, numbers = np.unique(np.frombuffer(file.read(), np.uint8), return_inverse=True)
    return numbers.astype(np.uint8), alphabet.tobytes().decode("ascii")


def as_float64(name: str, values: Any, axes: int) -> Array:
    """Return `values` as a new C-contiguous float64 array; the input is not touched.

    Raises BufferMismatch if the dtype is not real or a mask would be lost, and ConfigurationError
    unless there are `axes` axes, none empty. Messages call the array `name`.
    """
    array = np.asanyarray(values)
    if array.dtype.kind not in "fiub" or hasattr(array, "mask"):
        masked = "masked " if hasattr(array, "mask") else ""
        raise BufferMismatch(f"{name}: expected real floats or ints, got {masked}{array.dtype}")
    if array.ndim != axes or not array.size:
        raise ConfigurationError(f"{name}: expected {axes} axes, none empty, got {array.shape}")
    with np.errstate(over="ignore"):  # a long double may become inf, which is rejected later
        return np.array(array, dtype=np.float64, order="C", copy=True, subok=False)


def standardised(features: Any) -> Array:
    """Return `features` with columns of mean 0 and variance 1 (divided by m); a constant one is 0.

    The result (m, p) is new. Raises as `as_float64` does, and ConfigurationError if a column
    contains NaN, inf or values whose squares are out of range.
    """
    table = as_float64("features", features, 2)
    constant = (table == table[0]).all(axis=0)
    with np.errstate(over="ignore", invalid="ignore"):
        table -= table.mean(axis=0)
        deviation = table.std(axis=0)

    usable = np.isfinite(deviation) & (constant | (deviation > 0))
    for column in np.flatnonzero(~usable):
        raise ConfigurationError(
            f"column {column} of the features cannot be standardised: it holds a NaN, an inf or "
            "numbers whose squares overflow or underflow; drop or repair it"
        )

    table[:, constant] = 0.0  # discard the rounding error of the mean
    table /= np.where(constant, 1.0, deviation)
    return table


def scaled(features: Any, scaling: str) -> Array:
    """Return a new float64 array (m, p) of `features`, "standardised" or "raw" by `scaling`.

    Raises as `standardised` does, and ConfigurationError for a raw value that is too large.
    """
    if scaling not in SCALINGS:
        raise ConfigurationError(unknown_message("scaling", str(scaling), SCALINGS))
    if scaling == "standardised":
        return standardised(features)

    table = as_float64("features", features, 2)
    for column in np.flatnonzero(~(np.abs(table) < MAX_RAW_VALUE).all(axis=0)):
        raise ConfigurationError(
            f"column {column} of the features cannot be used raw: it holds a NaN or a number of "
            f"size {MAX_RAW_VALUE:g} or more; drop or rescale it"
        )
    return table


def label_signs(labels: Any) -> Array:
    """Return -1 for the smaller and +1 for the larger label; `labels` (m,) has two values."""
    values = as_float64("labels", labels, 1)
    classes, indices = np.unique(values, return_inverse=True)
    if len(classes) != 2 or np.isnan(classes).any():
        shown = ", ".join(f"{kind:g}" for kind in classes[:5])
        raise ConfigurationError(f"labels: expected two classes, got {len(classes)}: {shown}")
    return 2.0 * indices - 1.0


def signed_rows(features: Any, labels: Any, scaling: str = "standardised") -> Array:
    """Return y_k (a_k, 1): the `scaled` features and a column of ones, times the label's sign."""
    table = scaled(features, scaling)
    y = label_signs(labels)
    if len(table) != len(y):
        raise ConfigurationError(f"{len(table)} rows of features but {len(y)} labels")
    table *= y[:, np.newaxis]
    return np.column_stack((table, y))
