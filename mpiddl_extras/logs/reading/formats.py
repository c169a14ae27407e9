"""Logs that are not plain tables: JSON, printed lines, and exports of experiment trackers.

`parse_log` turns each of them into a `Table` with one column for each logged name. Most go through
records: the number of a line, and its values by name. Here each has the round of its heading:

>>> from pathlib import Path
>>> from mpiddl_extras.logs.reading.formats import parse_log
>>> text = '''Round number: 1
... train loss 2.5, accuracy 0.4
... Round number: 2
... train loss 1.5'''
>>> parsed = parse_log(Path("train.log"), text, {})
>>> table = parsed.table
>>> for name in ("round", "train loss", "accuracy"):
...     print(name, table.cells[:, table.column(name)].tolist())
round ['1', '2']
train loss ['2.5', '1.5']
accuracy ['0.4', '']
>>> list(table.lines), parsed.other_lines
([2, 4], 2)

A tracker's export with a row for each metric gets a column for each:

>>> text = '''step,metric,value
... 10,loss,2.5
... 10,lr,0.1'''
>>> table = parse_log(Path("metrics.csv"), text, {}).table
>>> table.header, table.cells.tolist()
(('step', 'loss', 'lr'), [['10', '2.5', ''], ['10', '', '0.1']])

The cells stay text. roles.py then decides which columns are the step and the loss.
"""

import io
import json
import re
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import chain, compress, islice
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import check_size, file_error, quoted
from mpiddl.system.inputs.fields import MAX_JSON_VALUES, with_valid_escapes
from mpiddl.system.inputs.tables import (
    COMMENT,
    MAX_COLUMNS,
    Array,
    Table,
    TextLine,
    is_numeric,
    iter_lines,
    normalized,
    parse_table,
)
from mpiddl_extras.logs.reading.documents import MAX_LENGTH, MAX_ROWS, flat, json_rows
from mpiddl_extras.logs.reading.fields import (
    MAX_LINE,
    PLACE,
    find_labels,
    has_measurements,
    is_delimited,
    usual_lines,
)
from mpiddl_extras.logs.reading.headings import with_counters, with_labels
from mpiddl_extras.logs.reading.misread import clear_other_numbers, refuse_list
from mpiddl_extras.logs.reading.names import (
    COLUMNS,
    METRIC,
    QUANTITIES,
    canonical,
    is_counter,
    is_held_out,
    is_loss,
    is_round,
    role_of,
    unique_name,
)
from mpiddl_extras.logs.reading.picking import Picker
from mpiddl_extras.logs.reading.printed import Record, printed_records
from mpiddl_extras.logs.reading.roles import (
    counts_up,
    find_quantities,
    main_quantity,
    missing_field,
    numeric_columns,
    possible_steps,
    varies,
)
from mpiddl_extras.logs.reading.unread import NOTHING_UNREAD, Unplaced, unread_losses

MAX_BYTES = 200_000_000
MAX_CELLS = 20_000_000
MAX_CELLS_PER_VALUE = 10  # bounds the empty cells, by leaving out the rarest names
BLOCK_ROWS = 1000  # records that are held as Python objects, which take ten times the memory
SAMPLE_LINES = 2000  # in which the usual form of the lines is found
MAX_PREAMBLE = 1_000_000  # characters before JSON begins; removing comments copies a text twice
JSON_COMMENT = re.compile(r"(?m)^(#|//|```).*")
JSON_START = re.compile(r'\s*(\{\s*"|\[\s*[\[{])')
JSON_LINE = re.compile(r"\{.*\}\n")
FILLED_LINE = re.compile(r"\S.*")
DATA_LINE = re.compile(rf"(?m)^(?=.*?\b\d)(?!{COMMENT.pattern}).*")  # no header, and no comment
WIDE_CHARACTERS = re.compile("[\U00010000-\U0010ffff]+")
BLOCK_CHARACTERS = 1_000_000  # are escaped at once, since each match makes two Python objects
NOT_LOGGED = "? NA na N/A n/a NULL null <NA> #N/A".split()
# The names of a column that says which metric a row holds.
TAGS = ("tag", "metric", "key", "metricname", "eventname", "variable", "name")
WANDB = re.compile(r"(?P<run>.{1,300}) - (?P<metric>.{1,300}?)(?P<range>__MIN|__MAX)?")
HEADER = re.compile(  # of a plain table, whose rows can look like printed lines
    r'(?im)(^|[,;\t|]) *"?((global)?_?step|epoch)"? *[,;\t|\n]|\A(?=.*\bvalue\b)[^\d\n]*\n'
)
TRIPLES = re.compile(r"(?im)^ *\d+[ ,;\t]+train(ing)?[ ,;\t]")  # "250 train 3.1", "250 val 3.3"


