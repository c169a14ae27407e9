"""Values of the loss in lines that gave no point, such as "NaN loss at step 410"."""

import re
from collections import deque
from collections.abc import Iterable, Mapping
from itertools import compress
from typing import NamedTuple

import numpy as np

from mpiddl.system.inputs.tables import Table, TextLine
from mpiddl_extras.logs.reading.fields import FREE_NUMBER, MAX_LINE, PUNCTUATION, number_for
from mpiddl_extras.logs.reading.names import (
    HELD_OUT,
    RELABELLED,
    is_counter,
    is_held_out,
    is_loss,
    is_other_metric,
    last_letters,
    role_of,
)
from mpiddl_extras.logs.reading.order import MIN_ROWS, Rows
from mpiddl_extras.logs.reading.phrases import COLOUR
from theory.testbed import Floats

NOT_FINITE = re.compile(r"\b((?i:nan)|[Ii]nf(inity)?)\b")  # INF is also a level of logging
DENIAL = re.compile(r"(?i)\b(no|without) (nan|inf)s?((/| or )(nan|inf)s?)?\b")  # "no NaN or Inf"
LOSS_SETTING = re.compile(r"(?i)loss\w{0,20}[\"']?[:=] ?[\"'][a-z]\w*[\"']")  # loss='mse'
INFINITE_SETTING = re.compile(r"(?i)\b(?!\w*loss)\w+[\"']?[:=] ?-?inf(inity)?\b")  # clip=inf
INITIAL = re.compile(r"(?i)\b(initial|starting)[ _]")  # a summary may recall this higher loss
CLAUSE_END = re.compile(r"[,;|!)]|\.(?!\S)")
LAST_FLOAT = re.compile(r"(?<=[ (=:])\d++(\.\d++|(\.\d++)?e[-+]?\d++)$")  # no count and no unit
OF_CHANGE = re.compile(r"\bby\b|\bfrom $")  # "fell by a factor of 600.0" gives no current loss
MAX_SUMMARIES = 2  # lines of one name with which a worker closes a run; Trainer prints two
MAX_PERCENTAGE = 100  # a smaller number after other words may be one, as in "loss reduction 98%"
HELD_OUT_METRIC = re.compile(  # "val_acc 0.1", which need not describe the rest of its line
    rf"(?i){HELD_OUT.pattern}[_/ -][\w@]{{1,40}}[ :=\"']+(\d*\.\d+|\d+%|nan|[01]\b)"
)
NO_NUMBER = -1e300  # for lines that matter only by how many they are; below the level of any curve
REMEDY = "write it like the other values, or remove it if it is no loss of this run"


class Unplaced(NamedTuple):
    """Values that are left out for one `cause`, and their positions in the file."""

    cause: str
    positions: Rows
    values: Floats
    summaries: int = 0  # how many of them may close a run
    remedy: str = REMEDY
    may_be_percentages: bool = False
    final_losses: tuple[int, ...] = ()  # the positions of those that may not exceed the final level


NOTHING_UNREAD = Unplaced("in another form", np.zeros(0, int), np.zeros(0))


