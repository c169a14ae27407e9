"""Text files and tables, as editors, spreadsheets, NumPy, pandas and R save them.

    table = parse_table(path, read_text(path, max_bytes), max_rows=..., max_cells=...)
    values = table.numbers(table.column("loss"))

Text is Unicode. The separator, decimal mark, header and index columns are detected. Anything
skipped that could have been data gets a notice; anything ambiguous raises ConfigurationError.

Years or evenly spaced numbers are column names if they are unlike the rows below.

A table may have `MAX_COLUMNS` columns, `MAX_LINE` characters in a line, and 131,072 in a CSV cell.
A category may have 10,000 characters, and a layer's shape 400. For JSON, fields.py limits the
commas and opening brackets to 5,000,000. In a log, that limit is on objects and lists.
"""

import csv
import io
import json
import re
import unicodedata
from array import array
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from importlib import import_module
from itertools import chain, compress, islice, pairwise, zip_longest
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import (
    SAVE_AS_UTF8,
    UNDECODED,
    check_size,
    file_error,
    quoted,
    quoted_list,
)
from mpiddl.system.inputs.numeric_names import signs_of_names

type Array = Any

SAMPLE_LINES = 100  # from which the format is detected
SAMPLE_CELLS = 20  # of each of them
MAX_LINE = 1_000_000  # characters
MAX_COLUMNS = 100_000
SEPARATORS = "\t;|, "  # the comma comes late because it is also a decimal mark
MISSING = frozenset({"", "?", "na", "n/a", "nan", "null", "<na>", "#n/a"})
NOT_FINITE = re.compile(r"[-+]?(nan|inf|infinity)", re.IGNORECASE | re.ASCII)
BOOLEANS = {"false": "0", "true": "1"}
INDEX_NAME = re.compile(r"|unnamed: \d+(\.\d+)?|index|id|#")
COMMENT_HASH = r"#(?!N/A|NAME\?|(DIV/0|REF|VALUE|NUM|NULL|SPILL|CALC)!)"  # not Excel errors
COMMENT = re.compile(rf"\s*({COMMENT_HASH}|%|//|```)")
NUMBER = {  # by decimal mark
    mark: re.compile(
        rf"[-+\u2212]?(([1-9]\d{{0,2}}([{group}_'\u2019\s]\d{{3}})+|\d+)([{mark}]\d*)?|[{mark}]\d+)"
        r"([eE][-+\u2212]?\d+)?"
    )
    for mark, group in ((".", ","), (",", "."))
}
# The byte A0, unless it may end a character of two bytes, or is the text of an escaped backslash.
NO_BREAK_SPACE = re.compile(rf"\\xa0(?<!{UNDECODED.pattern}.{{4}})(?<!\\.{{4}})")
OPENERS = {".gz": "gzip", ".bz2": "bz2", ".xz": "lzma", ".zst": "compression.zstd"}  # by module


class TextLine(NamedTuple):
    """A line of a file and its number, counted from 1."""

    number: int
    text: str


class _Record(NamedTuple):
    line: int
    cells: list[str]  # without the empty cells at the end


def read_bytes(path: Path, max_bytes: int) -> bytes:
    """Return a file's contents, decompressed if its name ends in .gz, .bz2, .xz or .zst."""
    try:
        if path.stat().st_size <= max_bytes:
            with import_module(OPENERS.get(path.suffix.lower(), "io")).open(path, "rb") as file:
                data = io.BytesIO()  # one large read would allocate `max_bytes`
                while data.tell() <= max_bytes:
                    if not data.write(file.read(io.DEFAULT_BUFFER_SIZE)):
                        return data.getvalue()
    except Exception as error:  # each format has its own
        cause = f"the file cannot be read ({getattr(error, 'strerror', None) or error})"
        raise file_error(path, None, cause, "Check the path and the file") from error
    cause = f"the contents exceed the limit of {max_bytes / 1e6:g} MB"
    raise file_error(path, None, cause, "Use a smaller file")