def _is_json(text: str) -> bool:
    return bool(JSON_START.match(JSON_COMMENT.sub("", text[:MAX_PREAMBLE])))


def compact_json(text: str) -> str:
    """Escape the emoji of a JSON text, for which Python stores every character in four bytes.

    Unlike a printed log, a JSON document is in memory as text and as objects at once.
    """
    if text.isascii() or not _is_json(text):
        return text
    compact = io.StringIO()
    for start in range(0, len(text), BLOCK_CHARACTERS):
        part = text[start : start + BLOCK_CHARACTERS]
        compact.write(WIDE_CHARACTERS.sub(lambda match: json.dumps(match[0])[1:-1], part))
    return compact.getvalue()


class ParsedLog(NamedTuple):
    """A log as a table. `overrides` are those of --column, with the table's names."""

    table: Table
    overrides: Mapping[str, str]
    other_lines: int = 0  # printed lines that have no quantity
    unread: Unplaced = NOTHING_UNREAD


def parse_log(
    path: Path,
    text: str,
    overrides: Mapping[str, str],
    label_names: Iterable[str] = (),
    *,
    seeks_counter: bool = True,
) -> ParsedLog:
    """Return the log as a table. `label_names` are those of --where; see `with_counters`."""
    if text.count("\n") >= MAX_ROWS and (JSON_LINE.match(text) or not _is_json(text)):
        check_size(path, sum(1 for _ in DATA_LINE.finditer(text)), MAX_ROWS, "rows")

    # The first reading that fits counts: JSON, named values in lines, a plain table, and fields.
    notices: list[str] = []
    table = _table(path, _json_records(path, text, overrides, notices), overrides, notices)
    if table.lines:
        parsed = ParsedLog(_pivot(table, overrides), overrides)
        return _with_unread(parsed, text, {}) if notices else parsed
    if HEADER.search(text[:300]):
        return ParsedLog(_plain_table(path, text, overrides), overrides)

    table = _printed_table(path, text, overrides, None)
    refuse_list(table, overrides, _lines(path, text, comments=True))
    samples = _samples(path, text)
    sample = next(samples, [])
    if len(table.lines) <= 1:
        if is_delimited(sample):
            return ParsedLog(_plain_table(path, text, overrides), overrides)
        with suppress(ConfigurationError):
            plain = _plain_table(path, text, overrides)
            if _is_table(plain, overrides):
                return ParsedLog(plain, overrides)

    # A value of --column that is no name of these lines is a field's place, or any text.
    keys = {role: key for role, key in overrides.items() if not _has_name(table, role, key)}
    if (step := overrides.get("step", "")) in table.header and _is_rare_spelling(step, sample):
        keys["step"] = step
    if keys or not _has_quantity(table, overrides):
        key = keys.get(main_quantity(keys))
        sample = next((x for x in chain([sample], samples) if has_measurements(x, key)), sample)
    labels = find_labels(sample, keys)
    names = overrides
    if is_picked := any(labels.values()):
        picker = Picker(labels, overrides)
        names = picker.names
        table = picker.join(_printed_table(path, text, names, picker))

    is_complete = all(labels.values()) or not is_picked
    is_complete = is_complete and not _misses_the_curve(table, names, sample)
    is_column_chosen = not keys and main_quantity(overrides) in QUANTITIES
    if len(table.lines) > 1 and is_complete and (is_column_chosen or _has_quantity(table, names)):
        table, names = _with_numbers_resolved(table, names)
        read_lines = partial(_lines, path, text, comments=True)
        restated = clear_other_numbers(table, names, read_lines())
        table = with_counters(table, names, read_lines, seeks_counter=seeks_counter)
        table = with_labels(table, label_names, read_lines)
        other_lines = sum(1 for _ in FILLED_LINE.finditer(text)) - len(table.lines)
        return _with_unread(ParsedLog(table, names, other_lines), text, restated)
    if len(rows := usual_lines(sample)) > 1:
        raise missing_field(path, sample, rows, has_columns=len(table.lines) > 1)
    return ParsedLog(_plain_table(path, text, overrides), overrides)  # its error is the clearest


def _lines(path: Path, text: str, *, comments: bool = False) -> Iterator[TextLine]:
    lines = iter_lines(path, text, MAX_ROWS)
    return (line for line, is_comment in lines if comments or not is_comment)


