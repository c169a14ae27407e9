"""The terminal table of the claims' verdicts. Imported on rank 0 only."""

from collections.abc import Sequence
from math import isnan

from rich.console import Group
from rich.table import Column, Table
from rich.text import Text

from bench.harness.judge import Decision, Verdict, format_prediction
from bench.output.numbers import number

STYLES = {Decision.HOLDS: "green", Decision.FAILS: "bold red", Decision.UNDECIDED: "yellow"}


def verdicts_table(verdicts: Sequence[Verdict]) -> Table:
    """Return a table of claims: outcome, statement, predicted and measured value, and method."""
    table = Table.grid(Column(no_wrap=True), Column(), padding=(0, 2, 0, 0))
    for verdict in verdicts:
        interval = f" [{number(verdict.low)}, {number(verdict.high)}]"
        if isnan(verdict.low) or verdict.low == verdict.high:
            interval = ""
        predicted = format_prediction(verdict, number)
        numbers = f"predicted {predicted}, measured {number(verdict.measured)}{interval}"
        below = Text(f"{verdict.theorem}: {verdict.reason}", "dim")
        outcome = Text(verdict.decision.value, STYLES[verdict.decision])
        table.add_row(outcome, Group(Text(verdict.claim, "bold"), Text(numbers), below))
    return table