def decode(path: Path, data: bytes) -> str:
    r"""Return UTF-8, UTF-16 or UTF-32 as text with Unix line ends; other bytes become ``\xe9``."""
    text = io.TextIOWrapper(io.BytesIO(data), json.detect_encoding(data), "backslashreplace").read()
    if b"\xa0" in data:
        text = NO_BREAK_SPACE.sub("\N{NO-BREAK SPACE}", text)
    if "\0" in text:
        line = text.count("\n", 0, text.index("\0")) + 1
        cause = "this is not a text file, or a crash or several writers left zero bytes in it"
        remedy = "Export it as UTF-8, or see that nothing is lost and remove them with tr -d '\\0'"
        raise file_error(path, line, cause, remedy)
    return text.replace("\ufeff", "").removesuffix("\x1a")  # left by cat, and by DOS's copy


def read_text(path: Path, max_bytes: int) -> str:
    """Return the text of a file of at most `max_bytes`; see `read_bytes` and `decode`."""
    return decode(path, read_bytes(path, max_bytes))


def iter_lines(path: Path, text: str, max_rows: int) -> Iterator[tuple[TextLine, bool]]:
    """Yield each line that is not blank, and whether it is a comment.

    Stops with an error soon after `max_rows`, which leaves room for titles and a header.
    """
    counts = {False: 0, True: 0}
    number = 1
    position = 0
    for match in re.finditer(r"[^\n]+", text):
        number += match.start() - position
        position = match.end()
        if position - match.start() > MAX_LINE:
            cause = f"the line exceeds the limit of {MAX_LINE:,} characters"
            raise file_error(path, number, cause, "Write one row per line, with fewer columns")

        if not match[0].isspace():
            is_comment = bool(COMMENT.match(match[0]))
            counts[is_comment] += 1
            check_size(path, counts[is_comment] - SAMPLE_LINES, max_rows, "rows")
            yield TextLine(number, match[0]), is_comment


def split_lines(path: Path, text: str, max_rows: int) -> tuple[list[TextLine], list[TextLine]]:
    """Return the lines with content and the comment lines; see `iter_lines`."""
    content: list[TextLine] = []
    comments: list[TextLine] = []
    for line, is_comment in iter_lines(path, text, max_rows):
        (comments if is_comment else content).append(line)
    return content, comments


def without_comments(text: str) -> str:
    """Remove everything from # to the end of each line, for formats that hold only numbers."""
    return re.sub(f"{COMMENT_HASH}.*", "", text)


def normalized(name: str) -> str:
    """Return a column name without differences in letter case, spacing and Unicode form."""
    return " ".join(unicodedata.normalize("NFKC", name).casefold().replace("_", " ").split())


def is_missing(cell: str) -> bool:
    """Whether a cell is empty or holds a marker such as NA."""
    return cell.lower() in MISSING


def is_numeric(cell: str) -> bool:
    """Whether a cell is a number with either decimal mark, or a boolean."""
    return any(_is_number_with(cell, mark) for mark in NUMBER)


def _is_number_with(cell: str, mark: str) -> bool:
    return bool(NUMBER[mark].fullmatch(cell)) or cell.lower() in BOOLEANS


def _is_text(cell: str) -> bool:
    return not (is_numeric(cell) or is_missing(cell))


