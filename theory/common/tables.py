"""Rich's layout of tables, as lines of text in which no cell is cut or folded."""

import sys
from collections.abc import Sequence
from dataclasses import replace
from io import StringIO

from rich import box
from rich.console import Console
from rich.table import Column, Table


def table_lines(table: Table, encoding: str = "utf-8") -> list[str]:
    """Return the lines of `table` at its full width, without styles. Rules suit the `encoding`."""
    console = Console(file=StringIO(), width=sys.maxsize, height=1, markup=False, emoji=False)
    lines = console.render_lines(table, replace(console.options, encoding=encoding), pad=False)
    return ["".join(segment.text for segment in line).rstrip() for line in lines]


def table_row(cells: Sequence[str], widths: Sequence[int], remark: str = "") -> str:
    """Return one row of a table whose columns have at least `widths`.

    The first cell is aligned to the left, and the others to the right. `remark` follows them.
    """
    columns = [Column(justify="right", min_width=width) for width in widths]
    columns[0].justify = "left"
    table = Table(*columns, box=box.SIMPLE_HEAD, show_header=False, show_edge=False, padding=0)
    table.add_row(*cells, f" {remark}")
    return "\n".join(table_lines(table))
