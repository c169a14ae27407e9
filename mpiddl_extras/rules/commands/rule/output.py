"""The results of `bench rule` in the terminal, as JSON and as a report; rank 0.

An entry of rules.json has the fields of the result of `analyse_rule`, and these keys:

    plot            the lines of its first picture
    constants       the data's, at the optimum; empty on networks and above 1,000,000 rows times
                    parameters
    proof           for those data: text, min_step_size, max_step_size, steps and gap_bound
    formulas        a string for `sympy.sympify`, or null, under each key; names that SymPy reserves
                    are quoted, as in "Symbol('beta')"
    formulas_latex  the same as LaTeX
    formula_notes   where each formula holds
"""

from collections.abc import Iterable, Sequence
from math import isnan
from pathlib import Path

from rich.console import Console
from rich.text import Text

from bench.output.files import write, write_text
from bench.output.numbers import size
from bench.output.tables import plain_table, print_table
from bench.report import NAME
from bench.report.evidence import curve_plot
from bench.report.markup import Markup, document, element, intro
from bench.report.pictures import can_draw, plot_style
from bench.report.tables import data_table, scrollable
from mpiddl.arrays import Array
from mpiddl.system.inputs.errors import escaped
from mpiddl.system.saving import atomic_write
from mpiddl_extras.rules.commands.rule import incomplete
from mpiddl_extras.rules.runs import figure, ranking
from mpiddl_extras.rules.runs.analysis import PROPERTY_LABELS
from mpiddl_extras.rules.runs.comparison import COSTS, Cost, winners
from mpiddl_extras.rules.runs.experiment import Experiment
from mpiddl_extras.rules.runs.result import (
    RuleAnalysis,
    legend_of,
    plots_of,
    property_cells,
    shows_formulas,
)
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting

TITLE = "mpiddl bench rule"
GOLDEN_ANGLE = 137  # degrees between successive hues, which keeps any number of them apart
HEADER = "rule", "MPI", "curve error", *PROPERTY_LABELS
PROPERTY_NOTE = (
    "Upper values are predicted, lower ones measured by runs; ? marks a prediction that runs do "
    "not confirm. The largest step is local: it holds near the optimum, without noise. Bias is the "
    "final f - f* with exact gradients, and the noise floor that with stochastic ones. Speed-up is "
    "by how much n workers lower the noise, judged by doubling them. MPI: the bytes of all workers "
    "per round, and the difference from a replay."
)
NETWORK_HEADER = "rule", "steps", "bytes", "loss", "accuracy"
NETWORK_NOTE = (
    "Measured in one run each, at the workers' mean model: the training loss and the accuracy on "
    "held-out data. The bytes are all that the workers send each other, without a server. BSP is "
    "synchronous SGD at the same step size. Predictions need a convex linear model in float64 with "
    "one minimum."
)
NO_WINNERS = "Which one when needs 2 to 16 workers: try --workers 4."
WINNER_HEADER = "heterogeneity", *map("cost {}".format, COSTS)
WINNER_NOTE = (
    "Which one when: the rule whose runs reach f - f* = {:.2g} soonest, each at its best step "
    "size. ~ marks a rule that ties with it, and +k counts further ones. The cost is the time "
    "to send one dense vector, in gradients; messages have no latency and do not overlap with "
    "computation. Heterogeneity multiplies the workers' gradients at the optimum."
)