@dataclass(frozen=True, eq=False)
class Table:
    """The cells of a file, as text.

    `header` is empty if the file has no column names. `cells` (m, k) are the rows below it, and
    `lines` the line number at which each starts. `notices` say what was skipped or assumed.
    """

    path: Path
    header: tuple[str, ...]
    cells: Array
    lines: Sequence[int]
    notices: tuple[str, ...]
    header_line: int | None = None

    def name(self, column: int) -> str:
        """Return the name of a column; it is empty if the table has no header."""
        return self.header[column] if self.header else ""

    def key(self, column: int) -> str:
        """Return what selects a column in `column`: its name if that is unique, else its number."""
        name = self.name(column)
        return name if self.header.count(name) == 1 else str(column + 1)

    def subset(self, rows: Array) -> Table:
        """Return the table with only the rows of a mask; ConfigurationError if there are none."""
        if not rows.any():
            cause = "the run has steps but no values"
            raise file_error(self.path, None, cause, "Check what is logged, and any --where")
        if rows.all():
            return self
        return replace(self, cells=self.cells[rows], lines=array("i", compress(self.lines, rows)))

    def describe(self, column: int) -> str:
        """Return how messages refer to a column."""
        name = f" ({quoted(self.header[column])})" if self.header and self.header[column] else ""
        return f"column {column + 1}{name}"

    def column(self, key: str) -> int:
        """Return the index of the column with this name, else this number (1: first, -1: last)."""
        width = self.cells.shape[1]
        found = [j for j, name in enumerate(self.header) if name == key]
        found = found or [j for j, n in enumerate(self.header) if normalized(n) == normalized(key)]
        if len(found) == 1:
            return found[0]
        if not found and re.fullmatch(r"\s*-?\d{1,9}\s*", key) and 1 <= abs(int(key)) <= width:
            return int(key) - 1 if int(key) > 0 else int(key) + int(width)
        cause = f"{len(found)} columns are named" if found else "there is no column"
        names = f" or a name: {quoted_list(self.header)}" if self.header and not found else ""
        remedy = f"Give a number from 1 to {width}{names}"
        if not found and any(map(UNDECODED.search, self.header or self.cells[:1].ravel())):
            remedy = f"{remedy}. {SAVE_AS_UTF8}"
        raise file_error(self.path, None, f"{cause} {quoted(key)}", remedy)

    def is_index(self, column: int) -> bool:
        """Whether a column identifies rows: it is named like an index and holds IDs."""
        if not self.header or not INDEX_NAME.fullmatch(normalized(self.header[column])):
            return False
        cells = self.cells[:, column].tolist()
        from_pandas = column == 0 and not self.header[0]  # may repeat after a concatenation
        if not from_pandas and len(set(cells)) < len(cells):
            return False
        return all(map(str.isdecimal, cells)) or all(map(_is_text, cells))

    def unused_notices(self, used: Collection[int]) -> list[str]:
        """Return a notice for each column outside `used` that is neither empty nor an index."""
        return [
            f"{self.describe(j)} is not used"
            for j in range(self.cells.shape[1])
            if j not in used and (self.cells[:, j] != "").any() and not self.is_index(j)
        ]

    def missing(self, column: int) -> Array:
        """Return the mask (m,) of the cells that are empty or hold a marker such as NA."""
        cells = self.cells[:, column]
        mask = np.strings.str_len(cells) <= max(map(len, MISSING))  # rules out most numbers at once
        short = cells[mask].tolist()
        markers = set(filter(is_missing, set(short)))
        mask[mask] = [cell in markers for cell in short] if markers else False
        return mask

    def optional_numbers(self, column: int) -> Array:
        """Return a column like `numbers`, with NaN where a value is missing."""
        missing = self.missing(column)
        return np.where(missing, np.nan, self._parse(column, missing))

    def floats(self, column: int) -> Array:
        """Return a column that may hold NaN and infinity, with 0 in empty cells."""
        cells = self.cells[:, column]
        values = np.zeros(len(cells))
        is_text = np.strings.isalpha(np.strings.lstrip(cells, "+-"))
        values[is_text] = [float(x) if NOT_FINITE.fullmatch(x) else 0.0 for x in cells[is_text]]
        plain = np.isfinite(values) & (cells != "")
        if plain.any():
            values[plain] = self.subset(plain).numbers(column)
        return values

    def texts(self, column: int) -> list[str]:
        """Return the cells of a column; ConfigurationError if one is missing."""
        cells: list[str] = self.cells[:, column].tolist()
        for row, cell in enumerate(cells):
            if is_missing(cell):
                cause = f"has a missing value ({quoted(cell)})" if cell else "has a missing value"
                raise self._error(row, column, cause, "Fill it in or remove the row")
        return cells

    def numbers(self, column: int) -> Array:
        """Return a column as finite float64 (m,); ConfigurationError at a cell that is not."""
        return self._parse(column, np.zeros(len(self.cells), bool))

    def _parse(self, column: int, skipped: Array) -> Array:
        """Return a column as numbers, with 0 in the `skipped` rows."""
        cells = self.cells[:, column].tolist()
        for row in np.flatnonzero(skipped).tolist():
            cells[row] = "0"

        # NumPy converts plain numbers at once; all other cells are rewritten one by one.
        joined = "".join(cells)
        has_commas = "," in self._decimal_marks
        is_plain = not has_commas or (self._decimal_marks == {","} and "." not in joined)
        if is_plain and "_" not in joined:  # float("1_2") is 12
            with suppress(ValueError):
                texts = [cell.replace(",", ".") for cell in cells] if has_commas else cells
                values = np.array(texts, np.float64)
                if np.isfinite(values).all():
                    return values

        cells = cells if skipped.any() else self.texts(column)
        mark = self._decimal_mark(column, cells)
        grouping = re.compile(rf"[^-+\deE{mark}]")
        plain = (BOOLEANS.get(cell.lower(), cell).replace("\u2212", "-") for cell in cells)
        values = np.array([float(grouping.sub("", cell).replace(mark, ".")) for cell in plain])

        for row in np.flatnonzero(~np.isfinite(values)).tolist():
            cause = f"holds {quoted(cells[row])}, which overflows float64"
            raise self._error(row, column, cause, "Rescale the column")
        return values

    @cached_property
    def _decimal_marks(self) -> set[str]:
        """The decimal marks that the first rows use unambiguously."""
        cells = self.cells[:SAMPLE_LINES].ravel().tolist()
        fitting = ([mark for mark in NUMBER if _is_number_with(cell, mark)] for cell in cells)
        return {marks[0] for marks in fitting if len(marks) == 1}

    def _decimal_mark(self, column: int, cells: list[str]) -> str:
        """Return the decimal mark with which all cells of a column are numbers."""
        marks = list(NUMBER)
        for row, cell in enumerate(cells):
            marks = [mark for mark in marks if _is_number_with(cell, mark)]
            if not marks and is_numeric(cell):
                cause = f"mixes decimal points and commas ({quoted(cell)})"
                raise self._error(row, column, cause, "Use one decimal mark")
            if not marks:
                cause = f"holds {quoted(cell)}, which is not a finite number"
                remedy = "Correct the value, encode the column as numbers or remove it"
                raise self._error(row, column, cause, remedy)

        if len(marks) == 1:
            return marks[0]
        mark, other = (",", ".") if self._decimal_marks == {","} else (".", ",")
        for row, cell in enumerate(cells):
            if other in cell:
                cause = f"holds {quoted(cell)}, where {other!r} may mark decimals or thousands"
                remedy = "Save the file with decimal points and without thousands separators"
                raise self._error(row, column, cause, remedy)
        return mark

    def _error(self, row: int, column: int, cause: str, remedy: str) -> ConfigurationError:
        return file_error(self.path, self.lines[row], f"{self.describe(column)} {cause}", remedy)


