"""Paragraphs and tables in a terminal, row by row and within 100 columns."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from math import isfinite
from textwrap import wrap
from typing import NamedTuple

from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from bench.output.numbers import compact, count
from mpiddl.system.inputs.errors import escaped
from theory.common.tables import table_row


class Column(NamedTuple):
    """The two lines of a column's title, and its width."""

    upper: str
    lower: str
    width: int


WIDTH = 100
NAME_WIDTH = 18
LABEL_WIDTH = 12  # of a legend
STYLES = {"HOLDS": "green", "FAILS": "bold red", "UNDECIDED": "yellow"}
ROUNDS_TO_TENTH = 0.0995  # the least number that two significant digits show as 0.10


class Printer:
    """Prints text, and tables whose rows arrive one by one. Each explanation is printed once."""

    def __init__(self, console: Console, verbose: bool = True) -> None:
        self.console = console
        self.verbose = verbose
        self._name_width = NAME_WIDTH
        self._widths: list[int] = []  # of the current table's columns
        self._explained: set[str] = set()  # the explanations that have been printed

    def text(self, *lines: str) -> None:
        """Print plain text."""
        self.console.print(Text("\n".join(lines)), width=min(WIDTH, self.console.width))

    def paragraph(self, text: str, label: str = "", style: str = "") -> None:
        """Print text that is wrapped at spaces, and indented to the end of its `label`."""
        lines = wrap(
            escaped(text),
            width=min(WIDTH, self.console.width),
            initial_indent=label,
            subsequent_indent=" " * len(label),
            break_long_words=False,
            break_on_hyphens=False,
        )
        self.console.print(Text("\n".join(lines), style), soft_wrap=True)

    def paragraph_once(self, text: str) -> None:
        """Print a paragraph, unless it has been printed."""
        if text not in self._explained:
            self._explained.add(text)
            self.paragraph(text)

    def explain(self, legend: Mapping[str, str]) -> None:
        """Print the entries that have not been printed before."""
        new = {label: text for label, text in legend.items() if text not in self._explained}
        self._explained.update(new.values())
        for label, text in new.items():
            self.text(f"{label:{LABEL_WIDTH}} {text}")

    def titles(self, name: str, *columns: Column, name_width: int = NAME_WIDTH) -> None:
        """Start a table."""
        upper, lower, widths = zip(*columns, strict=True)
        self._name_width = name_width
        self._widths = [*widths]
        if any(upper):
            self.line("", upper, "", "bold")
        self.line(name, lower, "verdict", "bold")

    def line(self, name: str, cells: Iterable[str], verdict: str, style: str = "") -> None:
        """Print one line of the current table; a long name gets a line of its own."""
        name = escaped(name).rstrip()
        if cell_len(name) > self._name_width:
            self.console.print(Text(name), soft_wrap=True)
            name = ""

        line = table_row([name, *cells], [self._name_width, *self._widths], verdict)
        # If a cell is wider than its column, take spaces away from the right until the line fits.
        while cell_len(line) > WIDTH and "  " in line:
            line = " ".join(line.rsplit("  ", 1))
        colour = STYLES.get(verdict.partition(":")[0], "")
        text = Text.assemble(line.removesuffix(verdict), (verdict, colour), style=style)
        self.console.print(text, soft_wrap=True)

    def describe(self, description: str) -> None:
        """Say in words what the last line was about."""
        if description:
            self.console.print(Text(f"  {description}", "dim"), soft_wrap=True)

    def describe_once(self, description: str) -> None:
        """Describe the last line, unless these words have been printed."""
        if description not in self._explained:
            self._explained.add(description)
            self.describe(description)

    def clauses(self, *clauses: str) -> None:
        """Print the clauses that are not empty, with as many on a line as fit."""
        lines: list[str] = []
        for clause in filter(None, clauses):
            if lines and len(joined := f"{lines[-1]}; {clause}") <= min(WIDTH, self.console.width):
                lines[-1] = joined
            else:
                lines.append(clause)
        if lines:
            self.text(*lines)


def verdict_counts(noun: str, verdicts: Sequence[str]) -> str:
    """Return how many of the verdicts are of each kind."""
    totals = Counter(verdicts)
    return (
        f"{count(len(verdicts), noun)}: {totals['HOLDS']} hold, {totals['FAILS']} fail, "
        f"{totals['UNDECIDED']} undecided"
    )


def ratio_text(value: float | None) -> str:
    """Return a ratio with two decimals where they suit it, or a dash."""
    if value is None or not isfinite(value):
        return "-"
    return f"{value:.2f}" if ROUNDS_TO_TENTH <= value < 99.5 else compact(value)