class Report:
    """Prints each result, and keeps it for the page."""

    def __init__(self, console: Console, notices: Sequence[str]) -> None:
        self.console = console
        self.parts = [element("h1", TITLE)]
        self._notices = notices
        for notice in notices:
            self.paragraph(notice)

    def setting(self, setting: Setting, simulated: bool) -> None:
        """Add the problem and the step size of an analysis."""
        problem = setting.problem
        workers = f"{problem.workers} (simulated)" if simulated else problem.workers
        self.paragraph(
            f"{problem.name}: {problem.layout.size} parameters, n = {workers}, "
            f"step size {setting.step_size:g}"
        )

    def paragraph(self, text: str) -> None:
        """Add plain text."""
        self.console.print(text, markup=False)
        self.parts.append(intro(text))

    def table(self, style: str, header: Sequence[str], rows: Iterable[list[str]]) -> None:
        """Add a table. The style "winners" gives each winner one colour."""
        printed = plain_table(*header)
        body = []
        hues: dict[str, int] = {}
        for name, *texts in rows:
            printed.add_row(Text(escaped(name)), *map(Text, texts))
            cells = []
            for text in texts:
                hue = hues.setdefault(text.split()[0], GOLDEN_ANGLE * len(hues))
                cells.append(element("td", text, style=f"--hue:{hue}"))
            body.append(element("tr", element("th", name), *cells))

        self.console.print()
        print_table(self.console, printed)
        table = data_table(style, (element("th", text) for text in header), body, style)
        self.parts.append(scrollable(table, style))

    def results(self, analyses: Sequence[RuleAnalysis]) -> None:
        """Add the table of properties or, on a network, of final losses."""
        if not analyses[0].has_gap and (baseline := analyses[0].baseline):
            rows = [_network_row(analysis.rule, analysis.curve) for analysis in analyses]
            self.table("properties", NETWORK_HEADER, [*rows, _network_row("BSP", baseline)])
            self.paragraph(NETWORK_NOTE)
        else:
            self.table("properties", HEADER, map(_property_row, analyses))
            self.paragraph(PROPERTY_NOTE)
        for text in legend_of(analyses):
            self.paragraph(text)

    def winners(
        self,
        analyses: Sequence[RuleAnalysis],
        times: Sequence[list[list[Cost]]],
        target: float | None,
    ) -> None:
        """Add the table of the fastest rules, if there is a target."""
        if target is None:
            self.paragraph(NO_WINNERS)
            return
        names = [analysis.rule for analysis in analyses]
        self.table("winners", WINNER_HEADER, winners(names, times))
        self.paragraph(WINNER_NOTE.format(target))

    def comparison(
        self, experiment: Experiment, curves: Sequence[Curves], target: float, out: Path | None
    ) -> None:
        """Add the comparison of tuned rules, and write its JSON, CSV and PDF files and the page."""
        result = ranking.rank(experiment, curves, target)
        for text in result.setting_lines():
            if text not in self._notices:  # the data were described before the tuning
                self.paragraph(text)
        self.table("properties", result.header(), result.cells())

        self.console.print()
        for text in result.verdict.splitlines():
            self.paragraph(text)
        if can_draw():
            with plot_style({}):
                self.parts.append(result.image())
        self.console.print()
        self.paragraph(result.note)

        if out is not None:
            self._save_comparison(out, result)

    def _save_comparison(self, out: Path, result: ranking.RuleComparison) -> None:
        write(out / "comparison.json", result.as_dict())
        write_text(out / "comparison.csv", result.as_csv())
        (out / incomplete.COMPARISON_JSON).unlink(missing_ok=True)
        (out / incomplete.COMPARISON_CSV).unlink(missing_ok=True)

        if can_draw():
            with plot_style({}), atomic_write(out / "comparison.pdf") as file:
                file.write(figure.as_bytes(result.plot(), "pdf"))
            self.console.print(f"written: {out / 'comparison.pdf'}", markup=False)
        self._write_page(out)

    def save(self, out: Path, analyses: Sequence[RuleAnalysis]) -> None:
        """Write rules.json, and the page with each rule's verdict, formulas and curves."""
        write(out / "rules.json", [analysis.as_dict() for analysis in analyses])
        (out / incomplete.RULES_JSON).unlink(missing_ok=True)
        self.parts += map(_section, analyses)
        self._write_page(out)

    def _write_page(self, out: Path) -> None:
        write_text(out / NAME, document(TITLE, *self.parts))
        self.paragraph(f"written: {out / NAME}")


def _section(analysis: RuleAnalysis) -> Markup:
    panels = ["No matplotlib."]
    if can_draw():
        panels = [curve_plot(analysis.rule, plot) for plot in plots_of(analysis)]
    if shows_formulas(analysis):
        panels.append(Markup(analysis.formulas.html()))
    return element(
        "article",
        element("h2", analysis.rule),
        *map(intro, analysis.notes),
        element("p", analysis.verdict),
        element("p", analysis.proof.text) if analysis.proof else None,
        element("div", *panels, class_="pictures rules"),
    )


def _percent(fraction: float, digits: int) -> str:
    return "-" if isnan(fraction) else f"{float(f'{100 * fraction:.{digits}g}'):g} %"


def _property_row(analysis: RuleAnalysis) -> list[str]:
    replay = "-" if isnan(analysis.mpi_error) else f"{analysis.mpi_error:.0e}"
    doubt = "" if analysis.curve_confirmed or analysis.not_predicted else " ?"
    return [
        analysis.rule,
        f"{size(analysis.bytes_per_round)}\n{replay}",
        _percent(analysis.curve_error, 2) + doubt,
        *("\n".join(property_cells(found)) for found in analysis.properties.values()),
    ]


def _network_row(name: str, curve: dict[str, Array]) -> list[str]:
    steps, sent, loss, accuracy = (curve[key][-1] for key in ("step", "bytes", "loss", "accuracy"))
    return [name, f"{steps:.0f}", size(sent), f"{loss:.3g}", _percent(accuracy, 3)]