def split_records(path: Path, lines: Sequence[TextLine], separator: str) -> Iterator[_Record]:
    """Yield the rows that are not empty; a quoted cell may span lines."""
    texts: Iterable[str] = (line.text for line in lines)
    if separator == " ":
        texts = (" ".join(text.split()) for text in texts)
    reader = csv.reader((t + "\n" for t in texts), delimiter=separator, skipinitialspace=True)

    start = 0
    try:
        for row in reader:
            if reader.line_num > start + 1 and any(separator in c and "\n" in c for c in row):
                raise csv.Error("a quoted cell runs on into the next rows")

            cells = list(map(str.strip, row))
            while cells and not cells[-1]:
                cells.pop()
            check_size(path, len(cells), MAX_COLUMNS, "columns")
            if cells:
                yield _Record(lines[start].number, cells)
            start = reader.line_num
    except csv.Error as error:
        raise file_error(path, lines[start].number, str(error), "Check the quotes") from error


def find_separator(
    lines: Sequence[str], *, numbers_only: bool = False, one_column: bool = False
) -> str:
    """Return the separator that splits most rows, and the header into as many cells.

    If several or none fit the header, take the one that gives numbers, and then the first of
    SEPARATORS. With `numbers_only`, any white space parts the numbers of a grid. With `one_column`,
    the comma in rows such as 0,25 is a decimal mark, unless the header has one too.
    """
    texts = [re.sub(r'"[^"]*"', "_", line).strip(" ") for line in lines[:SAMPLE_LINES]]
    if numbers_only and len({len(text.split()) for text in texts}) == 1:
        if all(re.fullmatch(r"[-+.\deE\s]+", text) for text in texts):
            return " "

    start = _first_row(texts)
    header, rows = "".join(texts[start - 1 : start]), texts[start:]
    if one_column and all(is_numeric(row) and len(row.split()) == 1 for row in rows):
        if "," not in header or not all("," in row for row in rows):
            return ";"
    names = {mark: _split(header, mark) for mark in SEPARATORS}
    if not any(", " in row for row in rows):
        names[","] = _split(header.replace(", ", " "), ",")  # the comma of a title

    cells = {mark: [_split(row, mark) for row in rows] for mark in SEPARATORS}
    marks = [mark for mark in SEPARATORS if _is_majority([len(row) > 1 for row in cells[mark]])]
    numbers = {
        mark: [[*filter(is_numeric, row[:SAMPLE_CELLS])] for row in cells[mark]] for mark in marks
    }
    best_for_numbers = max(marks, key=lambda x: len("".join(chain(*numbers[x]))), default=None)

    def fit(mark: str) -> tuple[bool, bool, bool]:
        width = Counter(map(len, cells[mark])).most_common(1)[0][0]
        may_be_title = mark == " " and (best_for_numbers != " " or "\t" in marks)  # it has spaces
        # Spaces also part the words of a category, so a stray number ("36 months") is no sign.
        has_numbers = [
            2 * len(found) > len(row[:SAMPLE_CELLS]) if mark == " " else bool(found)
            for found, row in zip(numbers[mark], cells[mark], strict=True)
        ]
        return (
            len(names[mark]) == width and not may_be_title,
            _is_majority([not any(map(_is_text, row[:SAMPLE_CELLS])) for row in cells[mark]]),
            _is_majority(has_numbers),
        )

    return max(marks, key=fit, default=",")


