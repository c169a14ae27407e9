"""Convert sparse matrices and data frames to NumPy arrays, without importing their packages."""

from math import prod
from typing import Any

import numpy as np

from mpiddl.errors import BufferMismatch, ConfigurationError
from mpiddl.system.inputs.errors import quoted, quoted_list
from mpiddl.system.inputs.loading import notify

MAX_DENSE_ENTRIES = 50_000_000


def dense_arrays(features: Any, labels: Any) -> tuple[Any, Any]:
    """Return dense features (m, p) and labels (m,); other array-likes are passed through.

    Raises BufferMismatch if a column of a data frame is not numeric. Raises ConfigurationError if a
    value is missing, or a sparse matrix is too large to be made dense.
    """
    if hasattr(features, "iloc") and hasattr(labels, "iloc"):
        if len(features) == len(labels) and not features.index.equals(labels.index):
            notify("labels", "the index is not that of the features; rows are paired by position")

    if hasattr(features, "toarray"):
        features = _dense("features", features)
    elif hasattr(features, "columns") and len(features.columns):
        features = np.column_stack([_numeric_column(*column) for column in _columns(features)])

    if hasattr(labels, "toarray"):
        labels = _dense("labels", labels).squeeze()
    elif hasattr(labels, "columns"):
        if len(labels.columns) == 1:
            labels = _encode_labels(_columns(labels)[0][1])
    elif hasattr(labels, "to_numpy"):
        labels = _encode_labels(labels)
    return features, labels


def _dense(name: str, matrix: Any) -> Any:
    if prod(matrix.shape) > MAX_DENSE_ENTRIES:
        raise ConfigurationError(
            f"{name}: a sparse matrix of shape {matrix.shape} exceeds the limit of "
            f"{MAX_DENSE_ENTRIES:,} entries, zeros included, because standardising makes it dense: "
            "use fewer rows or columns"
        )
    return matrix.toarray()


def _columns(frame: Any) -> list[tuple[object, Any]]:
    if hasattr(frame, "items"):  # pandas, where names may repeat
        return list(frame.items())
    return [(name, frame[name]) for name in getattr(frame, "column_names", frame.columns)]


def _values(where: str, column: Any) -> Any:
    """Return a column in the plain dtype of its values; ConfigurationError if one is missing."""
    values = np.asarray(column)
    missing = column.isna() if hasattr(column, "isna") else [v is None or v != v for v in values]
    for row in np.flatnonzero(missing):
        raise ConfigurationError(
            f"{where}: the value at row position {row} is missing: fill it in or remove the row"
        )
    if values.dtype != object:
        return values
    has_text = any(isinstance(value, str) for value in values)  # dtype U would pad each text
    return np.array(values.tolist(), np.dtypes.StringDType() if has_text else None)


def _numeric_column(name: object, column: Any) -> Any:
    where = f"features, column {quoted(name)}"
    values = _values(where, column)
    if values.dtype.kind not in "fiub" or values.ndim != 1:
        raise BufferMismatch(
            f"{where}: expected numbers, got {quoted_list(values[:3])}: encode the column, for "
            "example with pandas.get_dummies, or drop it"
        )
    if str(name).startswith("Unnamed: "):
        notify(where, "this looks like a saved index, but is used as a feature")
    return values


def _encode_labels(column: Any) -> Any:
    """Return numeric labels unchanged, and text labels as their positions in sort order."""
    values = _values("labels", column)
    if values.dtype.kind not in "UT":
        return values
    classes, indices = np.unique(values, return_inverse=True)
    if len(classes) != 2:
        found = quoted_list(classes.tolist())
        raise ConfigurationError(f"labels: expected two classes, got {len(classes)}: {found}")
    return indices
