"""The tables of the default run in a terminal, each below its legend and within 100 columns."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from math import isfinite, isnan
from string import ascii_lowercase
from textwrap import wrap
from typing import NamedTuple

import numpy as np
from rich.cells import cell_len
from rich.console import Console
from rich.text import Text

from bench.bounds.table import LEGEND as BOUND_LEGEND
from bench.bounds.table import cells as bound_cells
from bench.bounds.table import introduction, omissions
from bench.curves.mpi_run import excess_warning
from bench.curves.rows import CheckedRow
from bench.fastest import table as fastest
from bench.harness.answers import QUESTIONS
from bench.harness.families import DESCRIPTIONS, family_of, method_title
from bench.harness.targets import MIN_LEAD, Target
from bench.output.numbers import compact, compact_size, count, exponential, seconds
from bench.output.schema import (
    EVIDENCE_LABELS,
    EXPONENTIAL,
    BoundRecord,
    ExponentRecord,
    LawRecord,
    SpeedupRecord,
    by_method,
)
from bench.output.tables import print_table
from bench.output.uncertainty import ROUGH_MARK, is_rough, marked, ties
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions.checks import Status, reasons
from bench.predictions.convergence import limit_at_largest_error
from bench.predictions.tables import ProblemTable
from bench.rates import table as rates
from bench.schedules.table import ScheduleRecord, print_schedules
from mpiddl.system.inputs.errors import escaped
from theory.common.statistics import Estimate
from theory.common.tables import table_row


class Column(NamedTuple):
    """The two lines of a column's title, and its width."""

    upper: str
    lower: str
    width: int


WIDTH = 100
NAME_WIDTH = 18
STYLES = {"HOLDS": "green", "FAILS": "bold red", "UNDECIDED": "yellow"}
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
LAW_COLUMNS = (
    Column("", "error vs setting", 30),
    Column("exponent", "predicted", 9),
    Column("exponent", "measured", 11),
    Column("measured /", "formula", 14),
)
BOUND_COLUMNS = (
    Column("rate", "measured", 8),
    Column("", "proved", 7),
    Column("noise", "measured", 8),
    Column("", "proved", 6),
    Column("bias", "measured", 8),
    Column("", "proved", 6),
    Column("nonconvex", "measured", 9),
    Column("", "proved", 6),
    Column("bugs", "caught", 6),
)
RATE_NAME_WIDTH = 20
RATE_COLUMNS = (
    Column("", "x", 8),
    Column("nonconvex", "a     b (proved)", 18),
    Column("convex", "a     b (proved)", 18),
    Column("strongly convex", "a     b (proved)", 18),
)
LABEL_WIDTH = 12  # of a legend
SHARDING_DESCRIPTIONS = {
    "replicated": "data on all workers",
    "iid": "data split at random",
    "sorted": "data split by label",
}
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
LAW_LEGEND = {
    "drift": "mean squared distance of workers' models from one that gets all gradients at once",
    "exponent": "the error grows as the setting to this power; <= if theory gives only a bound",
}
LAW_AXES = {
    "linear speed-up": "final gap vs workers",
    "period": "drift vs local steps - 1",
    "spectral gap": "drift vs 1 / spectral gap",
    "delay": "drift vs steps of delay",
    "top-k density": "drift vs unsent / sent entries",
}
NOTABLE_SLOWDOWN = 1.05  # of the slowest worker; anything less is not worth a mention
ROUNDS_TO_TENTH = 0.0995  # the least number that two significant digits show as 0.10