def _samples(path: Path, text: str) -> Iterator[list[str]]:
    """Yield the lines in blocks, since the first blocks may hold only a preamble."""
    lines = _lines(path, text)
    while sample := [line.text[:MAX_LINE] for line in islice(lines, SAMPLE_LINES)]:
        yield sample


def _with_unread(parsed: ParsedLog, text: str, restated: Mapping[int, float | None]) -> ParsedLog:
    table = parsed.table
    roles, _ = find_quantities(table, parsed.overrides)
    unread = unread_losses(table, roles[main_quantity(roles)], _lines(table.path, text), restated)
    return parsed._replace(unread=unread)


def _with_numbers_resolved(
    table: Table, overrides: Mapping[str, str]
) -> tuple[Table, dict[str, str]]:
    """Name the columns of printed lines that were chosen by number, and say which they are."""
    names = {role: table.name(table.column(key)) for role, key in overrides.items()}
    notices = [
        f"{role}={key} is the column {quoted(names[role])}, and not field {key} of the line"
        for role, key in overrides.items()
        if PLACE.fullmatch(key) and names[role] != key
    ]
    return replace(table, notices=(*table.notices, *notices)), names


def _plain_table(path: Path, text: str, overrides: Mapping[str, str]) -> Table:
    table = parse_table(path, text, max_rows=MAX_ROWS, max_cells=MAX_CELLS, names=COLUMNS)
    table = replace(table, lines=array("i", table.lines))  # Python's integers pin freed memory
    table.cells[np.isin(table.cells, NOT_LOGGED)] = ""
    if TRIPLES.search(text[:MAX_PREAMBLE]) and not table.header and table.cells.shape[1] == 3:
        table = replace(table, header=("step", METRIC, "loss"))
    return _pivot(_unpivot_wandb(table, overrides), overrides)


def _is_table(table: Table, overrides: Mapping[str, str]) -> bool:
    """Whether a text that splits into columns is a table, rather than lines of words and numbers.

    Without a header and a step, nothing would tell the rows of two print statements apart.
    """
    repeated = [x for x, cell in zip(table.header, table.cells[0], strict=False) if x == cell]
    has_value = any(
        is_numeric(x) and "." in x and x not in overrides.values() for x in table.header
    )
    if any(is_loss(x) or (has_value and x.isalpha()) for x in repeated):
        return False  # the header is a line like the next
    numeric = numeric_columns(table)
    if numeric and _has_quantity(table, overrides):  # if a cell is wrong, its error is the clearest
        return True
    if not table.header and "step" not in overrides and len(numeric) < table.cells.shape[1]:
        return False
    chosen = [table.column(key) for role, key in overrides.items() if role in ("step", *QUANTITIES)]
    return bool(numeric) and set(chosen) <= set(numeric)


def _has_name(table: Table, role: str, key: str) -> bool:
    """Whether `key` is the name of a column, or the number of one that can have the role."""
    try:
        column = table.column(key)
    except ConfigurationError:
        return (
            is_round(key) and role not in QUANTITIES
        )  # rounds are read only once there are losses
    name = table.name(column)
    if not PLACE.fullmatch(key) or role_of(name) == role:
        return True

    if not (table.cells[:, column] != "").any():
        return False
    numeric = numeric_columns(table, [column])
    values = numeric.get(column)
    if role in QUANTITIES:
        if is_loss(name):
            count = np.count_nonzero(table.cells[:, column] != "")
            is_series = varies(table, column) or count >= max(2, len(table.lines) / 2)
            return bool(is_series) and not possible_steps(numeric)
        if values is None or is_counter(name):
            return False
        is_measured = (values != values.round()).any() or (np.diff(values) < 0).any()
        return bool(is_measured) and not counts_up(values)
    if role == "step":
        is_whole = values is not None and not (values % 1).any()
        if values is not None and len(values) > 1 and counts_up(values):  # "Loss after 10 passes"
            return True
        return role_of(name) == "epoch" or (is_whole and not is_loss(name))
    return not is_loss(name)


def _is_rare_spelling(name: str, lines: list[str]) -> bool:
    """Whether most lines write a name in another case, as "Epoch 7" beside "saved at epoch 5"."""
    exact = sum(name in line for line in lines)
    return not is_round(name) and 0 < 2 * exact < sum(name.lower() in x.lower() for x in lines)