def _split(text: str, mark: str) -> list[str]:
    """Split a line without quotes. Spaces beside another separator are padding."""
    if mark != " ":
        return [cell.strip() for cell in text.split(mark)]
    return [text] if re.search(r"[,;|]\s|\s[,;|]", text) else text.split()


def _first_row(texts: Sequence[str]) -> int:
    """Return the first of two lines in a row that hold numbers. Without any, it is the second."""
    cells = (re.split(r"[\t;|,]", text)[:SAMPLE_CELLS] for text in texts)
    has_number = [
        any(is_numeric(x.strip()) for x in row) or any(map(is_numeric, row[0].split()[:1]))
        for row in cells
    ]
    pairs = pairwise([*has_number, True])
    return next((k for k, pair in enumerate(pairs) if all(pair)), int(len(texts) > 1))


def _is_majority(flags: Sequence[bool]) -> bool:
    return 2 * sum(flags) > len(flags)


def _title_rows(path: Path, sample: Sequence[_Record], width: int, names: Collection[str]) -> int:
    """Count the rows above the table; ConfigurationError if two of them fit it as the header."""
    texts = next((k for k, row in enumerate(sample) if not all(map(_is_text, row.cells))), 0)
    if texts > 1 and (width == 1 or _has_name(sample[texts - 1].cells, names)):
        return texts - 1

    count = 0
    while len(sample[count].cells) < width and _is_text(sample[count].cells[0]):
        count += 1

    if _is_text(sample[count].cells[0]) and _heads_numbers(sample[count + 1 :], width):
        (line, first), (next_line, second) = sample[count : count + 2]
        if len(first) != width or _has_name(second, names):
            return count + 1
        cause = f"this line and line {next_line} could both be the header"
        raise file_error(path, line, cause, "If one is a title or holds units, start it with #")
    if not any(map(is_numeric, sample[count].cells)):  # a header follows
        return count
    return next((i for i in range(count) if len(sample[i].cells) > 1), count)


