"""Curves that NumPy has saved, as the text of a table. Nothing is unpickled."""

import csv
import io
import math
import re
from collections.abc import Collection, Iterator, Mapping
from functools import cache, partial
from pathlib import Path

from mpiddl.system.inputs.arrays import (
    NPY_MAGIC,
    READ_ERRORS,
    ZIP_MAGIC,
    StoredArray,
    stored_arrays,
)
from mpiddl.system.inputs.errors import check_size, file_error, quoted, quoted_list
from mpiddl.system.inputs.tables import Array, normalized
from mpiddl_extras.logs.reading.documents import MAX_ROWS
from mpiddl_extras.logs.reading.formats import MAX_BYTES, MAX_CELLS
from mpiddl_extras.logs.reading.names import QUANTITIES, is_held_out, is_loss, is_round, role_of

UNNAMED = re.compile(r"(arr_\d+)?")  # as numpy.savez calls its positional arguments


def holds_arrays(data: bytes) -> bool:
    """Whether these are the contents of an .npy file or of an archive, such as an .npz file."""
    return data.startswith((NPY_MAGIC, ZIP_MAGIC))


def arrays_as_text(path: Path, data: bytes, chosen: Collection[str]) -> tuple[str, list[str]]:
    """Return the arrays as a table, and notices. `chosen` are the names that the user has given."""
    try:
        arrays = dict(_columns(path, stored_arrays(path, data)))
        used = _arrays_of_curve(path, arrays, chosen)
        _check_table(path, [*used.values()])
        first, *others = (array.load().squeeze() for array in used.values())
    except READ_ERRORS as error:
        cause = f"the arrays cannot be read ({error})"
        raise file_error(path, None, cause, "Check that the file is complete") from error

    text = io.StringIO()
    writer = csv.writer(text, delimiter="\t", lineterminator="\n")
    if first.ndim == 1 and not all(map(UNNAMED.fullmatch, used)):
        writer.writerow(used)
    writer.writerows(first if first.ndim == 2 else zip(first, *others, strict=True))

    unused = [name for name in arrays if name not in used]
    return text.getvalue(), [f"arrays not used: {quoted_list(unused)}"] if unused else []


def _columns(path: Path, arrays: Mapping[str, StoredArray]) -> Iterator[tuple[str, StoredArray]]:
    """Yield each array by name, or each field of its records, without axes of length 1."""

    def squeezed(shape: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(length for length in shape if length != 1)

    @cache
    def records(name: str) -> Array:
        shape, dtype, load = arrays[name]
        check_size(path, math.prod(shape) * dtype.itemsize, MAX_BYTES, "bytes")
        return load()

    def field_of(name: str, field: str) -> Array:
        return records(name)[field]

    for name, (shape, dtype, load) in arrays.items():
        if not dtype.names or dtype.hasobject:
            yield name, StoredArray(squeezed(shape), dtype, load)
            continue
        for field in dtype.names:
            field_shape = squeezed(shape + dtype[field].shape)
            yield field, StoredArray(field_shape, dtype[field].base, partial(field_of, name, field))


def _arrays_of_curve(
    path: Path, arrays: Mapping[str, StoredArray], chosen: Collection[str]
) -> dict[str, StoredArray]:
    """Return one matrix, or vectors of one length. Settings and weights are left out."""
    if not arrays:
        raise file_error(path, None, "the archive holds no NumPy array", "Export the curve as CSV")
    objects = [name for name, array in arrays.items() if array.dtype.hasobject]
    if len(objects) == len(arrays) or any(_is_needed(name, chosen) for name in objects):
        cause = "the curve is an array of Python objects, which are not loaded"
        raise file_error(path, None, cause, "Save numbers, as in numpy.savez(file, loss=losses)")

    series = {n: x for n, x in arrays.items() if not x.dtype.hasobject and math.prod(x.shape) > 1}
    needed = [array for name, array in series.items() if _is_needed(name, chosen)]
    shapes = {array.shape for array in needed or series.values()}
    used = {name: array for name, array in series.items() if array.shape in shapes}

    most_dimensions = 2 if len(used) == 1 else 1
    if len(shapes) != 1 or len(*shapes) > most_dimensions:
        found = ", ".join(f"{quoted(name)} {array.shape}" for name, array in used.items())
        cause = f"the arrays of numbers are not the columns of one table ({found or 'none'})"
        remedy = "Save vectors of one length, as in numpy.savez(file, step=steps, loss=losses)"
        raise file_error(path, None, cause, remedy)
    return used


def _check_table(path: Path, arrays: list[StoredArray]) -> None:
    """Refuse arrays of one shape that lie the other way or are too large, before they load."""
    shape = arrays[0].shape
    if shape[0] < shape[-1]:
        cause = f"the matrix of shape {shape} has more columns than rows, but each row is one step"
        raise file_error(path, None, cause, "Save its transpose, or each run in a file of its own")
    size = math.prod(shape)
    check_size(path, shape[0], MAX_ROWS, "rows")
    check_size(path, size * len(arrays), MAX_CELLS, "cells")
    check_size(path, size * sum(array.dtype.itemsize for array in arrays), MAX_BYTES, "bytes")


def _is_needed(name: str, chosen: Collection[str]) -> bool:
    """Whether a verdict would depend on the column of this name."""
    is_known = role_of(name) in ("step", "seed", "lr", *QUANTITIES) or is_round(name)
    is_training_loss = is_loss(name) and not is_held_out(name)
    return is_known or is_training_loss or normalized(name) in map(normalized, chosen)