def _has_quantity(table: Table, overrides: Mapping[str, str]) -> bool:
    """Whether a quantity is chosen or named. "Cost after 10 steps: 0.69" names only a counter."""
    chosen = {normalized(overrides[role]) for role in QUANTITIES if role in overrides}
    if chosen & {*map(normalized, table.header)}:
        return True

    named = {j for j, x in enumerate(table.header) if is_loss(x) or role_of(x) in QUANTITIES}
    if not any(map(is_counter, table.header)):
        named -= {*possible_steps(numeric_columns(table, named))}
    return bool(named)


def _misses_the_curve(table: Table, overrides: Mapping[str, str], sample: list[str]) -> bool:
    """Whether only single or held-out losses have a name, and more lines hold other numbers."""
    if main_quantity(overrides) in QUANTITIES:
        return False
    named = [(is_loss(x) and not is_held_out(x)) or role_of(x) in QUANTITIES for x in table.header]
    counts = (table.cells != "").sum(axis=0)
    return bool((counts[named] <= 1).all()) and len(usual_lines(sample)) > 2 * len(table.lines)


def _printed_table(
    path: Path, text: str, overrides: Mapping[str, str], picker: Picker | None
) -> Table:
    """Tabulate printed lines. If the losses lack a counter, read the lines again with rounds."""

    def read(round_name: str = "") -> Table:
        # A heading such as "### Round 3 ###" looks like a comment.
        lines = (
            line
            for line, is_comment in iter_lines(path, text, MAX_ROWS)
            if not is_comment or (round_name and not is_loss(line.text[:MAX_LENGTH]))
        )
        return _table(path, printed_records(lines, overrides, picker, round_name), overrides, ())

    table = read()
    if not table.lines or not re.search("(?i)round", text):
        return table

    # The counter is the round that --column names, or else any step or epoch.
    chosen = next(
        (x for role, x in overrides.items() if is_round(x) and role not in QUANTITIES), ""
    )
    if "step" in overrides and not chosen:
        return table
    counter_names = {canonical(chosen)} if chosen else {"epoch", *COLUMNS["step"]}
    counters = []
    quantities = []
    for column, name in enumerate(table.header):
        if canonical(name) in counter_names:
            counters.append(column)
        elif is_loss(name) or role_of(name) in QUANTITIES or name in overrides.values():
            quantities.append(column)
    points = table.subset((table.cells[:, quantities] != "").any(axis=1))
    if any(varies(points, column) for column in counters):
        return table
    return read(chosen or "round")