class Printer:
    """Prints headings and rows as they finish, each table below its legend."""

    verbose = True

    def __init__(self, console: Console) -> None:
        self.console = console
        self._name_width = NAME_WIDTH
        self._widths: list[int] = []  # of the current table's columns
        self._notes: list[str] = []  # footnotes, which `legend` prints
        self._explained: set[str] = set()  # the explanations that have been printed
        self._family = ""  # of the last row
        self._gaps = defaultdict[ProblemTable, dict[str, Estimate]](dict)  # of the printed rows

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

    def question(self, part: str, number: str) -> None:
        """Print the question that a part of the run answers."""
        self.text("")
        self.paragraph(QUESTIONS[part], label=number, style="bold")

    def answer(self, part: str, text: str) -> None:
        """Print the answer of a finished part."""
        self.text("")
        self.paragraph(text, "Answer: ", style="bold")

    def _paragraph_once(self, text: str) -> None:
        if text not in self._explained:
            self._explained.add(text)
            self.paragraph(text)

    def start_table(self, first: CheckedRow) -> None:
        """Print all that comes before a table's first row."""
        self.heading(first.table, first.target)

    def heading(self, table: ProblemTable, target: Target | None) -> None:
        """Print a table's problem, legend and titles."""
        problem = table.problem()
        f_star = problem.constants.f_star
        self.text("", table_title(table) + ("" if f_star is None else f", minimum {f_star:.4g}"))
        quantity = "loss" if f_star is None else "gap"
        initial = problem.loss(problem.start()) - (f_star or 0.0)
        self.text(f"{'initial ' + quantity:{LABEL_WIDTH}} {initial:.3g}")
        if target is not None:
            value = f"{quantity} {target.value:.3g} ({target.description})"
            self.text(f"{'target':{LABEL_WIDTH}} {value}, in simulated runs")

        legend = {"n": WORKERS_LEGEND} | (LINEAR_LEGEND if table.is_linear else OTHER_LEGEND)
        dtype = np.dtype(problem.dtype)
        self._explain({label: text.format(dtype=dtype) for label, text in legend.items()})

        if table.is_linear:
            columns = *LINEAR_COLUMNS, Column("curve", "err/limit", 9), BYTES_COLUMN
        else:
            columns = *OTHER_COLUMNS, BYTES_COLUMN, Column("bytes/", "fp32", 6)
        self._titles("variant", *SETTING_COLUMNS, *columns, *TARGET_COLUMNS)
        self._family = ""

    def _explain(self, legend: Mapping[str, str]) -> None:
        """Print the entries that have not been printed before."""
        new = {label: text for label, text in legend.items() if text not in self._explained}
        self._explained.update(new.values())
        for label, text in new.items():
            self.text(f"{label:{LABEL_WIDTH}} {text}")

    def _titles(self, name: str, *columns: Column, name_width: int = NAME_WIDTH) -> None:
        upper, lower, widths = zip(*columns, strict=True)
        self._name_width = name_width
        self._widths = [*widths]
        if any(upper):
            self._line("", upper, "", "bold")
        self._line(name, lower, "verdict", "bold")

    def _line(self, name: str, cells: Iterable[str], verdict: str, style: str = "") -> None:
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

    def row(self, row: CheckedRow) -> None:
        """Print a row below its family, with its description and, unless it holds, the reason."""
        record = row.record
        family = family_of(record["synchronization"], record["architecture"], record["compressor"])
        if family != self._family and row.table.is_linear:  # other tables are short
            self._family = family
            self.console.print(Text(f"-- {family} ".ljust(WIDTH, "-"), "bold"), soft_wrap=True)

        evidence = EVIDENCE_LABELS.get(record["evidence"], record["evidence"])
        verdict = f"{row.verdict}: {evidence}" if evidence else row.verdict
        self._line(row.name, self._cells(row), verdict)
        self._variant_and_theorem(row)

        if evidence:
            self._describe_once(f"{evidence}: {EVIDENCE_LEGEND[record['evidence']]}")
        algorithm = row.plan.algorithm
        if algorithm.has_servers and algorithm.downlink.lossless and row.plan.spec.compressed:
            self._describe_once(DENSE_REPLIES)
        if note := _unequal_step_sizes(row):
            self.text(f"  {note}")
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
            self.text(f"  {ROUGH_MARK} rough: from {runs}, the error's 95 % interval is {span}")
        if names := ties(gap, self._gaps[row.table]):
            self.paragraph(", ".join(names), label="  a tie in the error with: ")
        self._gaps[row.table][row.name] = gap

    def _faults(self, row: CheckedRow) -> None:
        """Print why a row does not hold, and any warning."""
        if row.verdict != "HOLDS":
            self.text(f"  {reasons(row.checks)}")
        if warning := excess_warning(row.plan.spec, row.outcome):
            self.text(f"  warning: {warning}")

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
            self.describe(line.rstrip())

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

    def describe(self, description: str) -> None:
        """Say in words what the last line was about."""
        if description:
            self.console.print(Text(f"  {description}", "dim"), soft_wrap=True)

    def _describe_once(self, description: str) -> None:
        if description not in self._explained:
            self._explained.add(description)
            self.describe(description)

    def laws(
        self, table: ProblemTable, left_out: Mapping[str, str], laws: Sequence[LawRecord]
    ) -> None:
        """Print the laws of a table."""
        self.laws_heading(table, left_out, bool(laws))
        for law in laws:
            self.law(law)

    def laws_heading(
        self, table: ProblemTable, left_out: Mapping[str, str], any_planned: bool
    ) -> None:
        """Start the laws of a table, with a notice for those that are left out."""
        self.text("", f"{table.name}: laws of how an error scales, in MPI runs from the optimum")
        for reason in dict.fromkeys(left_out.values()):
            names = ", ".join(name for name, why in left_out.items() if why == reason)
            self.text(f"left out: {names} ({reason})")
        if any_planned:
            self._explain(LAW_LEGEND)
            self._titles("law", *LAW_COLUMNS)

    def law(self, law: LawRecord) -> None:
        """Print a law and, unless it holds, the reason."""
        exponent = law.measured or 0.0
        high = law.high or 0.0
        ratios = [ratio or 0.0 for ratio in law.ratios]
        cells = [
            LAW_AXES[law.law],
            f"{'<= ' if law.relation == '<=' else ''}{law.predicted:.2f}",
            f"{exponent:.2f}±{max(0.01, high - exponent):.2f}" if isfinite(exponent) else "-",
            f"{ratio_text(min(ratios))} to {ratio_text(max(ratios))}",
        ]

        evidence = ": bound" if law.relation == "<=" and not law.reason else ""
        self._line(law.law, cells, law.verdict + evidence)
        if law.reason:
            self.text(f"  {law.reason}")

    def bounds(self, bounds: Sequence[BoundRecord]) -> None:
        """Print the table of proved bounds."""
        self.text("", *introduction(bounds[0]))
        self._explain(BOUND_LEGEND)
        self._titles("rule", *BOUND_COLUMNS)
        for bound in bounds:
            self._line(bound.rule, bound_cells(bound), bound.verdict)
            if bound.reason:
                self.text(f"  {bound.reason}")
        for sentence in omissions(bounds):
            self.describe(sentence)

    def rates_heading(self) -> None:
        """Print all that comes before the first row of rates."""
        self.paragraph(rates.EXPLANATION)
        self._titles("method", *RATE_COLUMNS, name_width=RATE_NAME_WIDTH)

    def rates_row(self, row: Sequence[ExponentRecord]) -> None:
        """Print one method's rates; with all exponents of a cell if `verbose`, or if it fails."""
        self._line(rates.method_label(row), rates.cells(row), rates.row_verdict(row))
        for losses, cell in rates.by_losses(row).items():
            if self.verbose or rates.row_verdict(cell) != "HOLDS":
                ratio = rates.bound_text(cell)
                self.text(f"  {losses}, theorem {cell[0].theorem}; error/bound: {ratio}")
                for term in dict.fromkeys(record.term for record in cell):
                    self.text(f"    {term} term: {rates.term_text(cell, term)}")
        for reason in rates.reasons(row):
            self.text(f"  {reason}")

    def rates_legend(self, exponents: Sequence[ExponentRecord]) -> None:
        """Explain the letters and marks in the rows of rates; if `verbose`, also their limits."""
        has_details = self.verbose or rates.row_verdict(exponents) != "HOLDS"
        not_in_x = ("c", rates.CONSENSUS_STEP)
        explained = [one for one in exponents if has_details or one.variable not in not_in_x]
        if letters := rates.variables_legend(explained):
            self.paragraph(f"{letters}.")
        if any(record.term == EXPONENTIAL for record in exponents):
            self.paragraph(rates.EXPONENTIAL_LEGEND)
        for note in rates.marks_legend([*by_method(exponents).values()]):
            self.paragraph(note)

        if has_details:
            self.text(
                "Below a row, each letter has its measured power, and in brackets the proved."
            )
            self.paragraph(f"{rates.bound_legend(exponents)}. {rates.SAMPLING_ERROR}")
        if self.verbose:
            for caveat in rates.caveats(exponents):
                self.paragraph(caveat)
            self.paragraph(rates.where_measured(exponents))
        self._paragraph_once(rates.WHERE_THEOREMS_ARE)

    def speedups(self, records: Sequence[SpeedupRecord]) -> None:
        """Print the table of speed-ups, and below it what does not hold."""
        self.text("", f"{records[0].setting} {fastest.legend(records)}")
        print_table(self.console, fastest.terminal_table(records, self.console.width))
        for sentence in fastest.failures(records):
            self.text(sentence)

    def schedules(self, records: Sequence[ScheduleRecord]) -> None:
        """Print the table of schedules."""
        print_schedules(self.console, records)

    def _note(self, text: str) -> str:
        """Register a footnote and return its mark, such as (a)."""
        if text not in self._notes:
            self._notes.append(text)
        return f"({ascii_lowercase[self._notes.index(text)]})"

    def cluster(self, table: ProblemTable, network: NamedNetwork) -> None:
        """Name the network and the stragglers behind the column of times, once."""
        setting = f"Simulated times: network {network.name}; stragglers {table.compute_times}"
        if setting in self._explained:
            return
        self._explained.add(setting)
        self.text(setting, f"  {describe_gradient_times(table)}")

    def legend(self, rows: Sequence[CheckedRow], network: NamedNetwork) -> None:
        """Say how times were simulated, unless that has been said, and print the footnotes."""
        self.text("")
        self.cluster(rows[0].table, network)
        if any(row.record["method"] for row in rows):
            self._paragraph_once(rates.WHERE_THEOREMS_ARE)
        for note in self._notes:
            self.text(f"{self._note(note)} {note}")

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
                self.text(
                    f"{table.name}, {step_choice}:",
                    f"  reaches the target first: {fastest}",
                    f"  with the fewest bytes: {fewest_bytes}",
                )
                if rough := [row.name for row in group if is_rough(row.gap)]:
                    self.paragraph(", ".join(rough), label="  too rough to settle their places: ")

    def totals(self, rows: Sequence[CheckedRow], others: Mapping[str, Sequence[str]]) -> None:
        """Count the verdicts of the rows, and those of each other kind of result."""
        if rows:
            self.row_summary(rows)
        self.clauses(*(verdict_counts(noun, found) for noun, found in others.items() if found))

    def row_summary(self, rows: Sequence[CheckedRow]) -> None:
        """Count the rows by their verdict, and those that hold by their evidence."""
        totals = Counter(row.record["evidence"] for row in rows)
        kinds = {
            "theory": "theory",
            "samples": "a sampled prediction",
            "bound": "a bound",
            "recursion": "only their NumPy reference",
        }
        parts = [f"{totals[key]} match {text}" for key, text in kinds.items() if totals[key]]
        self.clauses(verdict_counts("row", [row.verdict for row in rows]), ", ".join(parts))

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

    def summary(self, noun: str, verdicts: Sequence[str]) -> None:
        """Count verdicts."""
        self.text(verdict_counts(noun, verdicts))


def verdict_counts(noun: str, verdicts: Sequence[str]) -> str:
    """Return how many of the verdicts are of each kind."""
    totals = Counter(verdicts)
    return (
        f"{count(len(verdicts), noun)}: {totals['HOLDS']} hold, {totals['FAILS']} fail, "
        f"{totals['UNDECIDED']} undecided"
    )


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


def ratio_text(value: float | None) -> str:
    """Return a ratio with two decimals where they suit it, or a dash."""
    if value is None or not isfinite(value):
        return "-"
    return f"{value:.2f}" if ROUNDS_TO_TENTH <= value < 99.5 else compact(value)
