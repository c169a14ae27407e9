"""The tables of the default run in a terminal: one line per row, within 100 columns.

A row is one variant on one problem. `Printer.legend` explains the columns.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from math import isfinite
from string import ascii_lowercase

from rich.console import Console
from rich.text import Text

from bench.commands.run.curves.checks import Status, reasons
from bench.commands.run.curves.reference import FLOOR, TOLERANCE
from bench.commands.run.curves.rows import CheckedRow
from bench.commands.run.curves.tables import Table
from bench.commands.run.rows import excess_warning
from bench.harness.targets import Target
from bench.output.numbers import compact, compact_size, exponential
from bench.perfmodel.cluster import Preset

__all__ = ["Printer"]

NAME_WIDTH = 19
STYLES = {"HOLDS": "green", "FAILS": "bold red", "UNDECIDED": "yellow"}
TUNED_COLUMNS = {"tuned": 5, "ms": 4, "bytes": 5}  # title -> width
LINEAR_COLUMNS = {
    "step": 5,
    "f - f*": 10,
    "ref": 5,
    "pred": 4,
    "rate": 9,
    "thm": 4,
    "bound": 7,
    "sent": 5,
}
OTHER_COLUMNS = {"step": 5, "f": 12, "accuracy": 9, "ref": 6, "/fp32": 6, "sent": 6}
WIDTH = 100


class Printer:
    """Prints headings and rows as they finish, and a legend at the end."""

    def __init__(self, console: Console) -> None:
        self.console = console
        self._widths: list[int] = []
        self._notes: list[str] = []

    def text(self, *lines: str) -> None:
        """Print plain text."""
        self.console.print(Text("\n".join(lines)), width=min(WIDTH, self.console.width))

    def heading(self, table: Table, target: Target | None) -> None:
        """Start a table."""
        problem, columns = (
            table.problem(),
            (LINEAR_COLUMNS if table.linear else OTHER_COLUMNS) | TUNED_COLUMNS,
        )
        f_star = problem.constants.f_star
        facts = [f"d = {problem.layout.size}", f"{table.steps} gradients per worker"]
        facts += [f"sharding {table.sharding}" if table.sharding else "no sharding option"]
        facts += [] if f_star is None else [f"f* = {f_star:.12g}"]
        self.text("", f"{table.name}: {', '.join(facts)}")
        if target is not None:
            self.text(f"target: {target.value:.3g} ({target.meaning})")
        self._widths = [*columns.values()]
        names = ("f - f*" if name == "f" and f_star is not None else name for name in columns)
        self._line("variant", names, "verdict", "bold")

    def _line(self, name: str, cells: Iterable[str], verdict: str, style: str = "") -> None:
        if len(name) > NAME_WIDTH:
            self.text(name)
            name = ""
        line = " ".join([name.ljust(NAME_WIDTH), *map(str.rjust, cells, self._widths), ""])
        while len(line + verdict) > WIDTH and "  " in line:
            line = " ".join(line.rsplit("  ", 1))
        text = Text.assemble(line, (verdict, STYLES.get(verdict, "")), style=style)
        self.console.print(text, soft_wrap=True)

    def row(self, row: CheckedRow) -> None:
        """Print a row and, unless it holds, the reason."""
        gap, error, reached = row.gap, row.checks["reference"].value, row.reached
        loss = exponential(gap.value, 1) if isfinite(gap.value) else "diverged"
        if gap.high > gap.value > 0:
            loss += f"±{max(0.01, gap.high / gap.value - 1):.0%}"
        reference = "-" if error is None else compact(error, 1)
        accuracy = row.record["accuracy"]
        middle = [f"{accuracy:.1%}" if isfinite(accuracy) else "-", reference]
        ratio = row.traffic.over_float32
        middle.append("-" if ratio is None else compact(ratio))
        if row.table.linear:
            middle = [reference, *self._theory(row)]
        mark = {Status.PASSED: "=", Status.FAILED: "!"}.get(row.checks["bytes"].status, "?")
        tuned = (
            "-"
            if row.plan.entry.has_optimizer
            else compact(row.study.tuned) + "^" * row.traffic.edge
        )
        cost = ["-", "-"]
        if isfinite(reached.seconds):
            cost = [compact(1e3 * reached.seconds, 3), compact_size(reached.bytes)]
        cells = [
            compact(row.study.step),
            loss,
            *middle,
            compact_size(row.outcome.sent) + mark,
            tuned,
            *cost,
        ]
        self._line(row.name, cells, row.verdict)
        if row.verdict != "HOLDS":
            self.text(f"  {reasons(row.checks)}")
        if warning := excess_warning(row.traffic):
            self.text(f"  warning: {warning}")

    def _theory(self, row: CheckedRow) -> list[str]:
        """Return the cells of the columns pred, rate, thm and bound."""
        prediction, rate, bound = (row.checks[name] for name in ("prediction", "rate", "bound"))
        cells = ["-", "-", "-", "-"]
        if prediction.value is not None:
            cells[0] = f"{prediction.value:.{1 if prediction.value < 0.0995 else 0}%}"
        elif prediction.status is Status.NOT_APPLICABLE:
            cells[0] = self._note(prediction.detail)
        if rate.value is not None and rate.low is not None and rate.high is not None:
            half = f"{max(0.01, (rate.high - rate.low) / 2):.2f}".lstrip("0")
            cells[1] = f"{rate.value:.2f}±{half}"
        if row.record["rate_predicted"] is not None:
            cells[2] = f"{row.record['rate_predicted']:g}"
        if bound.status is Status.NOT_APPLICABLE:
            cells[3] = self._note(bound.detail) if bound.value is None else "vacuous"
        elif bound.value is not None:
            cells[3] = compact(bound.value)
        return cells

    def _note(self, text: str) -> str:
        """Register a footnote and return its mark, such as (a)."""
        if text not in self._notes:
            self._notes.append(text)
        return f"({ascii_lowercase[self._notes.index(text)]})"

    def legend(self, rows: Sequence[CheckedRow], network: Preset) -> None:
        """Explain the columns and footnotes."""
        self.text(
            "",
            "f       final value, mean of the reference runs with its 95 % interval",
            f"ref     MPI run against the reference recursion; limit {compact(TOLERANCE)} relative "
            f"or {compact(FLOOR)} absolute",
        )
        if any(row.table.linear for row in rows):
            self.text(
                "pred    predicted curve against the reference runs; limit 5 % plus sampling error",
                "rate    exponent of T in mean |grad f|^2 (thm -1: |x - x*|^2), and the theorem's;",
                "        measured at step sizes that may exceed the theorem's conditions",
                "bound   measured / bound at an admissible step size; limit 1; the verdict adds",
                "        the strongly convex bound on |x - x*|^2, which the report shows",
            )
        if not all(row.table.linear for row in rows):
            self.text(
                "/fp32   bytes sent / a dense float32 all-reduce at every step; float64 gives 2"
            )
        self.text(
            "sent    bytes of all ranks: = as the formula, ! different, ? no formula",
            "tuned   best step size (^ edge of the grid), with simulated ms and bytes to target",
            f"        on {network.name} ({network.network.alpha:.3g} s per message), "
            f"gradient times {rows[0].table.pace}",
            *(f"{self._note(note)} {note}" for note in self._notes),
        )

    def summary(self, noun: str, verdicts: Sequence[str]) -> None:
        """Count verdicts."""
        count, plural = Counter(verdicts), "s" * (len(verdicts) != 1)
        self.text(
            f"{len(verdicts)} {noun}{plural}: {count['HOLDS']} hold, {count['FAILS']} fail, "
            f"{count['UNDECIDED']} undecided"
        )
