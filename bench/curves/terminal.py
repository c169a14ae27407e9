"""The tables of loss curves in a terminal, each below its legend, with all columns."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from math import isfinite, isnan
from string import ascii_lowercase
from textwrap import wrap

import numpy as np
from rich.text import Text

from bench.curves.mpi_run import excess_warning
from bench.curves.rows import CheckedRow
from bench.harness.families import DESCRIPTIONS, WHERE_THEOREMS_ARE, family_of, method_title
from bench.harness.targets import MIN_LEAD, Target
from bench.output.numbers import compact, compact_size, count, exponential, seconds
from bench.output.printer import (
    LABEL_WIDTH,
    ROUNDS_TO_TENTH,
    WIDTH,
    Column,
    Printer,
    ratio_text,
    verdict_counts,
)
from bench.output.schema import EVIDENCE_LABELS
from bench.output.uncertainty import ROUGH_MARK, is_rough, marked, ties
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions.checks import Status, reasons
from bench.predictions.convergence import limit_at_largest_error
from bench.predictions.tables import SHARDING_DESCRIPTIONS, ProblemTable
from theory.common.statistics import Estimate

SETTING_COLUMNS = Column("", "n", 2), Column("step", "size", 4)
BYTES_COLUMN = Column("MPI", "bytes", 5)
TARGET_COLUMNS = Column("ms to", "target", 6), Column("bytes to", "target", 8)
LINEAR_COLUMNS = (
    Column("final", "gap", 6),
    Column("gap/bsp", "measured", 8),
    Column("gap/bsp", "predicted", 9),
)
OTHER_COLUMNS = (
    Column("final", "loss", 6),
    Column("loss/", "bsp", 5),
    Column("test", "accuracy", 8),
)
WORKERS_LEGEND = "workers; dedicated servers take ranks from them, which alone can raise the error"
LINEAR_LEGEND = {
    "final gap": "the loss above its minimum, as a mean of runs, to about ±5 %; lower is better",
    "gap/bsp": "divided by that of synchronous SGD at the same step size; theory predicts it too",
    "err/limit": "the largest error of the predicted loss curve / the error that is allowed there",
    "MPI bytes": "sent by all ranks together in the whole run",
    "see THEOREM": "background, which `theory show` states; the word after HOLDS is the evidence",
}
OTHER_LEGEND = {
    "loss/bsp": "the final loss, divided by that of synchronous SGD at the same step size",
    "bytes/fp32": "MPI bytes over those of bsp in float32; this model is in {dtype}",
}
EVIDENCE_LEGEND = {
    "recursion": "the MPI run equals an independent NumPy version; nothing ties that to theory",
    "theory": "the MPI run equals an independent NumPy version, which follows the predicted curve",
    "samples": "the MPI run equals an independent NumPy version, which follows a Monte Carlo curve",
    "bound": "the MPI run equals an independent NumPy version, which meets a theorem's bound",
}
DENSE_REPLIES = (
    "servers send their replies uncompressed, so compression saves at most half the bytes"
)
NOTABLE_SLOWDOWN = 1.05  # of the slowest worker; anything less is not worth a mention


class RowPrinter:
    """Prints headings and rows as they finish."""

    def __init__(self, printer: Printer) -> None:
        self.printer = printer
        self._notes: list[str] = []  # footnotes, which `legend` prints
        self._has_named_cluster = False
        self._family = ""  # of the last row
        self._gaps = defaultdict[ProblemTable, dict[str, Estimate]](dict)  # of the printed rows

    def start_table(self, first: CheckedRow) -> None:
        """Print all that comes before a table's first row."""
        self.heading(first.table, first.target)

    def heading(self, table: ProblemTable, target: Target | None) -> None:
        """Print a table's problem, legend and titles."""
        problem = table.problem()
        f_star = problem.constants.f_star
        self.printer.text(
            "", table_title(table) + ("" if f_star is None else f", minimum {f_star:.4g}")
        )
        quantity = "loss" if f_star is None else "gap"
        initial = problem.loss(problem.start()) - (f_star or 0.0)
        self.printer.text(f"{'initial ' + quantity:{LABEL_WIDTH}} {initial:.3g}")
        if target is not None:
            value = f"{quantity} {target.value:.3g} ({target.description})"
            self.printer.text(f"{'target':{LABEL_WIDTH}} {value}, in simulated runs")

        legend = {"n": WORKERS_LEGEND} | (LINEAR_LEGEND if table.is_linear else OTHER_LEGEND)
        dtype = np.dtype(problem.dtype)
        self.printer.explain({label: text.format(dtype=dtype) for label, text in legend.items()})

        if table.is_linear:
            columns = *LINEAR_COLUMNS, Column("curve", "err/limit", 9), BYTES_COLUMN
        else:
            columns = *OTHER_COLUMNS, BYTES_COLUMN, Column("bytes/", "fp32", 6)
        self.printer.titles("variant", *SETTING_COLUMNS, *columns, *TARGET_COLUMNS)
        self._family = ""

    def row(self, row: CheckedRow) -> None:
        """Print a row below its family, with its description and, unless it holds, the reason."""
        record = row.record
        family = family_of(record["synchronization"], record["architecture"], record["compressor"])
        if family != self._family and row.table.is_linear:  # other tables are short
            self._family = family
            self.printer.console.print(
                Text(f"-- {family} ".ljust(WIDTH, "-"), "bold"), soft_wrap=True
            )

        evidence = EVIDENCE_LABELS.get(record["evidence"], record["evidence"])
        verdict = f"{row.verdict}: {evidence}" if evidence else row.verdict
        self.printer.line(row.name, self._cells(row), verdict)
        self._variant_and_theorem(row)

        if evidence:
            self.printer.describe_once(f"{evidence}: {EVIDENCE_LEGEND[record['evidence']]}")
        algorithm = row.plan.algorithm
        if algorithm.has_servers and algorithm.downlink.lossless and row.plan.spec.compressed:
            self.printer.describe_once(DENSE_REPLIES)
        if note := _unequal_step_sizes(row):
            self.printer.text(f"  {note}")
        self._uncertainty(row)
        self._faults(row)

    def _uncertainty(self, row: CheckedRow) -> None:
        """Print the interval of a rough error, and the rows above with which this one ties."""
        gap = row.gap
        if is_rough(gap):
            span = f"{gap.low:.2g} to {gap.high:.2g}"
            if row.record["gap_over_bsp"]:
                bsp = row.baseline.gap
                span = f"{gap.low / bsp:.2f} to {gap.high / bsp:.2f} times that of bsp"
            runs = count(row.record["runs"], "run")
            self.printer.text(
                f"  {ROUGH_MARK} rough: from {runs}, the error's 95 % interval is {span}"
            )
        if names := ties(gap, self._gaps[row.table]):
            self.printer.paragraph(", ".join(names), label="  a tie in the error with: ")
        self._gaps[row.table][row.name] = gap

    def _faults(self, row: CheckedRow) -> None:
        """Print why a row does not hold, and any warning."""
        if row.verdict != "HOLDS":
            self.printer.text(f"  {reasons(row.checks)}")
        if warning := excess_warning(row.plan.spec, row.outcome):
            self.printer.text(f"  warning: {warning}")

    def _variant_and_theorem(self, row: CheckedRow) -> None:
        """Print the method, what a short name stands for, and at the right margin a theorem."""
        width = WIDTH - len("  ")
        parts = [method_title(row.name, row.record["method"])]
        if row.name in DESCRIPTIONS:
            parts.append(f"{row.plan.spec.short_text} ({DESCRIPTIONS[row.name]})")
        lines = wrap(": ".join(filter(None, parts)), width) or [""]
        theorem = f"see {row.record['theorem']}" if row.record["theorem"] else ""
        if len(lines[-1]) + len(theorem) >= width:
            lines.append("")
        lines[-1] += theorem.rjust(width - len(lines[-1]))
        for line in lines:
            self.printer.describe(line.rstrip())

    def _cells(self, row: CheckedRow) -> list[str]:
        """Return a row's text for each column that `heading` has printed."""
        record = row.record
        gap = exponential(row.gap.value, 1) if isfinite(row.gap.value) else "diverged"
        step_size = compact(row.study.step_size)
        over_bsp = marked(ratio_text(record["gap_over_bsp"]), row.gap)
        cells = [str(record["n"]), step_size, gap, over_bsp]

        sent = compact_size(row.outcome.sent)
        prediction = row.curve_check
        if not row.table.is_linear:
            accuracy = record["accuracy"]
            ratio = record["bytes_over_float32"]
            cells += [f"{accuracy:.1%}" if isfinite(accuracy) else "-", sent, ratio_text(ratio)]
        elif prediction.status is Status.NOT_APPLICABLE:
            cells += [self._note(prediction.detail), "-", sent]
        else:
            error = "-"
            if prediction.value is not None:
                limit = limit_at_largest_error(row.study, row.prediction)
                error = f"{_percent(prediction.value)}/{_percent(limit)}"
            cells += [ratio_text(record["predicted_gap_over_bsp"]), error, sent]
        return cells + target_cells(row)

    def _note(self, text: str) -> str:
        """Register a footnote and return its mark, such as (a)."""
        if text not in self._notes:
            self._notes.append(text)
        return f"({ascii_lowercase[self._notes.index(text)]})"

    def cluster(self, table: ProblemTable, network: NamedNetwork) -> None:
        """Name the network and the stragglers behind the column of times, once."""
        if self._has_named_cluster:
            return
        self._has_named_cluster = True
        setting = f"Simulated times: network {network.name}; stragglers {table.compute_times}"
        self.printer.text(setting, f"  {describe_gradient_times(table)}")

    def legend(self, rows: Sequence[CheckedRow], network: NamedNetwork) -> None:
        """Say how times were simulated, unless that has been said, and print the footnotes."""
        self.cluster(rows[0].table, network)
        if any(row.record["method"] for row in rows):
            self.printer.paragraph_once(WHERE_THEOREMS_ARE)
        for note in self._notes:
            self.printer.text(f"{self._note(note)} {note}")

    def winners(self, rows: Sequence[CheckedRow]) -> None:
        """Among comparable rows, name those that reach the target in the least time and bytes."""
        groups = defaultdict[tuple[ProblemTable, str], list[CheckedRow]](list)
        for row in rows:
            # A target that the initial model meets costs no bytes, and ranks nothing.
            cost = row.target_cost
            if row.verdict != "FAILS" and isfinite(cost.seconds) and cost.bytes > 0:
                groups[row.table, row.step_choice].append(row)

        for (table, step_choice), group in groups.items():
            if len(group) > 1 and table.ranks > 1:
                fastest = _cheapest({row.name: row.target_cost.seconds for row in group})
                fewest_bytes = _cheapest({row.name: row.target_cost.bytes for row in group})
                self.printer.text(
                    f"{table.name}, {step_choice}:",
                    f"  reaches the target first: {fastest}",
                    f"  with the fewest bytes: {fewest_bytes}",
                )
                if rough := [row.name for row in group if is_rough(row.gap)]:
                    self.printer.paragraph(
                        ", ".join(rough), label="  too rough to settle their places: "
                    )

    def summary(self, rows: Sequence[CheckedRow]) -> None:
        """Name the winners. Count the rows by their verdict, and by their evidence."""
        self.winners(rows)
        totals = Counter(row.record["evidence"] for row in rows)
        kinds = {
            "theory": "theory",
            "samples": "a sampled prediction",
            "bound": "a bound",
            "recursion": "only their NumPy reference",
        }
        parts = [f"{totals[key]} match {text}" for key, text in kinds.items() if totals[key]]
        self.printer.clauses(verdict_counts("row", [row.verdict for row in rows]), ", ".join(parts))


