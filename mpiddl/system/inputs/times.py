"""Read the backward time of each layer from a list of numbers, a table, JSON or a NumPy array."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

import numpy as np

from mpiddl.system.inputs import tables
from mpiddl.system.inputs.arrays import is_numpy, read_array
from mpiddl.system.inputs.errors import check_size, file_error, quoted, quoted_list
from mpiddl.system.inputs.fields import TIME_UNITS, field_key, match_fields, parse_json
from mpiddl.system.inputs.loading import notify
from mpiddl.system.inputs.tables import Array, Table

MAX_ROWS = 100_000
MAX_BYTES = 160_000_000
REMEDY = "Give the seconds in forward order, and write a line for every layer"
UNITS: dict[str, float | None] = {"": None, **TIME_UNITS}
BACKWARD_KEYS = {q + u: UNITS[u] for q in ("backward", "backwardtime", "bwd") for u in UNITS}
TIME_KEYS = {q + u: UNITS[u] for q in ("", "time", "times", "duration") for u in UNITS if q + u}
FIELDS = {"backward": BACKWARD_KEYS, "seconds": TIME_KEYS}
SUBSECOND = "|".join(unit for unit, seconds in TIME_UNITS.items() if seconds < 1)
UNIT_DECLARATION = re.compile(  # matches a `field_key`
    rf"(?:layers?|name|backward|bwd|pass|times?|durations?|units?|per|are|in)*({SUBSECOND}|seconds)"
)
OTHER_UNITS = r"(milli|micro|nano)s(ec\w*)?|[mun]secs|minutes|hours|\\xb5s"  # the last is undecoded
UNIT_MENTION = re.compile(rf"(?i)(?<![^\W\d_])({SUBSECOND}|{OTHER_UNITS})(?![^\W_])")


@dataclass(frozen=True, eq=False)
class LayerTimes:
    """The times in a file, with the layers' `names` and the `lines` if it has them.

    A bare 0 in the first line may be the name that pandas writes above a series.
    """

    path: Path
    seconds: Array
    names: Sequence[str] = ()
    lines: Sequence[int] = ()
    starts_with_zero: bool = False


@lru_cache(maxsize=4)  # also keeps notices from repeating
def seconds_by_layer(times: LayerTimes, names: tuple[str, ...]) -> Array:
    """Return the seconds (L,) of the layers `names`; ConfigurationError if they do not fit."""
    path = times.path
    seconds = times.seconds
    for k in np.flatnonzero(~(np.isfinite(seconds) & (seconds >= 0))).tolist():
        cause = f"time {k + 1} is {seconds[k]}, not a finite number of at least 0"
        raise file_error(path, times.lines[k] if times.lines else None, cause, REMEDY)

    if times.starts_with_zero and len(seconds) == len(names) + 1:
        notify(path, f"the 0 in line {times.lines[0]} is read as a column name")
        return seconds[1:]
    if len(seconds) != len(names):
        raise file_error(path, None, f"{len(seconds)} times for {len(names)} layers", REMEDY)

    rows = {name: row for row, name in enumerate(times.names)}
    if len(rows) == len(names) and rows.keys() == set(names):
        return seconds[[rows[name] for name in names]]
    if rows and tuple(times.names) != names:
        expected = quoted_list(names)
        notify(path, f"the model's layers are named {expected}; the rows are used in order")
    return seconds


def read_times(path: Path, data: bytes) -> LayerTimes:
    """Parse a file of layer times; ConfigurationError if it is malformed or ambiguous."""
    check_size(path, len(data), MAX_BYTES, "bytes")
    if is_numpy(path, data):
        array = read_array(path, data, MAX_ROWS)
        if array.squeeze().ndim > 1:
            raise file_error(path, None, f"the array has shape {array.shape}", "Save a vector")
        return LayerTimes(path, array.ravel().astype(np.float64))

    original = tables.decode(path, data)
    text = tables.without_comments(_uncommented_header(original))
    if text.lstrip().startswith(("[", "{")):
        document = parse_json(path, text)
        names = list(document) if isinstance(document, dict) else []
        values = [document[name] for name in names] or document
        if not all(type(value) in (int, float) and abs(value) < 1e300 for value in values):
            raise file_error(path, None, "expected one number for each layer", REMEDY)
        unit = _declared_unit(path, original)
        return LayerTimes(path, unit * np.array(list(values), np.float64), names)

    table = tables.parse_table(
        path,
        text,
        max_rows=MAX_ROWS,
        max_cells=20 * MAX_ROWS,
        names=(*BACKWARD_KEYS, "seconds", "time"),
        one_column=True,
        numeric_header=False,
    )
    notify(path, *table.notices)
    return _from_table(table, original)


def _uncommented_header(text: str) -> str:
    """Keep a first line such as ``# time_ms``, which numpy.savetxt writes as a comment."""
    first, _, rest = text.partition("\n")
    names = first.lstrip("# ")
    row = tables.without_comments(rest.partition("\n")[0])
    if first.startswith("#") and row.strip():
        width = len(re.split(r"[,;\s]+", row.strip()))
        cells = re.split(r"[,;\s]+", names.strip()) if width > 1 else [names]
        several_rows = width == 1 or "\n" in rest.strip()  # one row holds a time for each layer
        has_time_key = {*map(field_key, cells)} & {*BACKWARD_KEYS, *TIME_KEYS}
        if several_rows and len(cells) == width and has_time_key:
            return f"{names}\n{rest}"
    return text


