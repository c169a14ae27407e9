"""Read a model's list of layers from a table or JSON, for model_files.py.

A layer has a name, a shape and a cost, in FLOPs or in seconds. Files spell these *fields* in many
ways, often with a unit, as in GFLOPs or time_ms. Both formats are first turned into `_Row`s.

    name     or layer   any text
    shape    or dims    64x3x7x7, (64, 3, 7, 7) or torch.Size([64, 3, 7, 7])
    flop     or flops, GFLOPs, MACs (2 operations each)
    seconds  or ms, time_us, Time (s)

Without either cost, a column that resembles one is refused, such as `time` with no unit. JSON has a
list of layers, or is the result of pandas' `to_json()`. It can also give each worker's `batch` or
`batch_size` (default: 32), and the `seconds` of an iteration (default: estimated from the layers):

    {"batch": 256, "seconds": 0.1, "layers": [{"name": "head", "shape": [1000, 512]}]}
"""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from difflib import get_close_matches
from functools import cache
from math import isnan, prod
from pathlib import Path
from typing import Any, NamedTuple

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs import tables
from mpiddl.system.inputs.errors import check_size, escaped, file_error, quoted
from mpiddl.system.inputs.fields import TIME_UNITS, field_key, match_fields, parse_json
from mpiddl.system.inputs.loading import notify
from mpiddl.system.validation import MAX_LAYERS
from mpiddl_extras.planning.named_table import parse_named_table

MAX_BYTES = 50_000_000
MAX_CELLS = 50 * MAX_LAYERS
MAX_SHAPE = 400  # characters
MAX_PARAMETERS = 10**15  # counts stay exact in float64
FORMAT_HELP = 'Use the columns name,shape,flop, or {"layers": [{"name": "a", "shape": [64, 10]}]}'

PREFIXES = {"": 1.0, "k": 1e3, "m": 1e6, "g": 1e9, "t": 1e12}
FLOPS_PER_UNIT = {"flop": 1, "flops": 1, "mac": 2, "macs": 2, "multadds": 2}
FLOP_SCALES = {
    name: PREFIXES[prefix] * FLOPS_PER_UNIT[unit]
    for prefix in PREFIXES
    for unit in FLOPS_PER_UNIT
    for name in (prefix + unit, unit + prefix)
}
TIME_SCALES = {q + unit: TIME_UNITS[unit] for q in ("", "time", "duration") for unit in TIME_UNITS}
del TIME_SCALES["s"], TIME_SCALES["times"]  # a stride, a number of repetitions
SCALES = FLOP_SCALES | TIME_SCALES
LAYER_FIELDS: dict[str, Collection[str]] = {
    "name": ("layer", "layername", "tensor", "parameter"),
    "shape": ("dims", "dimensions"),
    "flop": FLOP_SCALES,
    "seconds": TIME_SCALES,
}
MODEL_FIELDS: dict[str, Collection[str]] = {
    "layers": (),
    "name": ("model",),
    "batch": ("batchsize",),
    "seconds": TIME_SCALES,
}
SIMILAR_NAMES = {  # unknown names that may be meant as a field
    "flop": r"flop|macs|madd|^g?ops$|operations|cost|^work$",
    "seconds": r"time(?!stamp|zone)|second|duration|latency|elapsed|forward|backward",
    "batch": r"batch(?!norm)|^bs$",
}


@dataclass
class LayerList:
    """The contents of a file. A layer's `work` is in FLOPs unless `has_times`."""

    name: str
    batch: int | None = None
    seconds: float | None = None
    has_times: bool = False
    layers: list[tuple[str, tuple[int, ...], float]] = field(default_factory=list)


class _Cell(NamedTuple):
    """A field's value, and its key as the file spells it, which may name a unit."""

    key: str
    value: Any


@dataclass
class _Row:
    """The fields of one layer or of the whole model, and their place for error messages."""

    path: Path
    line: int | None
    location: str
    values: dict[str, _Cell]  # by field

    def get(self, name: str) -> Any:
        value = self.values[name].value if name in self.values else None
        return None if value == "" else value

    def error(self, cause: str, remedy: str) -> ConfigurationError:
        return file_error(self.path, self.line, f"{self.location} {cause}", remedy)

    def number(self, name: str) -> float | None:
        """Return a field in FLOPs or seconds, or None if it is absent."""
        if self.get(name) is None:
            return None
        key, value = self.values[name]
        with suppress(TypeError, ValueError, OverflowError):
            if 0 <= float(value) < 1e100 and not isinstance(value, bool):
                return float(value) * SCALES.get(field_key(key), 1)
        raise self.error(f"has {key} {quoted(value)}", "Use a finite number of at least 0")