def _cheapest(costs: Mapping[str, float]) -> str:
    """Return the name of the row with the least cost, or those of all that tie with it."""
    limit = (1 + MIN_LEAD) * min(costs.values())
    names = [name for name, cost in costs.items() if cost <= limit]
    tie = f" (a tie, within {MIN_LEAD:.0%})" if len(names) > 1 else ""
    return " and ".join(names) + tie


def table_title(table: ProblemTable) -> str:
    """Return what a table trains."""
    facts = [table.model_kind] if table.model_kind else []
    facts += [count(table.problem().layout.size, "parameter"), f"{table.steps} steps"]
    if table.sharding:
        facts.append(SHARDING_DESCRIPTIONS[table.sharding])
    return f"{table.name}: {', '.join(facts)}"


def target_cells(row: CheckedRow) -> list[str]:
    """Return the milliseconds and the bytes that a row needs to reach the target."""
    cost = row.target_cost
    if isfinite(cost.seconds):
        texts = compact(1e3 * cost.seconds, 3), compact_size(cost.bytes)
        return [marked(text, row.gap) for text in texts]
    return ["-" if row.target is None else "never", "-"]


def _unequal_step_sizes(row: CheckedRow) -> str:
    """Return how a row's step size differs from that of its baseline or its table, if it does."""
    spec = row.plan.spec
    bsp = row.baseline.step_size
    if isnan(bsp):  # the row has no baseline
        return ""
    if spec.has_optimizer and not spec.own_sgd:
        return (
            f"own step size and optimizer: the ratio is to bsp with plain SGD at step size {bsp:g}"
        )
    if row.study.step_size != bsp:
        return f"step sizes differ: the ratio is to bsp at its own best step size, {bsp:g}"
    if row.baseline.is_own:
        return f"own step size: the ratio is to bsp at {bsp:g} too, but the target is the table's"
    return ""


def describe_gradient_times(table: ProblemTable) -> str:
    """Return in words the mean time of all gradients, and that of each step's slowest."""
    times = np.empty((table.ranks, table.steps))
    for worker, step in np.ndindex(times.shape):
        times[worker, step] = table.compute_times(worker, step)
    mean = float(times.mean())
    slowest = float(times.max(axis=0).mean())

    text = f"a gradient takes {seconds(mean, 2)}"
    if slowest > NOTABLE_SLOWDOWN * mean:
        text += f" on average, and {seconds(slowest, 2)} on a step's slowest worker"
    return text


def _percent(fraction: float) -> str:
    return f"{fraction:.1%}" if fraction < ROUNDS_TO_TENTH else f"{fraction:.0%}"
