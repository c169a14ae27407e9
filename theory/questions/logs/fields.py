"""The numbers that --column picks from printed lines, by their place or by the text before them.

Fields are separated by spaces, and by a comma, semicolon or bar between two numbers of one word.
The *label* of a number is the text before it, with # for other numbers:

>>> from theory.questions.logs.fields import numbers_in
>>> for number in numbers_in("Cost after iteration 100: 0.69"):
...     print(number)
Number(field=4, label='cost after iteration', text='100')
Number(field=5, label='cost after iteration #', text='0.69')

A place or a text stands for the labels that it usually meets. So a banner that happens to have a
number in that place is not read, and a line whose padding moves its fields is.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mpiddl.inputs.tables import SAMPLE_LINES, is_numeric
from theory.questions.logs.cells import THOUSANDS
from theory.questions.logs.names import QUANTITIES, is_round, role_of
from theory.questions.logs.phrases import NOT_DATA, NUMBER

MAX_LINE = 1000  # characters that are read of a line; its labels take quadratic time
FREE_NUMBER = re.compile(  # one that is no part of a name such as "L2"
    rf"(?i)(?:(?<![a-z\d_.])|(?<=[a-z])(?=\d+\.\d)){NUMBER}"
)
PUNCTUATION = re.compile(  # is no part of a label, and nor is what opens the number
    r"[:=,;\"']|(?:tensor|array|np\.float\d\d)?[(\[][\s(\[]{0,20}$"
)
SEPARATOR = re.compile("[,;|\t]")
PLACE = re.compile(r"-?\d{1,9}")  # 1 is the first field, and -1 the last

Labels = dict[str, set[str]]  # for some roles, the labels of their numbers


class Number(NamedTuple):
    """A number in a line; fields are counted from 1."""

    field: int
    label: str
    text: str


def _tokens(text: str) -> list[str]:
    return PUNCTUATION.sub(" ", text).lower().split()


def numbers_in(line: str) -> list[Number]:
    """Return the numbers of a line."""
    # Colours are removed. Dates and times lose their digits, but remain fields.
    line = NOT_DATA.sub(lambda found: re.sub(r"\d+", "_", found[1] or ""), line[:MAX_LINE])
    numbers = []
    tokens: list[str] = []
    field = 0
    end = 0  # of the last number
    for token in re.finditer(r"\S+", line):
        field += 1
        for match in FREE_NUMBER.finditer(line, token.start(), token.end()):
            between = line[end : match.start()]
            field += end > token.start() and bool(SEPARATOR.search(between))
            tokens += _tokens(between)
            numbers.append(Number(field, " ".join(tokens), match[0]))
            tokens.append("#")
            end = match.end()
    return numbers


def without_thousands(text: str) -> str:
    """Return a count such as 12,500 without its commas."""
    return text.replace(",", "") if THOUSANDS.fullmatch(text) else text


def _label_for(key: str, line: str) -> str | None:
    """Return the label of the first number in a line that the place or text `key` selects."""
    numbers = numbers_in(line)
    if not PLACE.fullmatch(key):
        label = " ".join(_tokens(FREE_NUMBER.sub(" # ", key)))
        ending = re.compile(rf"(?<!\w){re.escape(label)}$")
        return next((number.label for number in numbers if ending.search(number.label)), None)

    field = int(key)
    if field < 0:  # a number that is appended has the field after the last
        field += numbers_in(f"{line[: MAX_LINE - 2]} 0")[-1].field
    return next((number.label for number in numbers if number.field == field), None)


def _is_counter(label: str) -> bool:
    name = label.rpartition(" ")[2]
    return role_of(name) in ("step", "epoch") or is_round(name)


def find_labels(lines: Sequence[str], keys: Mapping[str, str]) -> Labels:
    """Return, for each role, the labels that its key meets over half as often as the usual one."""
    labels: Labels = {}
    for role in sorted(keys, key=lambda role: role not in QUANTITIES):
        found = [_label_for(keys[role], line) for line in lines]
        counts = Counter(label for label in found if label is not None)
        if role in QUANTITIES:  # a heading such as "Epoch 3" may have its number in the same place
            counts = Counter({x: n for x, n in counts.items() if not _is_counter(x)}) or counts
        most = max(counts.values(), default=0)
        labels[role] = {label for label, count in counts.items() if 2 * count > most}
        if role in QUANTITIES and len(labels) == 1:  # the others are in the lines of this one
            lines = [line for line, x in zip(lines, found, strict=True) if x in labels[role]]
    return labels


def shortest_key(number: Number, lines: Sequence[str]) -> str:
    """Return a place, or else a text, that picks only the numbers with the label of `number`."""
    keys = [number.label.rpartition("#")[2].strip(), number.label]
    has_columns = 2 * sum(bool(SEPARATOR.search(line)) for line in lines) > len(lines)
    if not has_columns:  # otherwise a place may be taken for a column of a table
        keys.insert(0, str(number.field))
    exact = (
        key for key in keys if key and find_labels(lines, {"step": key})["step"] == {number.label}
    )
    return next(exact, number.label or str(number.field))


def picked_cells(line: str, labels: Labels, keys: Mapping[str, str]) -> dict[str, str]:
    """Return the numbers with `labels` by their roles' keys; several labels become the prefix."""
    cells = {}
    for number in reversed(numbers_in(line) if labels else ()):  # the first of a role counts
        for role in (role for role in labels if number.label in labels[role]):
            cells[keys[role]] = (
                number.text if role in QUANTITIES else without_thousands(number.text)
            )
            if role in QUANTITIES and len(labels[role]) > 1:
                cells["prefix"] = number.label.replace("#", "").strip()
    return cells


def is_delimited(lines: Sequence[str]) -> bool:
    """Whether most cells with digits, between commas, semicolons or bars, are bare numbers."""
    rows = [re.split("[,;|]", line) for line in lines[:SAMPLE_LINES]]
    cells = [cell.strip(' \t"') for row in rows for cell in row if re.search(r"\d", cell)]
    has_separators = 2 * sum(len(row) > 1 for row in rows) > len(rows)
    return has_separators and 2 * sum(map(is_numeric, cells)) > len(cells)


def usual_lines(lines: Sequence[str]) -> list[list[Number]]:
    """Return the numbers of the lines of one form: the most frequent of those with a fraction."""
    forms: dict[str, list[list[Number]]] = {}
    for numbers in filter(None, map(numbers_in, lines)):
        forms.setdefault(numbers[-1].label, []).append(numbers)

    def rank(rows: list[list[Number]]) -> tuple[bool, int]:
        return len({x.text for row in rows for x in row if "." in x.text}) > len(rows[0]), len(rows)

    return max(forms.values(), key=rank, default=[])