def _has_name(cells: Iterable[str], names: Collection[str]) -> bool:
    return not {*map(normalized, cells)}.isdisjoint(map(normalized, names))


def _heads_numbers(records: Sequence[_Record], width: int) -> bool:
    """Whether the first row is `width` texts that do not recur, with only numbers below one."""
    rows = [record.cells for record in records]
    if len(rows) < 2 or len(rows[0]) != width or not all(map(_is_text, rows[0])):
        return False
    columns = list(zip_longest(*rows, fillvalue=""))[:width]
    if any(name in below for name, *below in columns):
        return False
    return any(is_numeric(below[0]) and not any(map(_is_text, below)) for _, *below in columns)


def _has_text_header(sample: Sequence[_Record]) -> bool:
    """Whether the first row names the columns, given that a full row of numbers is data."""
    first = sample[0].cells
    if len(sample) == 1:
        return not any(map(is_numeric, first))
    if not any(map(is_numeric, first)):
        return any(map(_is_text, first))
    corner, *labels = first  # perhaps above an index
    if not corner and sample[1].cells[0] and labels == [str(j) for j in range(len(labels))]:
        return True
    index = [record.cells[0] for record in sample[1:]]
    distinct = len({*labels}) == len(labels) and len({*index}) == len(index)
    return not is_numeric(corner) and distinct and {*index} <= {*labels}


def _has_header(sample: Sequence[_Record], names: Collection[str], notices: list[str]) -> bool:
    """Whether the first row names the columns. If in doubt it is data, which is then checked."""
    line, first = sample[0]
    columns = []
    for j, cell in enumerate(first):
        below = [record.cells[j] for record in sample[1:] if j < len(record.cells)]
        columns.append((cell, below))

    texts = [cell for cell, others in columns if _is_text(cell) and cell not in others]
    numbers = [cell for cell in first if is_numeric(cell)]
    if texts and (not numbers or _has_name(texts, names)):
        return True

    if len(numbers) > 1 and numbers == [str(j) for j in range(len(numbers))]:  # pandas' default
        header = any(cell not in others for cell, others in columns)
    elif sum(_is_text(c) and any(map(is_numeric, others)) for c, others in columns) > len(numbers):
        header = True
    else:
        numeric = [[cell, *others] for cell, others in columns if is_numeric(cell)]
        years, evenly_spaced, apart = signs_of_names(numeric[:SAMPLE_CELLS])
        is_axis = (years and len(numbers) > 1) or evenly_spaced
        header = is_axis and (apart or (years and bool(texts)))
        if not header and not (texts and (years or evenly_spaced or apart)):
            return False

    role = "column names, not as data" if header else "data, not as column names"
    notices.append(f"line {line} ({quoted_list(first)}) is read as {role}")
    return header


def _may_have_decimal_commas(lines: Sequence[TextLine]) -> bool:
    """Whether spaces split the rows evenly too, and leave every comma in a number: conv 0,5."""
    rows = [re.sub(r'"[^"]*"', "_", line.text).split() for line in lines]
    is_even = all(len(row) == len(rows[0]) > 1 for row in rows)
    with_comma = [word for word in chain(*rows) if "," in word]
    are_decimals = all(_is_number_with(x, ",") and x == x.strip(",") for x in with_comma)
    return is_even and bool(with_comma) and are_decimals


def _commented_rows(comments: Sequence[TextLine], separator: str, width: int) -> Iterator[_Record]:
    """Yield the comments that have as many cells as the table."""
    for number, text in comments:
        cells = text.lstrip("#%/ ").split(None if separator == " " else separator)
        if len(cells) == width:
            yield _Record(number, [cell.strip(' "') for cell in cells])