def _table(
    path: Path, records: Iterator[Record], overrides: Mapping[str, str], notices: Iterable[str]
) -> Table:
    """Tabulate the known and the frequent names, so that the table is not mostly empty."""
    counts: Counter[str] = Counter()
    indices: dict[str, int] = {}
    lines = array("i")
    blocks: list[tuple[Array, Array, Array]] = []
    value_count = 0

    def is_known(name: str) -> bool:
        return bool(role_of(name)) or name in overrides.values()

    # Store each value as (row, index of its name, text). A block that is not full is the last.
    while len(lines) == BLOCK_ROWS * len(blocks):
        rows = array("i")
        names = array("i")
        texts = []
        for line, record in islice(records, BLOCK_ROWS):
            for name, text in record.items():
                if name in indices or len(indices) < MAX_COLUMNS or is_known(name):
                    counts[name] += 1
                    rows.append(len(lines))
                    names.append(indices.setdefault(name, len(indices)))
                    texts.append(text[:MAX_LENGTH])
            lines.append(line)
            value_count += len(record)
            check_size(path, value_count, MAX_CELLS, "cells")
        blocks.append((np.array(rows), np.array(names), np.array(texts, np.dtypes.StringDType())))

    # Choose the columns: known names first, and then the most frequent.
    header = sorted(counts, key=lambda name: (not is_known(name), -counts[name]))
    del header[MAX_CELLS_PER_VALUE * value_count // max(len(lines), 1) :]
    check_size(path, len(lines) * len(header), MAX_CELLS, "cells")

    # Fill the table. A name that was not chosen has the column -1.
    cells = np.empty((len(lines), len(header)), np.dtypes.StringDType())
    columns = np.full(len(indices), -1)
    columns[[indices[name] for name in header]] = range(len(header))
    for block_rows, block_names, block_texts in blocks:
        block_columns = columns[block_names]
        is_chosen = block_columns >= 0
        cells[block_rows[is_chosen], block_columns[is_chosen]] = block_texts[is_chosen]
    return Table(path, tuple(header), cells, lines, tuple(notices))


def _named(pairs: Iterable[tuple[str, Any]]) -> dict[str, Any]:
    """Return a JSON object in which a second loss of one name does not replace the first."""
    record: dict[str, Any] = {}
    for name, value in pairs:
        record[unique_name(name, record)] = value
    return record


def _json_records(
    path: Path, text: str, overrides: Mapping[str, str], notices: list[str]
) -> Iterator[Record]:
    """Yield the records of a JSON document or of JSON lines; none if the text is neither."""
    if not _is_json(text):
        return
    text = with_valid_escapes(JSON_COMMENT.sub("", text))
    check_size(path, text.count("{") + text.count("["), MAX_JSON_VALUES, "JSON objects and lists")
    check_size(path, text.count(","), MAX_CELLS, "cells")

    decode = json.JSONDecoder(object_pairs_hook=_named).decode
    try:
        rows = json_rows(path, decode(text), overrides)
    except (ValueError, RecursionError) as error:
        # The text is not one document, so read it as one for each line.
        parsed = 0
        skipped = []
        for (number, line), is_comment in iter_lines(path, text, MAX_ROWS):
            try:
                row = decode(re.sub(r",\s*\}$", "}", line.rstrip(", \t")))
            except ValueError, RecursionError:  # such as a line that a crash cut off
                if not is_comment:
                    skipped.append(number)
                continue
            parsed += 1
            if isinstance(row, dict):
                yield number, _named(flat(row))

        if parsed and skipped:
            notices.append(f"{len(skipped)} non-JSON line(s) skipped, from line {skipped[0]}")
        if parsed < len(skipped) and "json" in path.name.lower():
            cause = f"this is not valid JSON ({error})"
            line_number = getattr(error, "lineno", None)
            raise file_error(path, line_number, cause, "Check that the file is complete") from error
    else:
        yield from ((1, _named(flat(row))) for row in rows if isinstance(row, dict))


def _pivot(table: Table, overrides: Mapping[str, str]) -> Table:
    """Give each metric a column, if the table has one row per metric, as MLflow writes it."""
    keys = [canonical(name) for name in table.header]
    tag_column = next((keys.index(x) for x in TAGS if x in keys), None)
    if tag_column is None or "value" not in keys or "value" in map(canonical, overrides.values()):
        return table

    # The row (step 10, tag loss, value 2.5) becomes the record {step: 10, loss: 2.5}.
    value_column = keys.index("value")
    others = [column for column in range(len(keys)) if column not in (tag_column, value_column)]

    def records() -> Iterator[Record]:
        for line, row in zip(table.lines, table.cells, strict=True):
            shared = {table.header[column]: row[column] for column in others}
            yield line, shared | {row[tag_column]: row[value_column]}

    return _table(table.path, records(), overrides, table.notices)


def _unpivot_wandb(table: Table, overrides: Mapping[str, str]) -> Table:
    """Give each run of a W&B chart, whose columns are named RUN - METRIC, rows of its own."""
    matches = map(WANDB.fullmatch, table.header)
    parts = {column: match for column, match in enumerate(matches) if match}
    if not any(part["range"] or role_of(part["metric"]) in QUANTITIES for part in parts.values()):
        return table

    # An empty cell is another run's step, except in the last rows if no run has a value there.
    # With a column _step, the first of those rows may be that of a closing summary.
    metrics = [j for j, part in parts.items() if not part["range"] and part["metric"] != "_step"]
    is_kept = table.cells != ""
    end = np.flatnonzero(is_kept[:, metrics].any(axis=1)).max(initial=0) + 1
    end += any(part["metric"] == "_step" for part in parts.values())
    is_kept[end:] = is_kept.any(axis=0)

    # If --column names the column of one run, the table keeps its shape.
    table = replace(table, header=tuple("_step" if x == "Step" else x for x in table.header))
    if WANDB.fullmatch(chosen := overrides.get("loss", "")) or chosen.isdigit():
        return table.subset(is_kept[:, table.column(chosen)])

    shared_columns = [j for j in range(len(table.header)) if j not in parts][:5]  # such as the step

    def records() -> Iterator[Record]:
        for column in metrics:
            part = parts[column]
            for line, row in compress(
                zip(table.lines, table.cells, strict=True), is_kept[:, column]
            ):
                shared = {table.header[k]: row[k] for k in shared_columns}
                yield line, shared | {"run_name": part["run"], part["metric"]: row[column]}

    runs = _table(table.path, records(), overrides, table.notices)
    return runs if runs.lines else table
