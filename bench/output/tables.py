"""Plain terminal tables. Imported on rank 0 only."""

from collections.abc import Iterable, Mapping

from rich import box
from rich.console import Console, Group
from rich.table import Table
from rich.text import Text

from theory.common.tables import table_lines


def plain_table(*headers: str | Text, narrow: bool = False, ruled: bool = True) -> Table:
    """Return an empty table; all columns but the first hold numbers and never wrap.

    Columns are two spaces apart, or one if `narrow`. A `ruled` table has a line below its header.
    """
    gap = 1 if narrow else 2
    table = Table(
        box=box.SIMPLE_HEAD if ruled else None,
        padding=(0, gap - 1 if ruled else gap, 0, 0),  # a box adds one space
        show_edge=False,
        pad_edge=False,
        header_style="bold",
    )
    for position, header in enumerate(headers):
        if position == 0:
            table.add_column(header, overflow="fold")  # never truncate names that users type
        else:
            table.add_column(header, justify="right", no_wrap=True)
    return table


def print_table(console: Console, table: Table) -> None:
    """Fit `table` to a terminal; in a log, keep its cells whole so that a search finds them."""
    if console.is_terminal:
        console.print(table)
    else:
        console.print(Text("\n".join(table_lines(table, console.encoding))), soft_wrap=True)


def name_tables(sections: Mapping[str, Iterable[tuple[str, str]]]) -> Group:
    """Return one table of names and descriptions per section."""
    parts: list[Table | Text] = []
    for title, entries in sections.items():
        table = Table(
            box=None, pad_edge=False, padding=(0, 2), show_header=False, title_justify="left"
        )
        table.title = Text(title, "bold")
        for name, description in entries:
            table.add_row(Text(f"  {name}"), Text(description))
        parts += [table, Text()]
    return Group(*parts)