def parse_table(
    path: Path,
    text: str,
    *,
    max_rows: int,
    max_cells: int,
    names: Collection[str] = (),
    one_column: bool = False,
    numeric_header: bool = True,
) -> Table:
    """Split the text of a file into a table; `one_column` is that of `find_separator`.

    Raises ConfigurationError if there is no data or too much, or a row has surplus cells. Short
    rows are padded with empty cells, which `Table.texts` and `Table.numbers` report as missing.

    The size limits are checked before the cells are allocated. The expected column `names` identify
    a header whose other names are numbers. With `numeric_header`, a first row 0, 1, ... can be a
    header, as pandas writes by default.
    """
    lines, comments = split_lines(path, text, max_rows)
    hint = lines and re.fullmatch(r'"?sep=([\t;|, :])"?\s*', lines[0].text)  # for Excel
    if hint:
        separator = hint[1]
        lines = lines[1:]
    else:
        first = [line.text for line in lines[:SAMPLE_LINES]]
        separator = find_separator(first, numbers_only=not numeric_header, one_column=one_column)
    sample = list(islice(split_records(path, lines, separator), SAMPLE_LINES))
    if not sample:
        raise _no_rows(path)
    width = Counter(len(record.cells) for record in reversed(sample)).most_common(1)[0][0]
    skip = _title_rows(path, sample, width, names)
    notices = title_notices(sample[:skip])
    sample = sample[skip:]

    header: list[str] = []
    header_line = None
    if _has_header(sample, names, notices) if numeric_header else _has_text_header(sample):
        header_line, header = sample[0]
        skip = skip + 1
        numbered = all(record.cells[0] == str(i) for i, record in enumerate(sample[1:], 1))
        if len(header) == width - 1 and numbered:  # R writes no cell above its row names
            header = ["", *header]
        width = len(header)
    skipped = []
    for line, row in _commented_rows(comments, separator, width):
        if any(map(is_numeric, row)):
            skipped.append(line)
        elif not header and line == sample[0].line - 1:  # numpy.savetxt(header=...)
            header_line = line
            header = row
    if skipped:
        notices.append(f"{len(skipped)} commented-out row(s) skipped, from line {skipped[0]}")

    is_stated = hint or (header and ", " not in lines[max(skip - 1, 0)].text)  # as in a title
    later_rows = lines[skip + 1 : SAMPLE_LINES]  # the first may be a title
    if separator == "," and not is_stated and _may_have_decimal_commas(later_rows):
        cause = "the commas may separate the cells, or mark decimals in cells between spaces"
        remedy = "Use decimal points, or add column names, separated exactly as the cells are"
        raise file_error(path, sample[0].line, cause, remedy)

    cells, starts = split_cells(path, lines, separator, skip, width, max_rows, max_cells)
    return Table(path, tuple(header), cells, starts, tuple(notices), header_line)


def title_notices(titles: Iterable[_Record]) -> list[str]:
    """Return a notice for each of the skipped `titles`."""
    return [f"line {line} ({quoted_list(row)}) is skipped as a title" for line, row in titles]


def _no_rows(path: Path) -> ConfigurationError:
    return file_error(path, None, "the file has no data rows", "Write one row of values per line")


def empty_cells(path: Path, rows: int, width: int, max_cells: int) -> Array:
    """Allocate a table's cells, whose lengths may differ; ConfigurationError if too many."""
    if rows * width > max_cells:
        cause = f"{rows:,} rows of {width:,} columns exceed the size limit of {max_cells:,} cells"
        raise file_error(path, None, cause, "Use a subset")
    return np.empty((rows, width), dtype=np.dtypes.StringDType())


def split_cells(
    path: Path,
    lines: Sequence[TextLine],
    separator: str,
    skip: int,
    width: int,
    max_rows: int,
    max_cells: int,
) -> tuple[Array, list[int]]:
    """Return the cells of the rows after the first `skip`, and the line on which each starts."""
    cells = empty_cells(path, len(lines) - skip, width, max_cells)
    starts: list[int] = []
    for line, row in islice(split_records(path, lines, separator), skip, None):
        if len(row) > width:
            remedy = f"Remove the surplus cells, or quote cells that contain {separator!r}"
            raise file_error(path, line, f"expected {width} cells, found {len(row)}", remedy)
        cells[len(starts), : len(row)] = row
        starts.append(line)

    if not starts:
        raise _no_rows(path)
    check_size(path, len(starts), max_rows, "rows")
    return cells[: len(starts)], starts