def read(path: Path) -> LayerList:
    """Read a list of layers; ConfigurationError if it is malformed, ambiguous or too large."""
    text = tables.read_text(path, MAX_BYTES)
    notices = list[str]()
    if path.suffix.lower() == ".json" or re.match(r"\s*(\[\s*)?\{", text):
        model, rows = _json_rows(path, parse_json(path, text), notices)
    else:
        model = _Row(path, None, "the model", {})
        rows = _table_rows(path, text, notices)

    for key in ("batch", "seconds"):
        if key in model.values and model.get(key) is None:
            raise model.error(f"has an empty {key}", "Give a number, or remove the key")
    batch = model.number("batch")
    if batch is not None and (batch < 1 or batch % 1):
        raise model.error(f"has a batch of {batch:g}", "Use an integer batch of at least 1")
    name = escaped(str(model.get("name") or path.stem))
    parsed = LayerList(name, None if batch is None else int(batch), model.number("seconds"))

    # A column called seconds takes precedence over FLOP counts; its synonyms do not.
    all_have_flop = all(row.get("flop") is not None for row in rows)
    parsed.has_times = rows[0].get("seconds") is not None
    if all_have_flop and parsed.has_times and field_key(rows[0].values["seconds"].key) != "seconds":
        parsed.has_times = False
    used, unused = ("seconds", "flop") if parsed.has_times else ("flop", "seconds")

    for row in rows:
        if row.get("name") is None or row.get("shape") is None:
            raise row.error("has no name or no shape", FORMAT_HELP)
        row.location += f", {quoted(row.get('name'))}"
        shape = _shape(row)
        work = row.number(used)

        is_timed = row.get("seconds") is not None
        if is_timed != parsed.has_times and (parsed.has_times or not all_have_flop):
            cause = f"has {'no ' * parsed.has_times}seconds, unlike layer 1"
            raise row.error(cause, "Give the time of every layer or of none")
        if row.get(unused) is not None:
            notices.append(f"{quoted(row.values[unused].key)} is not used: the layers give {used}")
        if field_key(str(row.get("name"))) in ("total", "sum"):
            notices.append(f"{row.location}, counts as a layer")

        if work is None:
            work = 2.0 * prod(shape)
        parsed.layers.append((str(row.get("name")), shape, work))

    estimated = [row for row in rows if row.get(used) is None]
    if estimated and any(used in row.values for row in rows):
        notices.append(
            f"2 operations per parameter are assumed for {len(estimated)} layer(s) without flop, "
            f"from {estimated[0].location}"
        )
    if sum(prod(shape) for _, shape, _ in parsed.layers) > MAX_PARAMETERS:
        raise model.error(
            f"exceeds the limit of {MAX_PARAMETERS:.0e} parameters", "Check the shapes"
        )
    notify(path, *dict.fromkeys(notices))
    return parsed


def _match_fields(
    path: Path, line: int | None, names: Sequence[str], fields: Mapping[str, Collection[str]]
) -> dict[str, int]:
    """Match the fields, and refuse an unknown name that resembles one left at its default."""
    normalized = [re.sub(r"(?i)(?<=time)[\W_]+s\W*$", " sec", name) for name in names]
    positions = match_fields(path, line, normalized, fields)
    absent = [name for name in SIMILAR_NAMES if name in fields and name not in positions]
    if "flop" in fields and len(absent) == 1:  # either one gives a layer's cost
        return positions

    for position, name in enumerate(names):
        if position in positions.values():
            continue
        key = field_key(name)
        for guess in absent:
            if re.search(SIMILAR_NAMES[guess], key) or get_close_matches(key, [guess], cutoff=0.75):
                units = ", ms or us according to its unit" if guess == "seconds" else ""
                cause = f"{quoted(name)} is unknown, but may be meant to give {guess}"
                raise file_error(path, line, cause, f"Rename it to {guess}{units}, or remove it")
    return positions


