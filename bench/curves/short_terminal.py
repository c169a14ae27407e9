"""The tables of loss curves without --verbose or --only: one line for a row that holds."""

from collections.abc import Sequence
from math import isfinite

from bench.curves.mpi_run import excess_warning
from bench.curves.rows import CheckedRow
from bench.curves.terminal import (
    EVIDENCE_LEGEND,
    TARGET_COLUMNS,
    RowPrinter,
    describe_gradient_times,
    table_title,
    target_cells,
)
from bench.harness.families import OWN_NAMES, WHERE_THEOREMS_ARE
from bench.harness.targets import TargetCost
from bench.output.printer import Column, Printer, ratio_text
from bench.output.uncertainty import marked
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions.checks import Status
from bench.predictions.tables import ProblemTable

CURVES_INTRODUCTION = (
    "A variant (synchronization / architecture / compressor) trains on MPI ranks, and must equal a "
    "NumPy version. The mean curve of many NumPy runs (measured) must follow the predicted one."
)
NETWORKS_NOT_LISTED = (
    "Other rows train a neural network. They have no predicted curve, and are not listed."
)
METHOD_WIDTH = 21  # with the space before the variant string
METHOD_AND_VARIANT_WIDTH = 57
LINEAR_COLUMNS = Column("measured", "error", 8), Column("predicted", "error", 9)
OTHER_COLUMNS = Column("measured", "error", 8), Column("test", "accuracy", 9)
RELATIVE_COST_COLUMNS = Column("", "time", 6), Column("", "bytes", 6)


class ShortRowPrinter(RowPrinter):
    """Prints what a first reading needs, and whatever does not hold.

    Without `lists_networks`, the rows that hold are listed only for linear models.
    """

    def __init__(self, printer: Printer, lists_networks: bool = True) -> None:
        super().__init__(printer)
        self._lists_networks = lists_networks
        self._bsp_cost: TargetCost | None = None  # the unit of the current table's costs
        self._has_curves = False  # whether a table of them has begun
        self._unprinted_start: CheckedRow | None = None  # the first row of an unlisted table

    def cluster(self, table: ProblemTable, network: NamedNetwork) -> None:
        """Explain, once, where the errors come from."""
        self.printer.paragraph_once(CURVES_INTRODUCTION)
        if table.ranks == 1:
            self.printer.paragraph_once(
                "One rank sends nothing. To compare variants, use mpirun -np 4 or more."
            )

    def _is_listed(self, table: ProblemTable) -> bool:
        return table.is_linear or self._lists_networks

    def start_table(self, first: CheckedRow) -> None:
        """Print all that comes before a table's first row, or say that it is not listed."""
        if self._is_listed(first.table):
            self._print_start(first)
        else:
            self._unprinted_start = first
            self.printer.paragraph(NETWORKS_NOT_LISTED)

    def _print_start(self, first: CheckedRow) -> None:
        table = first.table
        cost = first.target_cost
        has_unit = first.name == "bsp" and cost.seconds > 0 and cost.bytes > 0
        self._bsp_cost = cost if has_unit else None

        if self._has_curves:
            self.printer.text("")
        self.printer.text(table_title(table))
        self._has_curves = True
        self.printer.paragraph(_describe_columns(first, has_unit))
        errors = LINEAR_COLUMNS if table.is_linear else OTHER_COLUMNS
        costs = RELATIVE_COST_COLUMNS if has_unit else TARGET_COLUMNS
        names = _method_and_variant("method", "variant")
        self.printer.titles(names, *errors, *costs, name_width=METHOD_AND_VARIANT_WIDTH)

    def row(self, row: CheckedRow) -> None:
        """Print one line and, unless the row holds, its variant and all reasons."""
        needs_attention = row.verdict != "HOLDS" or excess_warning(row.plan.spec, row.outcome)
        if not (self._is_listed(row.table) or needs_attention):
            return
        if self._unprinted_start is not None:
            self._print_start(self._unprinted_start)
            self._unprinted_start = None

        record = row.record
        cells = [marked(ratio_text(record["gap_over_bsp"]), row.gap)]
        if row.table.is_linear:
            cells.append(ratio_text(record["predicted_gap_over_bsp"]))
        else:
            cells.append(f"{record['accuracy']:.1%}" if isfinite(record["accuracy"]) else "-")
        method = OWN_NAMES.get(row.name) or record["method"] or ""
        names = _method_and_variant(method, row.plan.spec.short_text)
        self.printer.line(names, cells + self._costs(row), row.verdict)

        if row.plan.step_size is None:  # tuned by --grid
            self.printer.describe(f"at step size {row.study.step_size:g}")
        if row.verdict != "HOLDS":
            self.printer.text(f"  {row.name}: {record['variant']}")
            if row.table.is_linear and row.curve_check.status is Status.NOT_APPLICABLE:
                self.printer.text(f"  {row.curve_check.detail}")
        elif row.table.is_linear and record["evidence"] != "theory":
            self.printer.describe(EVIDENCE_LEGEND[record["evidence"]])
        self._uncertainty(row)
        self._faults(row)

    def _costs(self, row: CheckedRow) -> list[str]:
        """Return the time and the bytes to the target, relative to `bsp` if that has any."""
        cost = row.target_cost
        unit = self._bsp_cost
        if row.target is not None and not isfinite(cost.seconds):
            return ["never", "never"]
        if unit is None:
            return target_cells(row)
        ratios = cost.seconds / unit.seconds, cost.bytes / unit.bytes
        return [marked(ratio_text(ratio), row.gap) for ratio in ratios]

    def legend(self, rows: Sequence[CheckedRow], network: NamedNetwork) -> None:
        """Say where the methods' theorems are, unless the table of rates has."""
        if any(row.record["method"] for row in rows):
            self.printer.paragraph_once(WHERE_THEOREMS_ARE)

    def summary(self, rows: Sequence[CheckedRow]) -> None:
        """Leave the ranking to the columns, and the counting to the answer."""


def _method_and_variant(method: str, variant: str) -> str:
    """Return two columns as one text. If that is too long, the numbers get the next line."""
    return f"{method + ' ':{METHOD_WIDTH}}{variant}"


def _describe_columns(first: CheckedRow, are_costs_relative: bool) -> str:
    """Define a table's error, time and bytes."""
    table = first.table
    has_minimum = table.problem().constants.f_star is not None
    sentences = [
        f"The error is the final training loss{' above its minimum' if has_minimum else ''}."
    ]
    if first.target is not None:
        sentences.append(f"Time and bytes are counted until it falls to {first.target.value:.2g}.")
    sentences += [
        f"Times are simulated: {describe_gradient_times(table)}.",
        f"{'Errors, times and bytes' if are_costs_relative else 'Errors'} are multiples of "
        "synchronous SGD's.",
    ]
    if not table.is_linear:
        sentences.append("Theory predicts no curve here, so HOLDS only compares MPI with NumPy.")
    return " ".join(sentences)
