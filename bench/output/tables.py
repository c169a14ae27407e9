"""Plain terminal tables. Imported on rank 0 only."""

from collections.abc import Iterable, Mapping

from rich import box
from rich.console import Group
from rich.table import Table
from rich.text import Text


def plain_table(*headers: str, narrow: bool = False) -> Table:
    """Return an empty table; all columns but the first hold numbers and never wrap."""
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False, header_style="bold")
    table.padding = (0, 0 if narrow else 1, 0, 0)
    for position, header in enumerate(headers):
        if position == 0:
            table.add_column(header, overflow="fold")  # never truncate names that users type
        else:
            table.add_column(header, justify="right", no_wrap=True)
    return table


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
