"""One template for each shape of line. Lines have one shape if they differ only in their numbers.

The grammar takes any of Unicode's decimal digits for a digit. So it can read a *probe*, in which
every digit is replaced by another such character, one for each position. The probe's cells then
show from where in the line each of their digits comes, and serve as a template:

>>> from mpiddl_extras.logs.reading.shapes import by_shape
>>> def read(line):
...     print("parsing")
...     return dict(pair.split("=") for pair in line.split())
>>> read = by_shape(read)
>>> [read(f"step={step} f1=0.5") for step in range(10, 100)][-1]  # the first line, and the probe
parsing
parsing
{'step': '99', 'f1': '0.5'}

The value of a digit matters to the grammar in two places, where the probe keeps it: in a word such
as "f1", and at the start of a number with a comma, since "0,500" has no thousands.
"""

import re
from collections.abc import Callable
from functools import cache, lru_cache
from itertools import count

from mpiddl_extras.logs.reading.phrases import COLOUR

type Reader = Callable[[str], dict[str, str]]

MAX_SHAPES = 4096  # that are remembered
AS_ZEROS = str.maketrans("123456789", "0" * 9)
OTHER_DIGIT = re.compile(r"[^\D0-9]")
TOKEN = re.compile(
    rf"(?i){COLOUR.pattern}"
    r"|(?P<kept>[^\W\d][\w/.-]*)"  # a word
    r"|(?P<first>\d)\d*(?P<comma>,)?[\d,.]*(?:e[-+]?\d+)?"  # a number
)


def shape_of(line: str) -> str:
    """Return `line` with 0 for every digit."""
    return line.translate(AS_ZEROS)


def by_shape(read: Reader) -> Reader:
    """Return a function with the results of `read`, which it calls twice for each shape of line."""
    marks = _marks()
    kept_positions = lru_cache(MAX_SHAPES)(_kept_positions)
    earlier_lines = lru_cache(MAX_SHAPES)(lambda *key: count())
    placeholders = {ord(mark): f"{{{position}}}" for position, mark in enumerate(marks)}
    placeholders |= {ord("{"): "{{", ord("}"): "}}"}

    @lru_cache(MAX_SHAPES)
    def template(shape: str, *kept_digits: str) -> tuple[list[str], str] | None:
        """Return the names, and the format of the values in terms of a line's characters."""
        probe = [mark if x == "0" else x for x, mark in zip(shape, marks, strict=False)]
        for position, digit in zip(kept_positions(shape), kept_digits, strict=True):
            probe[position] = digit
        cells = read("".join(probe))
        if OTHER_DIGIT.search("".join([shape, *cells])):  # it could be mistaken, or is in a name
            return None
        return [*cells], "\n".join(cells.values()).translate(placeholders)

    def read_by_shape(line: str) -> dict[str, str]:
        if len(line) <= len(marks):
            shape = shape_of(line)
            key = shape, *[line[position] for position in kept_positions(shape)]
            if next(earlier_lines(*key)) and (found := template(*key)):  # one line needs none
                names, values = found
                return dict(zip(names, values.format(*line).split("\n"), strict=False))
        return read(line)

    return read_by_shape


@cache
def _marks() -> str:
    """Return the decimal digits beyond ASCII, of which there are some 750."""
    return "".join(filter(str.isdecimal, map(chr, range(128, 0x20000))))


def _kept_positions(shape: str) -> list[int]:
    """Return the positions of the digits whose values matter."""
    positions = []
    for token in TOKEN.finditer(shape):
        span = token.span("first" if token["comma"] else "kept")
        positions += [position for position in range(*span) if shape[position] == "0"]
    return positions
