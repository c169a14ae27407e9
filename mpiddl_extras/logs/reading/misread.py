"""Numbers that follow the name of a loss in a printed line, but are not its value.

For example:

    timings: forward 40.2s, loss 5.3s         (a time)
    Final loss after 1200 iterations: 0.325   (a count; the loss comes later)
    loss: [0.67, 0.09, 0.05]                  (only the first of many)
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache

import numpy as np

from mpiddl.system.inputs.errors import file_error, quoted
from mpiddl.system.inputs.tables import Table, TextLine
from mpiddl_extras.logs.reading import printed
from mpiddl_extras.logs.reading.fields import FREE_NUMBER, MAX_LINE
from mpiddl_extras.logs.reading.names import (
    QUANTITIES,
    is_held_out,
    is_loss,
    is_other_metric,
    last_letters,
    role_of,
)
from mpiddl_extras.logs.reading.order import MIN_ROWS
from mpiddl_extras.logs.reading.phrases import COLOUR, NOT_DATA
from mpiddl_extras.logs.reading.shapes import MAX_SHAPES, shape_of
from mpiddl_extras.logs.reading.units import UNITS
from mpiddl_extras.logs.reading.unread import reports_overflow

TIME_UNIT = "|".join(UNITS["seconds"])
COUNT = r"(?:[\d.]++[kKM]\b|[\d,]++)"  # "1.5k" or "1,500"
COUNTED = (
    "steps|iterations|iters|epochs|rounds|updates|batches|samples|examples|tokens"
    "|entries|values|points|calls|evaluations|ranks|workers"
)
OTHER_NUMBER = re.compile(
    r"(?=\d)(?<![\w.])(?:"
    rf"[\d.]++(?:(?:{TIME_UNIT})(?![a-z])| (?:{TIME_UNIT})\b(?!/|[ :=]+\d))"  # not "2.5 min 0.1"
    r"|(?:100|\d\d?)(?:\.\d+)? ?%"  # a share; "loss up 900%" may report a divergence
    rf"|{COUNT} (?:{COUNTED})\b(?![ :=]+\d++(?!\.\d))"  # a count, but not "900 steps: 10"
    rf"|(?:(?<=\bafter )|(?<=\bline )|(?<=\.py:)){COUNT}(?!\.\d))"
)
ANNOUNCES_VALUE = ("after", "at")  # "loss after 1200 steps" is incomplete without a value
BEFORE_INTEGER_VALUE = re.compile(r"([:=]|\b(is|was|to)) *$")  # other integers count something
MIN_LIST = 3  # values; Keras returns a loss and a metric as a list of two


def clear_other_numbers(
    table: Table, overrides: Mapping[str, str], lines: Iterable[TextLine]
) -> dict[int, float | None]:
    """Empty the cells that closing lines fill with a count, a time, a share or a line number.

    Return the loss that each of these lines states instead, if any, by its number. A column that
    has such numbers from the first half of the run on is a series, and stays.
    """
    columns = _measured_columns(table, overrides)
    is_plain = table.cells[:, columns] != ""
    found: dict[int, dict[int, float | None]] = defaultdict(dict)  # by column and row
    has_other_number = lru_cache(MAX_SHAPES)(OTHER_NUMBER.search)  # only a share's digits matter
    for row, line in _lines_of_rows(table, lines):
        line = line[:MAX_LINE]
        if "%" not in line and not has_other_number(shape_of(line)):  # as in most lines
            continue
        for number in OTHER_NUMBER.finditer(line):
            for index in np.flatnonzero(is_plain[row]):
                column = columns[index]
                if not number[0].startswith(table.cells[row, column]):
                    continue
                label = last_letters(line[: number.start()])
                stated = _stated_after(number)
                is_incomplete = stated is None and label in ANNOUNCES_VALUE
                if label == last_letters(table.name(column)) and not is_incomplete:
                    found[column][row] = stated
                    is_plain[row, index] = False

    plain_rows = np.flatnonzero(is_plain.any(axis=1))
    losses = {}
    for column, by_row in found.items():
        if len(plain_rows) >= MIN_ROWS and min(by_row) > np.median(plain_rows):
            table.cells[list(by_row), column] = ""
            losses.update({table.lines[row]: stated for row, stated in by_row.items()})
    return losses


def refuse_list(table: Table, overrides: Mapping[str, str], lines: Iterable[TextLine]) -> None:
    """Raise ConfigurationError if the curve's first line lists more values than it has points."""
    columns = _measured_columns(table, overrides)
    if "loss" in overrides:
        columns = [column for column in columns if table.name(column) == overrides["loss"]]
    is_filled = table.cells[:, columns] != ""
    counts = is_filled.sum(axis=0)
    longest = np.flatnonzero(counts == counts.max(initial=1))
    first_rows = {int(is_filled[:, index].argmax()): columns[index] for index in longest}

    for row, line in _lines_of_rows(table, lines):
        if row > max(first_rows, default=-1):
            return
        if row not in first_rows:
            continue
        name = table.name(first_rows[row])
        listed = re.search(rf"(?i){last_letters(name)}[\"' :=]+(?:\w+\()?\[([^\]]*)", line)
        length = len(FREE_NUMBER.findall(listed[1])) if listed else 0
        if length >= MIN_LIST and length > counts.max():
            cause = f"{quoted(name)} is a list of values"
            raise file_error(table.path, table.lines[row], cause, "Print one value on each line")


def _measured_columns(table: Table, overrides: Mapping[str, str]) -> list[int]:
    """Return the columns that could give the curve."""
    chosen = [overrides.get(role) for role in QUANTITIES]
    return [
        column
        for column, name in enumerate(table.header)
        if name in chosen or role_of(name) in QUANTITIES or is_loss(name) and not is_held_out(name)
    ]


def _lines_of_rows(table: Table, lines: Iterable[TextLine]) -> Iterator[tuple[int, str]]:
    """Yield each row's index and its text, as far as that was read."""
    row = 0
    for number, text in lines:
        if row < len(table.lines) and number == table.lines[row]:
            yield row, " ".join(COLOUR.sub("", text[: printed.MAX_LINE]).split())
            row += 1


def _stated_after(other_number: re.Match[str]) -> float | None:
    """Return the largest of the line's later numbers that may be a loss."""
    line = other_number.string
    if reports_overflow(line):
        return np.nan

    rest = OTHER_NUMBER.sub(" ", NOT_DATA.sub("", line[other_number.end() :]))
    values = []
    for before, number in zip(FREE_NUMBER.split(rest), FREE_NUMBER.findall(rest), strict=False):
        is_count = number.isdecimal() and not BEFORE_INTEGER_VALUE.search(before)
        if not (is_count or is_other_metric(last_letters(before))):
            try:
                values.append(float(number))
            except ValueError:  # such as "12k", which must not pass for a low loss
                return np.nan
    return max(values, default=None)
