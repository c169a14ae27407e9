"""Read dense ARFF files, split into values as Weka does.

Commas and white space both separate values. Single or double quotes protect them, a backslash
escapes the next character inside quotes, and % starts a comment.
"""

import re
from dataclasses import dataclass
from pathlib import Path

from mpiddl.system.inputs import tables
from mpiddl.system.inputs.errors import file_error, quoted

HEADER = re.compile(r"(\s*%[^\n]*\n)*+\s*@relation\b", re.IGNORECASE)
BLANK = re.compile(r"[\s,]*+(%|$)")
# A value in single or double quotes, a comment, a brace, or a bare value.
TOKEN = re.compile(r"""'(?:[^'\\]|\\.)*+'|"(?:[^"\\]|\\.)*+"|%.*|[{}]|[^\s,{}%]+""")
ATTRIBUTE_TYPE = re.compile(r"(numeric|real|integer|date)\b|string|\{.*\}$")
REMEDY = "Correct the line, or save the data as CSV"


@dataclass(frozen=True, eq=False)
class ArffTable(tables.Table):
    """A table that declares which of its columns hold text."""

    text_columns: frozenset[int] = frozenset()


def parse_arff(path: Path, text: str, max_rows: int, max_cells: int) -> ArffTable:
    """Return the attributes and rows of an ARFF file; ConfigurationError at a malformed line."""
    names: list[str] = []
    nominal: dict[int, set[str]] = {}  # the declared values, by column
    text_columns: set[int] = set()

    content, comments = tables.split_lines(path, text, max_rows + tables.MAX_COLUMNS)
    everything = sorted(content + comments)  # a row may start with # or //
    lines = iter([line for line in everything if not BLANK.match(line.text)][1:])

    # The header: after @relation, one @attribute for each column, and then @data.
    for number, line in lines:
        keyword, *tokens = _tokens(line)
        if keyword.lower() == "@data":
            break
        kind = " ".join(tokens[1:]).lower()
        if keyword.lower() != "@attribute" or not ATTRIBUTE_TYPE.match(kind):
            cause = f"expected a numeric, nominal, string or date @attribute, found {quoted(line)}"
            raise file_error(path, number, cause, REMEDY)
        if kind.startswith("{"):
            nominal[len(names)] = set(map(_unquoted, tokens[2:-1]))
        if kind == "string" or not all(map(tables.is_numeric, nominal.get(len(names), ()))):
            text_columns.add(len(names))
        names.append(_unquoted(tokens[0]))

    # The remaining lines are the rows.
    rows = list(lines)
    if not rows or not names:
        raise file_error(path, None, "the ARFF file has no rows after @data", REMEDY)
    cells = tables.empty_cells(path, len(rows), len(names), max_cells)
    for row, (number, line) in enumerate(rows):
        tokens = _tokens(line)
        if "{" in tokens:
            raise file_error(path, number, "sparse and weighted rows are not supported", REMEDY)
        if len(tokens) != len(names):
            cause = f"expected {len(names)} cells, found {len(tokens)}"
            raise file_error(path, number, cause, REMEDY)

        values = list(map(_unquoted, tokens))
        for column, declared in nominal.items():
            if tokens[column] == "?":
                continue
            if values[column] not in declared:
                cause = f"{quoted(names[column])} does not declare {quoted(values[column])}"
                raise file_error(path, number, cause, REMEDY)
            if tables.is_missing(values[column]):  # a category such as NA
                values[column] = repr(values[column])
        cells[row] = values

    line_numbers = [line.number for line in rows]
    return ArffTable(path, tuple(names), cells, line_numbers, (), None, frozenset(text_columns))


def _tokens(line: str) -> list[str]:
    """Return the values and braces of a line, with their quotes."""
    return [token for token in TOKEN.findall(line) if token[0] != "%"]


def _unquoted(token: str) -> str:
    if token[0] == token[-1] in "'\"":
        return re.sub(r"\\(.)", r"\1", token[1:-1]).strip()
    return token
