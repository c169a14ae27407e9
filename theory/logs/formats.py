"""Logs that are not plain tables: JSON, printed lines, and exports of experiment trackers."""

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import zip_longest
from pathlib import Path
from typing import Any

import numpy as np

from mpiddl.inputs.errors import file_error, quoted, quoted_list
from mpiddl.inputs.tables import Table, parse_table, split_lines
from theory.logs.names import COLUMNS, QUANTITIES, canonical, is_held_out, role_of

MAX_ROWS, MAX_CELLS = 2_000_000, 20_000_000
Record = tuple[int, dict[str, str]]  # a line number, and cells by column name

NUMBER = r"[-+]?(?:(?:\d{1,3}(?:,\d{3})+(?!\d)|\d+)(?:\.\d*)?|\.\d+)(?:e[-+]?\d+)?|-?(?:nan|inf)\b"
PAIR = re.compile(  # such as "train loss: 2.5", "'loss': 2.5", "Step [10/500]" or "loss=tensor(2.5"
    r"(?<![\w/.-])(?:(?P<before>[a-z]+) )?(?P<name>[a-z_][\w/.-]{0,60})[\"']?"
    rf"(?:\s*[:=]\s*|\s+)(?:[\[(\"']\s*|tensor\()?(?P<number>{NUMBER})(?:\s*/\s*\d+)?"
    r"|(?<![\w/.:-])(?P<count>\d+)/\s*\d+(?![\w/.])",  # a progress bar's "10/500"
    re.IGNORECASE,
)
METRIC_LINE = re.compile(r"(?i)(loss|objective|norm|distance2)\w{0,9}[\"']?[:= \t]+[\"']?[-+\dnit]")
ANSI_ESCAPE = re.compile(r"\x1b\[[\d;]*[A-Za-z]")
WANDB = re.compile(r"(?P<run>.+) - (?P<metric>.+?)(?P<range>__MIN|__MAX)?")


def parse_tables(
    path: Path, text: str, overrides: Mapping[str, str]
) -> list[tuple[str, Table, Any]]:
    """Return the log as tables, each with the name of its run, if any, and column overrides."""
    notices: list[str] = []
    records = _json_records(path, text, notices)
    if not records and METRIC_LINE.search(text):
        records = list(_printed_records(path, text))
        if sum(bool({"step", "epoch", overrides.get("step")} & set(x)) for _, x in records) < 2:
            records = []
    if records:
        return [("", _table(path, records, overrides, notices), overrides)]
    table = parse_table(path, text, max_rows=MAX_ROWS, max_cells=MAX_CELLS, names=COLUMNS)
    return _wandb_runs(table, overrides) or [("", _pivot(table, overrides), overrides)]


def _table(
    path: Path, records: list[Record], overrides: Mapping[str, str], notices: Iterable[str]
) -> Table:
    """Tabulate the records that have a step; failing that, an epoch; failing that, all."""
    header = list(dict.fromkeys(name for _, cells in records for name in cells))
    if len(records) > MAX_ROWS or len(records) * len(header) > MAX_CELLS:
        raise file_error(path, None, f"the file exceeds {MAX_CELLS:,} cells", "Use a subset")
    steps = [x for x in header if x == overrides.get("step") or role_of(x) == "step"]
    counters = steps or [x for x in header if role_of(x) == "epoch"]
    records = [one for one in records if any(one[1].get(x) for x in counters)] or records
    rows = [[cells.get(name, "") for name in header] for _, cells in records]
    cells = np.array(rows, dtype=np.dtypes.StringDType())
    return Table(path, tuple(header), cells, [line for line, _ in records], tuple(notices))


def _flat(record: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, str]]:
    for name, value in record.items():
        if isinstance(value, dict):
            yield from _flat(value, prefix if name in ("metrics", "data") else f"{prefix}{name}/")
        elif not isinstance(value, list):
            yield prefix + name, "" if value is None else str(value)


def _json_rows(document: Any) -> Iterable[Any]:
    """Return the rows of a list of records, of trainer_state.json, or of Keras's history."""
    if isinstance(document, list):  # TensorBoard writes triples
        names = ("Wall time", "Step", "Value")
        return (dict(zip(names, x, strict=False)) if isinstance(x, list) else x for x in document)
    lists = {name: x for name, x in document.items() if isinstance(x, list) and x}
    if nested := [x for x in lists.values() if isinstance(x[0], dict)]:
        return (x for x in max(nested, key=len) if "train_runtime" not in str(x))  # the summary
    rows = (dict(zip(lists, row, strict=True)) for row in zip_longest(*lists.values()))
    return [{"epoch": epoch, **row} for epoch, row in enumerate(rows, 1)] or [document]