def _table_rows(path: Path, text: str, notices: list[str]) -> list[_Row]:
    keys = {key for name, synonyms in LAYER_FIELDS.items() for key in (name, *synonyms)}
    table = parse_named_table(
        path, text, keys, FORMAT_HELP, max_rows=MAX_LAYERS, max_cells=MAX_CELLS
    )
    columns = _match_fields(path, table.header_line, table.header, LAYER_FIELDS)
    if "name" not in columns and table.is_index(0):  # a data frame indexed by name
        columns["name"] = 0
    notices += [*table.notices, *table.unused_notices(columns.values())]

    rows = [_Row(path, line, f"layer {k}", {}) for k, line in enumerate(table.lines, 1)]
    for name, column in columns.items():
        values = table.cells[:, column].tolist()
        if name in ("flop", "seconds"):
            try:
                numbers = table.optional_numbers(column).tolist()
                values = [
                    cell if isnan(number) else number
                    for cell, number in zip(values, numbers, strict=True)
                ]
            except ConfigurationError:
                if not {"flop", "seconds"} <= columns.keys():  # otherwise it may be the unused one
                    raise
        for row, value in zip(rows, values, strict=True):
            row.values[name] = _Cell(table.header[column], value)
    return rows


def _json_rows(path: Path, document: Any, notices: list[str]) -> tuple[_Row, list[_Row]]:
    @cache
    def fields_of(keys: tuple[str, ...], is_model: bool) -> dict[str, str]:
        positions = _match_fields(path, None, keys, MODEL_FIELDS if is_model else LAYER_FIELDS)
        others = (key for j, key in enumerate(keys) if j not in positions.values())
        notices.extend(f"the key {quoted(key)} is not used" for key in others)
        return {name: keys[j] for name, j in positions.items()}

    def row(location: str, given: Any, is_model: bool = False) -> _Row:
        fields = fields_of(tuple(given), is_model) if isinstance(given, dict) else {}
        cells = {name: _Cell(key, given[key]) for name, key in fields.items()}
        return _Row(path, None, location, cells)

    if isinstance(document, dict) and "shape" in map(field_key, document):
        columns = document.values()
        if all(isinstance(column, dict) for column in columns):  # DataFrame.to_json()
            index = dict.fromkeys(k for column in columns for k in column)
            check_size(path, len(index) * len(columns), MAX_CELLS, "cells")
            document = [{key: column.get(k) for key, column in document.items()} for k in index]

    model = row("the model", {"layers": document} if isinstance(document, list) else document, True)
    layers = model.get("layers")
    if not isinstance(layers, list) or not layers:
        raise model.error("has no layers", FORMAT_HELP)
    if len(layers) > MAX_LAYERS:
        raise model.error(f"exceeds the limit of {MAX_LAYERS:,} layers", "Merge adjacent ones")
    return model, [row(f"layer {k}", layer) for k, layer in enumerate(layers, 1)]


def _shape(row: _Row) -> tuple[int, ...]:
    """Parse a shape such as 64x3x7x7, (64, 3, 7, 7) or torch.Size([64, 3, 7, 7])."""
    given = row.get("shape")
    text = str(given).strip()
    cause = f"has the shape {quoted(given)}"
    check_size(row.path, len(text), MAX_SHAPE, "characters in a shape")

    # 64,128 may be two sides, or one with a thousands separator.
    if re.fullmatch(r"\d{1,3}([,.]\d{3})+|\d{1,3}(\s\d{3})*\s0\d\d(\s\d{3})*", text):
        cause += ", which may be one number or several"
        raise row.error(cause, "Join the sides with x, without thousands separators")

    if bracketed := re.fullmatch(r"(?:torch\.Size|TensorShape)?[(\[]++(.*?),?[)\]]+", text):
        text = bracketed[1].replace("'", "").strip()
    dims = re.split(r"\s*[xX\u00d7*,;]\s*|\s+", text) if text or not bracketed else []
    if len(dims) > 16 or not all(re.fullmatch(r"(0|[1-9]\d{0,15})(\.00?)?", s) for s in dims):
        raise row.error(cause, "Use integers, as in 64x3x7x7")
    return tuple(int(side.partition(".")[0]) for side in dims)
