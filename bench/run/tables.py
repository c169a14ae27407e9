"""Terminal tables of variants (`run --full`) and of verdicts. Imported on rank 0 only.

The best row is bold and starred, and outcomes are coloured. Colour is always accompanied by text,
so piped output loses nothing. Each row is followed by its variant string, for use with --variant.
"""

from collections.abc import Sequence
from itertools import compress
from math import isfinite, isnan

from rich.console import Group
from rich.table import Column, Table
from rich.text import Text

from bench.curves.tuned_row import TunedRow
from bench.harness.judge import Decision, Verdict, format_prediction
from bench.output.numbers import format_short, number
from bench.output.tables import plain_table
from mpiddl.system.inputs.errors import escaped
from theory.common.tables import table_lines

STYLES = {Decision.HOLDS: "green", Decision.FAILS: "bold red", Decision.UNDECIDED: "yellow"}
WIDE_TERMINAL = 92  # terminal width from which columns are two spaces apart
NO_MARK = "\N{OPEN BOX}"  # stands for a space at the end of a cell, which Rich would strip
HEADERS = (
    *("\nvariant", "step\nsize" + NO_MARK, "\n{f}", "\n95 %", "test\nacc.", "{B}\nsent" + NO_MARK),
    *("\n", "wait\ntime", "ms to\ntarget", "{B} to\ntarget", "rounds\nstale"),
)
NAME_WIDTH = 21  # characters shown of a variant's name


def variants_table(rows: Sequence[TunedRow], measure: str, width: int) -> Text:
    """Return the table of variants, two lines each; `measure` is ``f - f*`` or ``f``.

    In a terminal narrower than `WIDE_TERMINAL`, the table fits in 80 columns.
    """
    most_bytes = max(row.mpi_outcome.sent for row in rows)
    unit, unit_name = (1e6, "MB") if most_bytes >= 1e6 else (1e3, "kB")
    all_titles = [title.format(f=measure, B=unit_name) for title in HEADERS]
    all_cells = [_cells(row, unit) for row in rows]

    shown = [any(column) for column in zip(*all_cells, strict=True)]
    table = plain_table(*compress(all_titles, shown), narrow=width < WIDE_TERMINAL)
    for cells in all_cells:
        table.add_row(*compress(cells, shown))
    upper_titles, lower_titles, rule, *lines = (
        line.replace(NO_MARK, " ") for line in table_lines(table)
    )

    text = Text.assemble((f"{upper_titles}\n{lower_titles}\n", "bold"), f"{rule}\n")
    for row, line in zip(rows, lines, strict=True):
        text.append(f"{line}\n", "bold" if row.is_best else "")
        text.append(f"    {_variant_string(row)}\n", "dim")
        if not row.traffic_matches:
            text.append("    the bytes differ from their formula\n", "bold red")
        if difference := row.mpi_outcome.difference:
            text.append(f"    MPI and simulator differ in {difference}\n", "bold red")
    text.rstrip()
    return text


def _variant_string(row: TunedRow) -> str:
    run = row.mpi_outcome.job.run
    servers = run.variant.architecture.servers
    return f"{run.variant}" + (f"   (n = {run.problem.workers})" if servers else "")


def _cells(row: TunedRow, byte_unit: float) -> list[str]:
    """Return a row's text for each of `HEADERS`."""
    gap = row.gap
    to_target = row.target_cost
    half_width = (gap.high - gap.low) / 2 / gap.value if gap.value else 0.0
    staleness = row.staleness
    name = escaped(row.spec.name)
    name = name if len(name) <= NAME_WIDTH else f"{name[: NAME_WIDTH - 2]}.."
    step_size = "own" if row.step_size is None else f"{row.step_size:g}"

    return [
        f"{'*' if row.is_best else ' '} {name}",
        step_size + ("!" if row.at_grid_edge else NO_MARK),
        _gap(row),
        f"±{half_width:.0%}" if isfinite(gap.value) and len(row.outcomes) > 1 else "",
        f"{row.accuracy:.1%}" if isfinite(row.accuracy) else "",
        format_short(row.mpi_outcome.sent, byte_unit) + ("^" if row.exceeds_dense else NO_MARK),
        "-" if row.predicted_cost is None else "=" if row.traffic_matches else "DIFFERS",
        f"{row.mpi_outcome.wait_fractions[0]:.0%}",
        format_short(to_target.seconds if to_target else None, 1e-3),
        format_short(to_target.bytes if to_target else None, byte_unit),
        f"{staleness['mean']:.1f}/{staleness['max']}" if staleness else "",
    ]


def _gap(row: TunedRow) -> str:
    value = row.gap.value
    if not isfinite(value):
        return "diverged"
    known = row.mpi_outcome.job.run.problem.constants.f_star is not None
    return f"{value:.2e}" if known else f"{value:.4f}"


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
