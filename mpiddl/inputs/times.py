"""Read the backward time of each layer from a list of numbers, a table, JSON or a NumPy array."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import numpy as np

from mpiddl.inputs import tables
from mpiddl.inputs.arrays import is_numpy, read_array
from mpiddl.inputs.errors import file_error, listed
from mpiddl.inputs.fields import TIME_UNITS, field_key, match_fields, parse_json
from mpiddl.inputs.loading import notify
from mpiddl.inputs.tables import Array, Table

__all__ = ["LayerTimes", "read_times", "seconds_by_layer"]

MAX_ROWS = 100_000
REMEDY = "Give the seconds in forward order, and write a line for every layer"
UNITS = {"": 1.0, **TIME_UNITS}
BACKWARD = {q + u: UNITS[u] for q in ("backward", "backwardtime", "bwd") for u in UNITS}
TIME = {q + u: UNITS[u] for q in ("", "time", "times", "duration") for u in UNITS if q + u}
FIELDS = {"backward": BACKWARD, "seconds": TIME}


@dataclass(frozen=True, eq=False)
class LayerTimes:
    """The times in a file, with the layers' `names` and the `lines` if it has them.

    `zero_first` is true if the first line is a bare 0, which pandas writes above a series.
    """

    path: Path
    seconds: Array
    names: Sequence[str] = ()
    lines: Sequence[int] = ()
    zero_first: bool = False


@lru_cache(maxsize=4)  # also keeps notices from repeating
def seconds_by_layer(times: LayerTimes, names: tuple[str, ...]) -> Array:
    """Return the seconds (L,) of the layers `names`; ConfigurationError if they do not fit."""
    path, seconds = times.path, times.seconds
    for k in np.flatnonzero(~(np.isfinite(seconds) & (seconds >= 0))).tolist():
        cause = f"time {k + 1} is {seconds[k]}, not a finite number of at least 0"
        raise file_error(path, times.lines[k] if times.lines else None, cause, REMEDY)
    if times.zero_first and len(seconds) == len(names) + 1:
        notify(path, f"the 0 in line {times.lines[0]} is read as a column name")
        return seconds[1:]
    if len(seconds) != len(names):
        raise file_error(path, None, f"{len(seconds)} times for {len(names)} layers", REMEDY)
    rows = {name: row for row, name in enumerate(times.names)}
    if len(rows) == len(names) and rows.keys() == set(names):
        return seconds[[rows[name] for name in names]]
    if rows and tuple(times.names) != names:
        notify(path, f"the model's layers are named {listed(names)}; the rows are used in order")
    return seconds


def read_times(path: Path, data: bytes) -> LayerTimes:
    """Parse a file of layer times; ConfigurationError if it is malformed or ambiguous."""
    if is_numpy(path, data):
        array = read_array(path, data, MAX_ROWS)
        if array.squeeze().ndim > 1:
            raise file_error(path, None, f"the array has shape {array.shape}", "Save a vector")
        return LayerTimes(path, array.ravel().astype(np.float64))
    text = tables.without_comments(_uncommented_header(tables.decode(path, data)))
    if text.lstrip().startswith(("[", "{")):
        document = parse_json(path, text)
        names = list(document) if isinstance(document, dict) else []
        values = [document[name] for name in names] or document
        if not all(type(value) in (int, float) and abs(value) < 1e300 for value in values):
            raise file_error(path, None, "expected one number for each layer", REMEDY)
        return LayerTimes(path, np.array(list(values), np.float64), names)
    table = tables.parse_table(
        path,
        text,
        max_rows=MAX_ROWS,
        max_cells=20 * MAX_ROWS,
        names=(*BACKWARD, "seconds", "time"),
        separator=_separator(path, text),
        numeric_header=False,
    )
    notify(path, *table.notices)
    return _from_table(table)


def _uncommented_header(text: str) -> str:
    """Keep a first line such as ``# time_ms``, which numpy.savetxt writes as a comment."""
    first, _, rest = text.partition("\n")
    names, row = first.lstrip("# "), tables.without_comments(rest.partition("\n")[0])
    if first.startswith("#") and row.strip():
        width = len(re.split(r"[,;\s]+", row.strip()))
        cells = re.split(r"[,;\s]+", names.strip()) if width > 1 else [names]
        several_rows = width == 1 or "\n" in rest.strip()  # one row holds a time for each layer
        if several_rows and len(cells) == width and {*map(field_key, cells)} & {*BACKWARD, *TIME}:
            return f"{names}\n{rest}"
    return text


def _separator(path: Path, text: str) -> str | None:
    """Return a separator that keeps the decimal commas of a single column; None to detect one."""
    lines = tables.split_lines(path, text, MAX_ROWS)[0]
    cells = [line.text.strip() for line in lines]
    first = next((k for k, cell in enumerate(cells) if tables.is_numeric(cell)), len(cells))
    numbers = cells[first:]
    if not numbers or not all(tables.is_numeric(c) and len(c.split()) == 1 for c in numbers):
        return None
    if first and "," in cells[first - 1] and all("," in cell for cell in numbers):
        return None  # the header has two columns
    if all("," in cell for cell in numbers) and _counts([c.partition(",")[0] for c in numbers]):
        cause = "the comma may mark decimals or follow a row number"
        raise file_error(path, lines[first].number, cause, "Use decimal points")
    return ";"


def _counts(cells: list[str]) -> bool:
    """Whether the cells number several rows, from 0 or from 1."""
    return len(cells) > 1 and any(cells == [str(k + i) for i in range(len(cells))] for k in (0, 1))


def _from_table(table: Table) -> LayerTimes:
    path, (rows, width) = table.path, table.cells.shape
    numeric = [j for j in range(width) if any(map(tables.is_numeric, table.cells[:, j]))]
    if rows == 1 and len(numeric) == width and not table.header:
        return LayerTimes(path, np.concatenate([table.numbers(j) for j in numeric]))
    index = [j for j in numeric[:-1] if _counts(table.cells[:, j].tolist()) or table.is_index(j)]
    labels = [j for j in range(width) if j not in numeric and table.cells[0, j]][:1]
    named = match_fields(path, table.header_line, table.header, FIELDS)
    column, unit = named.get("backward", named.get("seconds")), 1.0
    if column is not None:
        unit = (BACKWARD | TIME)[field_key(table.header[column])]
    else:
        candidates = [j for j in numeric if j not in index]
        unnamed = ("", "0", "1", "x", "v1", "value")  # the defaults of pandas and R
        if len(candidates) != 1 or (
            table.header and field_key(table.header[candidates[0]]) not in unnamed
        ):
            first = listed(table.header or table.cells[0].tolist())
            cause = f"cannot tell which of the columns {first} holds the backward times"
            line = table.header_line or table.lines[0]
            raise file_error(path, line, cause, "Name that column seconds, ms or us")
        column = candidates[0]
    notify(path, *table.unused([column, *index, *labels]))
    names = table.cells[:, labels[0]].tolist() if labels else ()
    zero_first = width == 1 and not table.header and table.cells[0, 0] == "0"
    return LayerTimes(path, unit * table.numbers(column), names, table.lines, zero_first)