def unread_losses(
    table: Table, column: int, lines: Iterable[TextLine], restated: Mapping[int, float | None]
) -> Unplaced:
    """Find the lines that gave no loss, but name it beside a number, or open like a point's.

    The losses of the `restated` lines are known already; see `clear_other_numbers`.
    """
    losses = [j for j, name in enumerate(table.header) if is_loss(name) or name == RELABELLED]
    has_loss = (table.cells[:, [column, *losses]] != "").any(axis=1)
    rows = compress(zip(table.lines, table.cells[:, column], strict=True), has_loss)
    row_line, cell = next(rows, (0, ""))
    point_line = ""  # the latest
    opening = ""  # its text before the loss
    name = ""
    found = {}
    forms = set()
    late_lines: deque[str] = deque(maxlen=MIN_ROWS)  # name the loss after the latest point

    for number, whole_line in lines:
        line = whole_line[:MAX_LINE]
        if not line.isprintable():  # it has colours, tabs or other spaces
            line = " ".join(COLOUR.sub("", line).split())
        lowered = line.lower()
        if name in lowered:
            late_lines.append(line)
        if (loss := restated.get(number)) is not None:
            found[number] = loss
        if number == row_line:
            if cell:
                late_lines.clear()
                point_line = line
                opening = line.partition(cell)[0]
                name = name or last_letters(opening)
            elif _overflows_beside_held_out(line):
                found[number] = np.nan
            row_line, cell = next(rows, (0, ""))
        elif name and number not in restated and (name in lowered or "loss" in lowered):
            if is_held_out(line) and not (is_held_out(opening) or _overflows_beside_held_out(line)):
                continue
            value = re.search(rf"(?i)\b{name}[ :=]+([-+]?\d+\.\d+(e[-+]?\d+)?)", line)
            if reports_overflow(line) or _lacks_number(line, opening, point_line):
                found[number] = NO_NUMBER if _form(line) in forms else np.nan
                forms.add(_form(line))
            elif value and not is_other_metric(line[: value.start()]):
                found[number] = float(value[1])
            elif (stated := _stated_in_sentence(line, name)) > MAX_PERCENTAGE:
                found[number] = stated

    key = f"{name} #" if "#" in _form(opening.lower()).rpartition(name or " ")[2] else f"{name}:"
    remedy = REMEDY
    is_untried = not table.name(column).endswith(key)
    if is_untried and any(number_for(key, x) and not is_held_out(x) for x in late_lines):
        choice = f"--column '{role_of(table.name(column)) or 'loss'}={key}'"
        remedy = f"try {choice} if only the words have changed; otherwise {REMEDY}"
    return Unplaced(
        cause=NOTHING_UNREAD.cause,
        positions=np.array([*found], int),
        values=np.array([*found.values()]),
        summaries=MAX_SUMMARIES,
        remedy=remedy,
        final_losses=tuple(restated),
    )


def reports_overflow(line: str) -> bool:
    """Whether a line has NaN or infinity, other than in a denial or as a limit among settings."""
    if not NOT_FINITE.search(line):
        return False
    if LOSS_SETTING.search(line):
        line = INFINITE_SETTING.sub(" ", line)
    return bool(NOT_FINITE.search(DENIAL.sub(" ", line)))


def _stated_in_sentence(line: str, name: str) -> float:
    """Return the number that ends a clause about the loss, as in "loss rose to 812.5", or 0."""
    for clause in CLAUSE_END.split(line.lower()):
        number = LAST_FLOAT.search(clause.rstrip())
        if not number:
            continue

        before = clause[: number.start()]
        is_other_value = is_other_metric(before) or is_counter(before.rstrip(" :=").split(" ")[-1])
        is_past_value = INITIAL.search(before) or OF_CHANGE.search(before)
        if re.search(rf"\b{name}\b", before) and not (is_other_value or is_past_value):
            return float(number[0])
    return 0.0


def _overflows_beside_held_out(line: str) -> bool:
    """Whether a NaN is held out only by the name of another value: "val_acc 0.1 loss nan"."""
    rest = HELD_OUT_METRIC.sub("", line) if NOT_FINITE.search(line) else line
    return rest != line and bool(NOT_FINITE.search(rest)) and not is_held_out(rest)


def _lacks_number(line: str, opening: str, point_line: str) -> bool:
    """Whether a line has the `opening` of a point's line, and was not cut off."""
    is_specific = "#" in _form(opening) or len(line.split()) == len(point_line.split())
    opens_alike = is_specific and _form(line).startswith(_form(opening))
    return opens_alike and not _form(point_line).startswith(_form(line))


def _form(text: str) -> str:
    """Return a text without spaces and punctuation, and with # for each number."""
    return "".join(PUNCTUATION.sub("", FREE_NUMBER.sub("#", text)).split())
