"""From the columns of a table to features: missing values, categories and identifiers."""

import re
import unicodedata
from collections import Counter
from contextlib import suppress
from dataclasses import replace

import numpy as np

from bench.inputs.arff import ArffTable
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import UNDECODED, file_error, quoted, quoted_list
from mpiddl.system.inputs.tables import Table, is_missing, is_numeric, normalized

MISSING_MODES = ("drop", "fill")
MAX_CATEGORIES = 20  # distinct texts, above which a column with few repeats is not categorical
MAX_CATEGORY_LENGTH = 10_000  # characters; a longer text is a damaged cell or a document
NUMBER_LIKE = re.compile(  # an amount, a date, or a number with a unit
    r"[-+(\u2212]?[$\u00a3\u20ac]?\s*\d[\d\s.,:/T-]*([%)$\u00a3\u20ac]|(\s|[.,]\d+)[^\W\d]{1,3})?"
)
RANGE = re.compile(r"\d+-\d+")  # an age group, unlike a date
LONE_BYTE = re.compile(  # one that was not decoded, such as a currency
    rf"(?<!{UNDECODED.pattern}){UNDECODED.pattern}(?!\\x)"
)
IDENTIFIER_NAME = re.compile(r"(.* )?id|index|#|unnamed: \d+")
LABEL_NAME = re.compile(r"labels?|class|targets?")  # not y, which is often a coordinate
MAX_LISTED = 5  # columns in one message


def complete_rows(table: Table, columns: list[int], notices: list[str]) -> Table:
    """Return the rows that have a value in all `columns`."""
    keep = ~np.any([table.missing(column) for column in columns], axis=0)
    if not keep.any():
        remedy = "Pass --missing fill, or check --label"
        raise file_error(table.path, None, "every row has a missing value", remedy)
    if not keep.all():
        notices.append(f"{(~keep).sum():,} of {len(keep):,} rows miss a value and are left out")
    return replace(table, cells=table.cells[keep], lines=np.asarray(table.lines)[keep].tolist())


def is_text(table: Table, column: int) -> bool:
    """Whether a column holds text. Numbers with typing errors, units or dates do not count."""
    if isinstance(table, ArffTable):
        return column in table.text_columns
    first = table.cells[:100, column].tolist()
    if all(map(is_numeric, first)):
        return False
    if all(is_numeric(cell) or is_missing(cell) for cell in first):
        with suppress(ConfigurationError):
            table.optional_numbers(column)  # much faster than the test of each cell below
            return False

    counts = _present_counts(table, column)
    numbers = [count for cell, count in counts.items() if _looks_like_number(cell)]
    texts = counts.total() - sum(numbers)
    # Categories that are partly numbers, as in 2, 3, 4, 5more.
    mixed = len(numbers) <= MAX_CATEGORIES and texts >= 2 and 10 * texts >= len(table.cells)
    return texts > sum(numbers) or mixed


def _present_counts(table: Table, column: int) -> Counter[str]:
    return Counter(table.cells[~table.missing(column), column].tolist())


def _looks_like_number(cell: str) -> bool:
    cell = LONE_BYTE.sub("", cell.replace(r"\xa0", ""))  # the latter is a non-breaking space
    return is_numeric(cell) or bool(NUMBER_LIKE.fullmatch(cell) and not RANGE.fullmatch(cell))


def exclusion_reason(table: Table, column: int) -> str | None:
    """Return why a column is not used as a feature, or None."""
    cells = table.cells[:, column]
    if table.is_index(column):
        return "is a row index and is not used as a feature"
    if not (table.header and table.header[column]) and not any(cells):
        return "is empty and is skipped"
    if is_text(table, column):
        counts = _present_counts(table, column)
        distinct = len(counts)
        if distinct == len(cells) >= 10 or distinct > max(MAX_CATEGORIES, counts.total() / 2):
            return f"has {distinct:,} different texts, like an identifier, and is left out"
    return None


def named_like(table: Table, pattern: re.Pattern[str]) -> list[int]:
    """Return the columns whose names match, in any letter case and spacing."""
    return [j for j, name in enumerate(table.header) if pattern.fullmatch(normalized(name))]


def label_advice(table: Table, columns: list[int], loss: str | None) -> str:
    """Return a sentence on those of the `columns` that would fit as the label, if there are any."""
    fitting: dict[str, list[int]] = {"logistic": [], "softmax": [], "least_squares": []}
    for column in columns:
        values = sum(not is_missing(cell) for cell in set(table.cells[:, column].tolist()))
        if values == 2:
            fitting["logistic"].append(column)
        if 2 <= values <= min(MAX_CATEGORIES, len(table.cells) / 2):
            fitting["softmax"].append(column)
        if values >= 2 and not is_text(table, column):
            fitting["least_squares"].append(column)

    loss = loss or ("logistic" if fitting["logistic"] else "softmax")
    if not (found := fitting[loss]):
        return ""
    names = ", ".join(map(table.describe, found[:MAX_LISTED]))
    if len(found) > MAX_LISTED:
        names += f" and {len(found) - MAX_LISTED} more"
    return f" These would fit as the label: {names}. Try --label {found[0] + 1} --loss {loss}."


def require_complete(table: Table, column: int, remedy: str) -> None:
    """Raise ConfigurationError with `remedy` at the first missing value of a column."""
    for row in np.flatnonzero(table.missing(column)).tolist():
        cell = table.cells[row, column]
        cause = f"{table.describe(column)} has a missing value{f' ({quoted(cell)})' * bool(cell)}"
        raise file_error(table.path, table.lines[row], cause, remedy)


def has_similar(names: list[str]) -> bool:
    """Whether two names differ only in letter case, spacing, Unicode form or a final period."""
    return len({normalized(name).rstrip(".") for name in names}) < len(names)


def categories(table: Table, column: int, notices: list[str]) -> tuple[list[str], Array]:
    """Return the categories, and each row's index among them; missing values form their own."""
    cells = table.cells[:, column].tolist()
    if len(longest := max(cells, key=len)) > MAX_CATEGORY_LENGTH:
        cause = f"a category exceeds the limit of {MAX_CATEGORY_LENGTH:,} characters"
        remedy = f"Correct {table.describe(column)}, or pass --ignore-column {column + 1}"
        raise file_error(table.path, table.lines[cells.index(longest)], cause, remedy)

    # Texts that differ only in white space or Unicode form are one category.
    texts = {
        cell: "" if is_missing(cell) else unicodedata.normalize("NFC", " ".join(cell.split()))
        for cell in set(cells)
    }
    names = sorted(set(texts.values()))  # an array of them would pad each text to the longest
    indices = {name: index for index, name in enumerate(names)}

    found = f"{len(names):,} categories ({quoted_list(names)})"
    notices.append(f"{table.describe(column)} has {found} and is one-hot encoded")
    if has_similar(names):
        notices.append(f"{table.describe(column)}: spellings that differ are separate categories")
    return names, np.array([indices[texts[cell]] for cell in cells])


def impute_mean(table: Table, column: int, notices: list[str]) -> Array:
    """Return a numeric column with the mean in place of missing values."""
    if not (absent := table.missing(column)).any():
        return table.numbers(column)
    values = table.optional_numbers(column)
    values[absent] = 0 if absent.all() else values[~absent].mean()
    notices.append(f"{table.describe(column)}: {absent.sum():,} missing values become the mean")
    return values
