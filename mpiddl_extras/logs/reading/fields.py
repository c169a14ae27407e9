"""The numbers that --column picks from printed lines, by their place or by the text before them.

Fields are separated by spaces, and by a comma, semicolon or bar between two numbers of one word.
The *label* of a number is the text before it, with # for other numbers:

>>> from mpiddl_extras.logs.reading.fields import numbers_in
>>> for number in numbers_in("Cost after iteration 100: 0.69"):
...     print(number)
Number(field=4, label='cost after iteration', text='100')
Number(field=5, label='cost after iteration #', text='0.69')

A place or a text stands for the labels that it usually meets. So a banner that happens to have a
number in that place is not read, and a line whose padding moves its fields is. The words may also
change in the course of a run, as a weekday does; see picking.py.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import compress
from typing import NamedTuple

from mpiddl.system.inputs.errors import UNDECODED
from mpiddl.system.inputs.tables import SAMPLE_LINES, find_separator, is_numeric
from mpiddl_extras.logs.reading.cells import THOUSANDS
from mpiddl_extras.logs.reading.names import QUANTITIES, is_counter
from mpiddl_extras.logs.reading.phrases import NOT_DATA, NUMBER

MAX_LINE = 1000  # characters that are read of a line; its labels take quadratic time
MIN_SERIES = 3  # values; fewer may be those of a banner or a summary
FREE_NUMBER = re.compile(  # one that is no part of a name such as "L2", or of an undecoded byte
    rf"(?i)(?:(?<![a-z\d_.])|(?<=[a-z])(?=\d+\.\d)|(?<={UNDECODED.pattern}))"
    rf"(?<!\\x)(?<!\\x[89a-f]){NUMBER}"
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


@lru_cache(4096)
def _tokens(text: str) -> list[str]:
    return PUNCTUATION.sub(" ", text).lower().split()


@lru_cache(2)  # each key of --column asks for the same line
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


def number_for(key: str, line: str) -> Number | None:
    """Return the first number in a line that the place or text `key` selects."""
    numbers = numbers_in(line)
    if not PLACE.fullmatch(key):
        label = " ".join(_tokens(FREE_NUMBER.sub(" # ", key)))
        ending = re.compile(rf"(?<!\w){re.escape(label)}$")
        return next((number for number in numbers if ending.search(number.label)), None)

    field = int(key)
    if field < 0:  # a number that is appended has the field after the last
        field += numbers_in(f"{line[: MAX_LINE - 2]} 0")[-1].field
    return next((number for number in numbers if number.field == field), None)


def _measurements(numbers: Iterable[Number | None]) -> set[str]:
    """Return the labels that have several fractions, unlike those of counters and settings."""
    fractions = {(x.label, x.text) for x in numbers if x and "." in x.text}
    counts = Counter(label for label, _ in fractions)
    return {label for label, count in counts.items() if count >= MIN_SERIES}


def has_measurements(lines: Sequence[str], key: str | None) -> bool:
    """Whether `key`, or else any key, picks varying fractions, as it does after a preamble."""
    if key:
        return bool(_measurements(number_for(key, line) for line in lines))
    return bool(_measurements(number for line in lines for number in numbers_in(line)))


def find_labels(lines: Sequence[str], keys: Mapping[str, str]) -> Labels:
    """Return, for each role, the labels that its key meets over half as often as the usual one."""
    labels: Labels = {}
    own_lines = lines  # those of the first quantity, in which the other roles are sought first
    for role in sorted(keys, key=lambda role: role not in QUANTITIES):
        found = [number_for(keys[role], line) for line in own_lines]
        if role == "step" and not any(found) and not PLACE.fullmatch(keys[role]):
            found = [number_for(keys[role], line) for line in lines]
        met = [number.label for number in found if number]
        if (
            role in QUANTITIES
        ):  # a preamble, or a heading such as "Epoch 3", may have that place too
            met = [label for label in met if not is_counter(label.rpartition(" ")[2])] or met
            measured = _measurements(found)
            met = met[next((k for k, label in enumerate(met) if label in measured), 0) :]
        counts = Counter(met)
        most = max(counts.values(), default=0)
        labels[role] = {label for label, count in counts.items() if 2 * count > most}
        if role in QUANTITIES and len(labels) == 1:
            own_lines = list(compress(lines, (x and x.label in labels[role] for x in found)))
    return labels


def shortest_key(number: Number, lines: Sequence[str], has_columns: bool) -> str:
    """Return a place, or else a text, that picks only the numbers with the label of `number`."""
    tokens = number.label.split()
    keys = [" ".join(tokens[k:]) for k in reversed(range(len(tokens))) if tokens[k][0].isalpha()]
    has_columns |= 2 * sum(bool(SEPARATOR.search(line)) for line in lines) > len(lines)
    if not has_columns:  # otherwise a place may be taken for a column of a table
        keys.insert(0, str(number.field))

    # The words may be others before and after these lines.
    own = [k for k, line in enumerate(lines) if number.label in (x.label for x in numbers_in(line))]
    lines = lines[own[0] : own[-1] + 1][:SAMPLE_LINES]
    exact = (key for key in keys if find_labels(lines, {"step": key})["step"] == {number.label})
    return next(exact, number.label or str(number.field))


def is_delimited(lines: Sequence[str]) -> bool:
    """Whether most cells with digits, between commas, semicolons or bars, are bare numbers."""
    separator = find_separator(lines)
    rows = [line.split(separator) for line in lines[:SAMPLE_LINES] if separator in line]
    cells = [cell.strip(' \t"') for row in rows for cell in row if re.search(r"\d", cell)]
    has_separators = not separator.isspace() and 2 * len(rows) > len(lines[:SAMPLE_LINES])
    return has_separators and 2 * sum(map(is_numeric, cells)) > len(cells)


def usual_lines(lines: Sequence[str]) -> list[list[Number]]:
    """Return the numbers of the lines of one form: the most frequent of those with a fraction."""
    forms: dict[str, list[list[Number]]] = {}
    for numbers in filter(None, map(numbers_in, lines)):
        forms.setdefault(numbers[-1].label, []).append(numbers)

    def rank(rows: list[list[Number]]) -> tuple[bool, int]:
        return len({x.text for row in rows for x in row if "." in x.text}) > len(rows[0]), len(rows)

    return max(forms.values(), key=rank, default=[])
