"""What printed lines say about a loss apart from its named values: counters and labels.

A step, an epoch or a round may stand on a line of its own, before its loss or after it:

    Iteration: 10        loss 2.5
    loss 2.5             Round 1 finished

It counts the next loss, or the previous one if the log begins with a loss and ends with a new
count. A step that covers several losses needs --column step=NAME.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import islice, takewhile

import numpy as np

from mpiddl.system.inputs.tables import Array, Table, TextLine, normalized
from mpiddl_extras.logs.reading.cells import name_of
from mpiddl_extras.logs.reading.fields import MAX_LINE, without_thousands
from mpiddl_extras.logs.reading.names import is_counter, is_loss, is_round, role_of
from mpiddl_extras.logs.reading.order import Rows
from mpiddl_extras.logs.reading.phrases import NOT_DATA, PAIR
from mpiddl_extras.logs.reading.points import MIN_REGULAR, group_numbers
from mpiddl_extras.logs.reading.printed import split_round
from mpiddl_extras.logs.reading.roles import (
    counters,
    counts_up,
    find_quantities,
    main_quantity,
    varies,
)

ReadLines = Callable[[], Iterator[TextLine]]
Counts = dict[int, str]  # the values of one counter, by line

SAMPLE_LOSSES = 20  # between which the names of counters are sought
MAX_NAMES = 3  # that are tried as the counter; each takes a pass over the file


def with_counters(
    table: Table, overrides: Mapping[str, str], read_lines: ReadLines, *, seeks_counter: bool
) -> Table:
    """Give the losses that have no step the counters from the lines around them.

    Without `seeks_counter`, only epochs, rounds and a chosen step count. --steps-per-count needs
    that, since it then converts rows or epochs.
    """
    roles, _ = find_quantities(table, overrides)
    has_loss = table.cells[:, roles[main_quantity(roles)]] != ""
    points = table.subset(has_loss)
    losses = np.array(points.lines)
    if "step" in roles and (points.cells[:, roles["step"]] == "").mean() > MIN_REGULAR:
        chosen = zip(table.lines, table.cells[:, roles["step"]], strict=True)
        counts = {line: cell for line, cell in chosen if cell.isdecimal()}
        return _with_counter(table, table.name(roles["step"]), counts, losses)
    if counters(points):
        return table

    # Epochs and rounds were carried on to later lines, which may have left some losses without.
    carried = [
        j for j, name in enumerate(table.header) if is_round(name) or role_of(name) == "epoch"
    ]
    carried = [column for column in carried if (points.cells[:, column] != "").mean() >= 0.5]
    for column in carried:
        if (points.cells[:, column] == "").any():
            name = table.name(column)
            table = _with_counter(table, name, _counts(name, read_lines()), losses)
    has_rounds = any(is_round(table.name(j)) and varies(points, j) for j in carried)
    distinct = len(set(group_numbers(*points.cells[:, carried].T)))
    if not seeks_counter or "step" in roles or has_rounds or distinct > MIN_REGULAR * len(losses):
        return table

    # Any other name is a counter if it counts up from each loss to the next.
    for name in _candidates(losses, read_lines()):
        counts = _counts(name, read_lines())
        values = np.array([0, *counts.values()], float)[np.searchsorted([*counts], losses)]
        if counts_up(values) and np.mean(np.diff(values) != 0) > MIN_REGULAR:
            return _with_counter(table, name, counts, losses)
    return table


def _integers(line: str) -> dict[str, str]:
    """Return the named integers of a line."""
    pairs = PAIR.finditer(" ".join(NOT_DATA.sub("", line[:MAX_LINE]).split()))
    named = (
        (
            name_of(pair) if is_counter(pair["name"] or "") else pair["name"],
            without_thousands(pair["value"] or ""),
        )
        for pair in pairs
    )
    return {name: value for name, value in named if value.isdecimal()}


def _candidates(losses: Rows, lines: Iterator[TextLine]) -> list[str]:
    """Return the names of integers that change between the first losses, known counters first."""
    first = losses[:SAMPLE_LOSSES].tolist()
    start = takewhile(lambda line: line.number < first[-1], lines)
    between = (text for number, text in start if number > first[0] and number not in first)
    pairs = dict.fromkeys(
        x for text in islice(between, 100 * SAMPLE_LOSSES) for x in _integers(text).items()
    )
    sizes = Counter(name for name, _ in pairs)
    names = [
        name
        for name, size in sizes.most_common()
        if size > 1 and (is_counter(name) or not role_of(name) and not is_loss(name))
    ]
    return sorted(names, key=lambda name: not is_counter(name))[:MAX_NAMES]


def _counts(name: str, lines: Iterator[TextLine]) -> Counts:
    if is_round(name):
        found = (
            (number, split_round(text[:MAX_LINE])[0])
            for number, text in lines
            if "round" in text.lower()
        )
    else:
        found = ((number, _integers(text).get(name, "")) for number, text in lines if name in text)
    return {number: count for number, count in found if count}


def _with_counter(table: Table, name: str, counts: Counts, losses: Rows) -> Table:
    """Give each row the last count before it, or the next if the counts close their losses.

    They do if a loss precedes the first count, and a new count follows the last loss. A closing
    remark such as "Stopping at epoch 100" brings no new count.
    """
    lines = np.array([*counts])
    if not counts or np.isin(losses, lines).mean() >= 0.5:  # the losses name their own
        return table
    values = np.array(["", *counts.values(), ""], table.cells.dtype)
    end = np.searchsorted(lines, losses[-1], side="right")
    if losses[0] < lines[0] and float(values[end + 1] or -1) > float(values[end] or -1):
        cells = values[np.searchsorted(lines, table.lines) + 1]
        notice = f"each loss has the {name} that is printed after it"
    else:
        cells = values[np.searchsorted(lines, table.lines, side="right")]
        notice = f"each loss has the {name} printed before it"
        if losses[0] < lines[0]:
            notice += f", so line {losses[0]} has none"
    return replace(_with_column(table, name, cells), notices=(*table.notices, notice))


def with_labels(table: Table, names: Iterable[str], read_lines: ReadLines) -> Table:
    """Add a column for each name of --where that the lines give several values, as "Algo: ring"."""
    for name in names:
        if normalized(name) in map(normalized, table.header) or not name[:1].isalpha():
            continue
        label = re.compile(rf"(?i)(?<!\w){re.escape(name)}[ :=\"']+([^\s,;|\"')\]}}]+)")
        found = {
            number: x[1] for number, text in read_lines() if (x := label.search(text, 0, MAX_LINE))
        }
        cells = [found.get(number, "") for number in table.lines]
        if len(set(cells) - {""}) > 1:
            table = _with_column(table, name, np.array(cells, table.cells.dtype))
    return table


def _with_column(table: Table, name: str, cells: Array) -> Table:
    if name in table.header:
        table.cells[:, table.header.index(name)] = cells
        return table
    return replace(table, header=(*table.header, name), cells=np.column_stack([table.cells, cells]))