def _json_records(path: Path, text: str, notices: list[str]) -> list[Record]:
    """Return the records of a JSON document or of JSON lines; none if the text is neither."""
    if not re.match(r'\s*(\{\s*"|\[\s*[\[{])', text):
        return []
    rows: list[tuple[int, Any]] = []
    try:
        rows = [(1, row) for row in _json_rows(json.loads(text))]
    except (ValueError, RecursionError) as error:
        skipped = []
        for number, line in split_lines(path, text, MAX_ROWS)[0]:
            try:
                rows.append((number, json.loads(re.sub(r",\s*(\}?)\s*$", r"\1", line))))
            except (ValueError, RecursionError):  # such as a line that a crash cut off
                skipped.append(number)
        if rows and skipped:
            count, first = len(skipped), skipped[0]
            notices.append(f"{count} line(s) are not JSON and skipped, from line {first}")
        if len(rows) < len(skipped) and "json" in path.name.lower():
            cause, line_number = f"this is not valid JSON ({error})", getattr(error, "lineno", None)
            raise file_error(path, line_number, cause, "Check that the file is complete") from error
    records = [(line, dict(_flat(row))) for line, row in rows if isinstance(row, dict)]
    return [record for record in records if record[1]]


def _printed_records(path: Path, text: str) -> Iterator[Record]:
    """Yield the named numbers of each line with a quantity. An epoch carries over to later ones."""
    epoch: dict[str, str] = {}
    for number, line in split_lines(path, ANSI_ESCAPE.sub("", text), MAX_ROWS)[0]:
        cells: dict[str, str] = {}
        progress = None
        for match in PAIR.finditer(line):
            if not match["name"]:
                progress = progress or match["count"]
                continue
            name, both = match["name"], f"{match['before']} {match['name']}"
            role = role_of(both) or role_of(name)
            if canonical(name) in ("it", "batch", "update"):  # counters of last resort
                progress = progress or match["number"]
            splits = re.split(r"(?<![a-z])train", line[: match.start("name")].lower())
            if role == "loss" and is_held_out(splits[-1]):
                role = "val_loss"
            elif match["before"] and not role_of(both) and role in (None, "loss"):
                name, role = both, None  # such as "loss scale" or "aux loss"
            if "globalstep" in (canonical(both), canonical(name)):
                cells.pop("step", None)
            cells.setdefault(role or name, match["number"].replace(",", ""))
        epoch = {"epoch": cells["epoch"]} if "epoch" in cells else epoch
        if any(name in QUANTITIES or "loss" in name.lower() for name in cells):
            if "step" not in cells and progress:
                cells["step"] = progress
            yield number, epoch | cells


def _pivot(table: Table, overrides: Mapping[str, str]) -> Table:
    """Give each metric a column, if the table has one row per metric, as MLflow writes it."""
    keys = [canonical(name) for name in table.header]
    tag = next((keys.index(x) for x in ("tag", "metric", "key") if x in keys), None)
    if tag is None or "value" not in keys or "value" in map(canonical, overrides.values()):
        return table
    value = keys.index("value")
    others = [j for j in range(len(keys)) if j not in (tag, value)]
    records = [
        (line, {table.header[j]: row[j] for j in others} | {row[tag]: row[value]})
        for line, row in zip(table.lines, table.cells.tolist(), strict=True)
    ]
    return _table(table.path, records, overrides, table.notices)


def _wandb_runs(table: Table, overrides: Mapping[str, str]) -> list[tuple[str, Table, Any]]:
    """Split a Weights & Biases chart, whose columns are named RUN - METRIC, into its runs."""
    parts = {j: x for j, name in enumerate(table.header) if (x := WANDB.fullmatch(name))}
    if not any(x["range"] or role_of(x["metric"]) in QUANTITIES for x in parts.values()):
        return []
    names = [parts[j]["metric"] if j in parts else name for j, name in enumerate(table.header)]
    picked = {role: table.column(x) for role, x in overrides.items() if x not in names}
    runs = [parts[j]["run"] for j in picked.values() if j in parts]
    runs = list(dict.fromkeys(runs or (part["run"] for part in parts.values())))
    overrides = {**overrides, **{role: names[j] for role, j in picked.items()}}
    notices = table.notices
    if len(runs) > 1:
        remedy = "choose one with --column loss=NUMBER"
        notices = (*notices, f"the runs {quoted_list(runs)} are read as seeds; {remedy}")
    found = []
    for run in runs:
        own = [j for j, part in parts.items() if part["run"] == run and not part["range"]]
        own = [j for j in own if names[j] != "_step"]
        columns = [*(j for j in range(len(names)) if j not in parts), *own]
        rows = np.flatnonzero((table.cells[:, own] != "").any(axis=1)).tolist()
        header, lines = tuple(names[j] for j in columns), [table.lines[row] for row in rows]
        one = Table(table.path, header, table.cells[rows][:, columns], lines, notices)
        if rows:
            found.append((quoted(run) if len(runs) > 1 else "", one, overrides))
    return found
