"""Curves that NumPy has saved, as the text of a table. Nothing is unpickled."""

import csv
import io
import math
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import IO
from zipfile import ZipFile

import numpy as np

from mpiddl.inputs.arrays import NPY_MAGIC, READ_ERRORS, ZIP_MAGIC, array_header
from mpiddl.inputs.errors import check_size, file_error, quoted, quoted_list
from mpiddl.inputs.tables import Array, normalized
from theory.questions.logs.names import QUANTITIES, is_held_out, is_loss, is_round, role_of

MAX_ENTRIES = 8_000_000  # of all arrays; as text, they are about as large as the largest log
ENTRY_BYTES = 8  # a wider entry, such as a text or a record, counts as several
FIRST_NAME_BYTES = 400  # within which an archive names its first file
UNNAMED = re.compile(r"(arr_\d+)?")  # as numpy.savez calls its positional arguments


def holds_arrays(data: bytes) -> bool:
    """Whether these are the contents of an .npy or .npz file."""
    is_archive = data.startswith(ZIP_MAGIC) and b".npy" in data[:FIRST_NAME_BYTES]
    return is_archive or data.startswith(NPY_MAGIC)


def arrays_as_text(path: Path, data: bytes, chosen: Collection[str]) -> tuple[str, list[str]]:
    """Return the arrays as a table, and notices. `chosen` are the names that the user has given."""
    try:
        arrays = dict(_arrays(path, data))
    except READ_ERRORS as error:
        cause = f"the arrays cannot be read ({error})"
        raise file_error(path, None, cause, "Check that the file is complete") from error

    used = _arrays_of_curve(path, arrays, chosen)
    text = io.StringIO()
    writer = csv.writer(text, delimiter="\t", lineterminator="\n")
    first, *others = used.values()
    if first.ndim == 1 and not all(map(UNNAMED.fullmatch, used)):
        writer.writerow(used)
    writer.writerows(first if first.ndim == 2 else zip(first, *others, strict=True))

    unused = [name for name in arrays if name not in used]
    return text.getvalue(), [f"arrays not used: {quoted_list(unused)}"] if unused else []


def _files(data: bytes) -> Iterator[tuple[str, IO[bytes]]]:
    """Yield each array's name and its open file."""
    if data.startswith(NPY_MAGIC):
        yield "", io.BytesIO(data)
        return
    with ZipFile(io.BytesIO(data)) as archive:
        for name in archive.namelist():
            with archive.open(name) as file:
                yield name.removesuffix(".npy"), file


def _arrays(path: Path, data: bytes) -> Iterator[tuple[str, Array | None]]:
    """Yield each array by name, or each field of its records. One of Python objects is None."""
    entries = 0
    for name, file in _files(data):
        shape, dtype = array_header(file)
        entries += math.prod(shape) * max(1, dtype.itemsize // ENTRY_BYTES)
        check_size(path, entries, MAX_ENTRIES, "entries")
        if dtype.hasobject:
            yield name, None
            continue

        array = np.lib.format.read_array(file, allow_pickle=False).squeeze()
        if dtype.names:
            yield from ((field, array[field]) for field in dtype.names)
        else:
            yield name, array


def _arrays_of_curve(
    path: Path, arrays: Mapping[str, Array | None], chosen: Collection[str]
) -> dict[str, Array]:
    """Return one matrix, or vectors of one length. Settings and weights are left out."""
    objects = [name for name, array in arrays.items() if array is None]
    if len(objects) == len(arrays) or any(_is_needed(name, chosen) for name in objects):
        cause = "the curve is an array of Python objects, which are not loaded"
        raise file_error(path, None, cause, "Save numbers, as in numpy.savez(file, loss=losses)")

    series = {name: x for name, x in arrays.items() if x is not None and x.size > 1}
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


def _is_needed(name: str, chosen: Collection[str]) -> bool:
    """Whether a verdict would depend on the column of this name."""
    is_known = role_of(name) in ("step", "seed", "lr", *QUANTITIES) or is_round(name)
    is_training_loss = is_loss(name) and not is_held_out(name)
    return is_known or is_training_loss or normalized(name) in map(normalized, chosen)
