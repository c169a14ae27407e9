"""Pick the numbers of --column from each line, also after the words before them change.

Mon 23:59:58 Cost after iteration 400: 0.31
Tue 00:00:03 Cost after iteration 401: 0.30    (goes on with the curve)
Tue 00:00:04 Score after iteration 401: 0.95   (does not)
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from itertools import compress

import numpy as np

from mpiddl.system.inputs.tables import Table
from mpiddl_extras.logs.reading.cells import SUMMARY
from mpiddl_extras.logs.reading.fields import (
    MIN_SERIES,
    PLACE,
    Labels,
    Number,
    number_for,
    numbers_in,
    without_thousands,
)
from mpiddl_extras.logs.reading.names import (
    LOSS,
    QUANTITIES,
    RELABELLED,
    differs_in_level,
    is_counter,
    is_held_out,
    last_letters,
    role_of,
)
from mpiddl_extras.logs.reading.points import group_numbers


@lru_cache(4096)
def _ending(label: str) -> tuple[str, bool]:
    """Return the last word of a label, and whether another number follows that word."""
    return last_letters(label), label.rstrip(" /|-)]").endswith("#")


@lru_cache(4096)
def _name_in(label: str) -> str:
    """Return what a label calls its number: the words from "loss" on, or those after a time."""
    starts = [found.start() for found in LOSS.finditer(label)]
    return label[starts[-1] :] if starts else re.split(r"[_\]|] ", label)[-1]


def _differs_little(label: str, usual: str) -> bool:
    """Whether two labels have one length, and differ in one word or in less than half."""
    differs = [ours != theirs for ours, theirs in zip(label.split(), usual.split(), strict=False)]
    return label.count(" ") == usual.count(" ") and sum(differs) < max(2, len(differs) / 2)


def _is_same_message(label: str, usual: str) -> bool:
    """Whether two labels differ only in the level of logging, or in the words before a time."""
    _, has_time, message = label.rpartition("_ _ ")
    has_new_date = has_time and usual.endswith(has_time + message) and _differs_little(label, usual)
    return bool(has_new_date) or differs_in_level(label, usual)


class Picker:
    """Picks the numbers with `labels`, which --column usually meets, as the columns `names`."""

    def __init__(self, labels: Labels, overrides: Mapping[str, str]) -> None:
        self.labels = labels
        self.keys = overrides
        self.counter_names = (overrides.get("step"), overrides.get("seed"))
        self.quantity = next((role for role in labels if role in QUANTITIES), "")
        self.endings = {role: {*map(_ending, labels[role])} for role in labels}
        self.names = {
            role: f"after {key}" if role == self.quantity and is_counter(key) else key
            for role, key in overrides.items()
        }
        self.other_labels: dict[int, str] = {}  # of the main quantity, by line
        self.selected_lines: set[int] = set()  # those of them in which the key meets the number

    def cells(self, line_number: int, line: str) -> dict[str, str]:
        """Return the picked numbers of a line. Several usual labels become the prefix."""
        cells = {}
        for role, labels in self.labels.items():  # the main quantity comes first
            usual = next((number for number in numbers_in(line) if number.label in labels), None)
            number = usual
            if not usual and (role == self.quantity or RELABELLED in cells):
                number = self._similar_number(role, line)
            elif not usual and not PLACE.fullmatch(self.keys[role]) and role not in QUANTITIES:
                number = number_for(self.keys[role], line)
            if not number:
                continue
            if role not in QUANTITIES:
                cells[self.names[role]] = without_thousands(number.text)
            elif role == self.quantity and not usual:
                cells[RELABELLED] = number.text
                if number == number_for(self.keys[role], line) and not SUMMARY.search(number.label):
                    self.selected_lines.add(line_number)
                self.other_labels[line_number] = number.label
            else:
                cells[self.names[role]] = number.text
                if len(labels) > 1:
                    cells["prefix"] = number.label.replace("#", "").strip()
        return cells

    def _similar_number(self, role: str, line: str) -> Number | None:
        """Return a number whose label ends like a usual one, or is in its place and similar."""
        chosen = number_for(self.keys[role], line)
        for number in filter(None, [chosen, *numbers_in(line)]):
            if _ending(number.label) in self.endings[role]:
                return number
        if chosen and any(_differs_little(chosen.label, label) for label in self.labels[role]):
            return None if role in QUANTITIES and chosen.text.isdecimal() else chosen
        return None

    def join(self, table: Table) -> Table:
        """Move the values with other labels to the curve, if two of three signs agree.

        The label has the usual name and length, the step is new, and several such lines follow each
        other. A new date or level of logging needs no sign. Doubtful values stay in their column,
        for the account of the loss.
        """
        if not {RELABELLED, self.names.get(self.quantity)} <= {*table.header}:
            return table
        usual_labels = self.labels[self.quantity]
        shapes = {(_name_in(label), label.count(" ")) for label in usual_labels}
        names = {name for name, _ in shapes}
        splits = {*map(is_held_out, usual_labels)}
        is_text_key = not PLACE.fullmatch(self.keys[self.quantity])
        values = table.cells[:, table.column(self.names[self.quantity])]
        others = table.cells[:, table.column(RELABELLED)]

        # A stretch is the rows between two usual values.
        is_usual = values != ""
        stretches = np.cumsum(is_usual)
        rows = np.flatnonzero(others != "").tolist()
        labels = [self.other_labels[table.lines[row]] for row in rows]
        series = group_numbers(stretches[rows], labels)
        is_series = np.bincount(series)[series] >= MIN_SERIES
        interleaved = set(compress(labels, stretches[rows] < stretches[-1]))
        counters = [is_counter(name) or name in self.counter_names for name in table.header]
        is_new = np.zeros_like(is_series)
        if any(counters):
            steps = group_numbers(*table.cells[:, counters].T)
            is_new = ~np.isin(steps[rows], steps[is_usual])

        for row, label, in_series, has_new_step in zip(
            rows, labels, is_series, is_new, strict=True
        ):
            name = _name_in(label)
            is_same_split = is_held_out(label) in splits
            has_name = (name, label.count(" ")) in shapes or (is_text_key and in_series)
            signs = [has_name, has_new_step, in_series]
            continues = sum(signs) >= 2 or any(_is_same_message(label, x) for x in usual_labels)
            takes_over = in_series or label not in interleaved
            is_selected = table.lines[row] in self.selected_lines
            if is_selected and is_same_split and takes_over and continues:
                values[row] = others[row]
            is_doubtful = name in names or in_series or others[row][-1].isalpha()  # as in "nan"
            if values[row] or not (is_same_split and is_doubtful):
                others[row] = ""

        # The remaining lines are of other print statements.
        quantities = [role_of(x) in QUANTITIES or x in self.names.values() for x in table.header]
        is_needed = (table.cells[:, np.array(quantities) & ~np.array(counters)] != "").any(axis=1)
        return table.subset(
            is_needed | (others != "") | ~np.isin(table.lines, [*self.other_labels])
        )
