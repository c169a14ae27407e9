"""Read a table whose header is known by its names, as those of layers and of throughputs are."""

import re
from collections.abc import Collection
from itertools import islice, product
from pathlib import Path

from mpiddl.system.inputs.errors import file_error
from mpiddl.system.inputs.fields import field_key
from mpiddl.system.inputs.tables import (
    SAMPLE_LINES,
    SEPARATORS,
    Table,
    TextLine,
    find_separator,
    split_cells,
    split_lines,
    split_records,
    title_notices,
)


def parse_named_table(
    path: Path, text: str, keys: Collection[str], remedy: str, *, max_rows: int, max_cells: int
) -> Table:
    """Split the text of a file that must have a header; see `tables.parse_table`.

    The header is the line with the most names among `keys`, as `fields.field_key` writes them.
    If there is none, the error ends with `remedy`.
    """
    lines, comments = split_lines(path, text, max_rows)

    def count_known_names(candidate: tuple[TextLine, str]) -> int:
        line, separator = candidate
        return len({field_key(cell) for cell in line.text[:10_000].split(separator)} & {*keys})

    for group, least in ((lines, 2), (comments, 2), (lines, 1)):  # savetxt comments its header out
        best = max(product(group[:SAMPLE_LINES], SEPARATORS), key=count_known_names, default=None)
        if best and count_known_names(best) >= least:
            break
    else:
        line = lines[0].number if lines else None
        raise file_error(path, line, "there is no header with the expected names", remedy)
    (number, names), _ = best
    names = names.lstrip("#%/ ")
    rows = [line for line in lines if line.number > number and line.text.strip("-=|:+ \t")]
    separator = find_separator([names, *(row.text for row in rows[:SAMPLE_LINES])])
    header = next(split_records(path, [TextLine(number, names)], separator)).cells
    titles = [line for line in lines if line.number < number and "sep=" not in line.text[:5]]
    notices = title_notices(split_records(path, titles, separator))
    for comment in (line for line in comments if line.number > number):
        if comment.text.count(separator) >= len(header) - 1:
            if re.match(r"%\w|#\d|//?\w+/", comment.text):  # a name such as %conv1 or #1
                rows.append(comment)
            elif len(notices) < SAMPLE_LINES:
                notices.append(f"line {comment.number} is skipped as a comment")
    rows.sort()
    sample = [record.cells for record in islice(split_records(path, rows, separator), SAMPLE_LINES)]
    if all(row[0] == str(i) and len(row) == len(header) + 1 for i, row in enumerate(sample, 1)):
        if names.startswith('"'):  # R writes no cell above its row names
            header = ["", *header]
    cells, starts = split_cells(path, rows, separator, 0, len(header), max_rows, max_cells)
    return Table(path, tuple(header), cells, starts, tuple(notices), number)