def _are_row_numbers(cells: list[str]) -> bool:
    """Whether the cells number several rows, from 0 or from 1."""
    return len(cells) > 1 and any(cells == [str(k + i) for i in range(len(cells))] for k in (0, 1))


def _declared_unit(path: Path, text: str, header_unit: float | None = None) -> float:
    """Return the seconds per unit that the header, a title or a comment declares, or else 1."""
    declared = {header_unit: 0} if header_unit else {}
    for number, line in enumerate(text.split("\n", tables.SAMPLE_LINES)[:-1], 1):
        if not tables.COMMENT.match(line) and re.search(r"\d", line):
            break
        if match := UNIT_DECLARATION.fullmatch(field_key(line[:200])):
            declared.setdefault(TIME_UNITS[match[1]], number)

    if len(declared) > 1:
        raise file_error(path, max(declared.values()), "this is a second unit", "Keep one")
    for unit, number in declared.items():
        if number and unit != 1:
            notify(path, f"the times are read in units of {unit:g} s, as line {number} states")
        return unit

    if match := UNIT_MENTION.search(text):
        number = text.count("\n", 0, match.start()) + 1
        cause = f"{quoted(match[1])} is mentioned, but the unit of the times is not stated"
        remedy = "Add a first line such as '# times in seconds' or '# times in ms'"
        raise file_error(path, number, cause, remedy)
    return 1.0


def _unit_column(table: Table, column: int) -> int | None:
    """Return the column that gives each time's unit: one so named, or the one after the times."""
    named = match_fields(table.path, table.header_line, table.header, {"unit": ("units",)})
    if not named and column + 1 < table.cells.shape[1]:
        keys = {*map(field_key, table.cells[:, column + 1])}
        if not table.header:  # a decimal comma may have split 1,5 ms
            keys = {key.lstrip("0123456789") for key in keys}
        return column + 1 if keys & TIME_UNITS.keys() else None
    return named.get("unit")


def _row_units(table: Table, column: int, header_unit: float | None) -> Array:
    """Return each row's unit in seconds (m,), which must agree with any `header_unit`."""
    units = []
    for line, cell in zip(table.lines, table.texts(column), strict=True):
        units.append(unit := TIME_UNITS.get(field_key(cell)))
        if unit is None:
            remedy = "Use s, ms, us or ns, and decimal points"
            raise file_error(table.path, line, f"{quoted(cell)} is not a known unit", remedy)
        if header_unit not in (None, unit):
            cause = f"the unit {quoted(cell)} contradicts the header"
            raise file_error(table.path, line, cause, "Name the column time")
    return np.array(units)


def _from_table(table: Table, text: str) -> LayerTimes:
    path = table.path
    rows, width = table.cells.shape
    before_comma = [cell.rpartition(",")[0] for cell in table.cells[:, 0]]
    if width == 1 and _are_row_numbers(before_comma):
        cause = "the comma may mark decimals or follow a row number"
        raise file_error(path, table.lines[0], cause, "Use decimal points")

    numeric = [j for j in range(width) if any(map(tables.is_numeric, table.cells[:, j]))]
    if rows == 1 and len(numeric) == width and not table.header:
        values = np.concatenate([table.numbers(j) for j in numeric])
        return LayerTimes(path, _declared_unit(path, text) * values)

    index = [
        j for j in numeric[:-1] if _are_row_numbers(table.cells[:, j].tolist()) or table.is_index(j)
    ]

    named = match_fields(path, table.header_line, table.header, FIELDS)
    column = named.get("backward", named.get("seconds"))
    header_unit = None
    if column is not None:
        header_unit = (BACKWARD_KEYS | TIME_KEYS)[field_key(table.header[column])]
    else:
        candidates = [j for j in numeric if j not in index]
        unnamed = ("", "0", "1", "x", "v1", "value")  # the defaults of pandas and R
        if len(candidates) != 1 or (
            table.header and field_key(table.header[candidates[0]]) not in unnamed
        ):
            first = quoted_list(table.header or table.cells[0].tolist())
            cause = f"cannot tell which of the columns {first} holds the backward times"
            line = table.header_line or table.lines[0]
            raise file_error(path, line, cause, "Name that column seconds, ms or us")
        column = candidates[0]

    used = [column, *index]
    if (units := _unit_column(table, column)) is None:
        unit: Array = _declared_unit(path, text, header_unit)
    else:
        unit = _row_units(table, units, header_unit)
        used = [*used, units]

    labels = [j for j in range(width) if j not in numeric and j != units and table.cells[0, j]][:1]
    notify(path, *table.unused_notices([*used, *labels]))
    names = table.cells[:, labels[0]].tolist() if labels else ()
    starts_with_zero = width == 1 and not table.header and table.cells[0, 0] == "0"
    return LayerTimes(path, unit * table.numbers(column), names, table.lines, starts_with_zero)
