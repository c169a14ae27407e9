"""A comparison of rules as a value: its rows, its table, its curves and its files."""

import csv
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from io import StringIO
from math import inf
from textwrap import fill
from typing import Any

import numpy as np
lazy from matplotlib.figure import Figure

from bench.output.console import DEFAULT_WIDTH
from bench.output.numbers import format_short, size
from bench.report.markup import Markup, element
from bench.report.pictures import can_draw
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.registry import unknown_message
from mpiddl.system.inputs.errors import csv_text, escaped
from mpiddl_extras.rules.runs import figure, notebook
from mpiddl_extras.rules.runs.candidates import Candidate, options_of
from mpiddl_extras.rules.runs.choices import COST_UNITS
from mpiddl_extras.rules.runs.comparison import (
    NO_TARGET,
    TARGET,
    TIE,
    Cost,
    all_ties,
    final_ties,
    margin_of_mean,
    rare_runs_decide,
)
from mpiddl_extras.rules.runs.experiment import Experiment, plain
from mpiddl_extras.rules.runs.metrics import Metric
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.verdicts import Result, best_of_each_rule, shown_units, verdict
lazy from bench.output.tables import plain_table
lazy from theory.common.tables import table_lines

FORMATS = {"steps": format_short, "rounds": format_short, "upload": size, "bytes": size}
BAND = 0.1, 0.9  # quantiles of the runs
MAX_OPTION_LETTERS = 40  # in the table; comparison.json has the whole value
COUNTS_NOTE = (
    "A run has {steps:,} steps. A step is one "
    "gradient on each worker, and a round is one of communication. The upload is one worker's own "
    "payload, once per exchange. The bytes are those of all workers, where a compressed message "
    "goes to each worker that needs it. If the workers' models differ, the last round counts as at "
    "least one dense average. A rule without randomness runs once. Any other curve is the mean of "
    "{runs} runs, on the same batches for all rules, and its band holds the middle 80 % of them. "
    "All runs have the same shards and initial model, so bands, intervals and ties hold for those "
    "alone: repeat with another seed."
)
BYTES_LINE = "bytes: among all workers, without a server; upload: an average worker's, to a server"
NOTE = (
    "The target is {quantity} = {target:.3g}. Unless its name shows one, each rule has the step "
    "size that reaches it with the least cost in {cost}. {counts} "
    "Brackets are 95 % intervals for the cost at which the expected {quantity} meets the target at "
    "this step size; they leave out the noise of the search. A tie is a difference that the runs "
    f"do not show to exceed {100 * (TIE - 1):.0f} %."
)
FINAL_NOTE = (
    "Unless its name shows one, each rule has the step size with the best {quantity} at the end. "
    "The costs are those of the target {target:.3g} at that step size. {counts} "
    "Brackets are 95 % intervals for the expected {quantity} at the end; they leave out the noise "
    "of the search. A tie is a difference that a paired t-test does not show at that level."
)
TARGET_ROUNDING = 1e-12  # relative; a mean that is summed in another order still meets the target


@dataclass(repr=False)
class RuleComparison:
    """The result of `mpiddl.compare_rules`, whose docstring describes the fields."""

    rows: list[dict[str, Any]]
    verdict: str
    note: str
    target: float
    quantity: str
    curves: dict[str, dict[str, Array]]
    setting: dict[str, Any] = field(default_factory=dict)

    @property
    def _cost(self) -> str:
        return str(self.setting.get("cost", "steps"))

    @property
    def _units(self) -> list[str]:
        return [unit for unit in COST_UNITS if f"{unit}_to_target" in self.rows[0]]

    @property
    def _best_first(self) -> list[dict[str, Any]]:
        return sorted(self.rows, key=lambda row: not row.get("best_of_rule"))

    def header(self) -> list[str]:
        """Return the titles of the table's columns."""
        costs = [f"{unit} to target" if unit == self._cost else unit for unit in self._units]
        return ["rule", "step size", *costs, "at the end"]

    def cells(self) -> list[list[str]]:
        """Return the rows of the table as text, with the best row of each rule first."""
        return [
            [
                escaped(row["rule"]),
                f"{row['step_size']:.3g}",
                *(_cell(row, unit, is_ranked=unit == self._cost) for unit in self._units),
                _final_cell(row),
            ]
            for row in self._best_first
        ]

    def setting_lines(self) -> list[str]:
        """Return the problem, the options that the rows' names do not show, and what is counted."""
        if not (setting := self.setting):
            return []

        shared = setting["problem_options"] | {"seed": setting["seed"]}
        if setting.get("weighting") == "average":
            shared["weighting"] = "average"
        gossiping = [row for row in self.rows if row["gossips"] and "graph" not in row]
        if any("graph" not in row["swept"] for row in gossiping):
            shared["graph"] = setting["graph"]
        lines = [
            f"{setting['problem']}: {setting['parameters']} parameters, n = {setting['workers']} "
            f"(simulated), {', '.join(_assignments(shared))}"
        ]
        if "data_description" in setting:
            lines.append(setting["data_description"])

        for row in self.rows:
            options = row["options"]
            unswept = {name: options[name] for name in options if name not in row["swept"]}
            named = [*map(str, options.values())]
            sends = [f"sends {text}" for text in row["compressors"] if text not in named]
            graph = row.get("graph", "")
            is_shown = graph in named or f"graph={graph}" in row["rule"]
            mixes = [f"mixes on {graph}"] if graph and not is_shown else []
            if parts := [*_assignments(unswept), *mixes, *sends]:
                lines.append(f"{row['family']}: {', '.join(parts)}")

        lines += [note for row in self.rows for note in row.get("notes", ())]
        distinct = dict.fromkeys(lines)  # the rows of one rule give the same line
        return [*map(escaped, distinct), BYTES_LINE]

    def plot(self, *costs: str) -> Figure:
        """Return a Matplotlib figure with a panel for each of `costs`, such as "upload".

        By default these are the chosen cost and a second one.
        """
        for cost in costs:
            if cost not in self._units:
                raise ConfigurationError(unknown_message("cost", str(cost), self._units))
        curves = {}
        for row in self._best_first:
            label = escaped(row["rule"])
            if row.get("is_tuned", True):
                label += f", step size {row['step_size']:.3g}"
            curves[label] = self.curves[row["rule"]]
        units = costs or shown_units(self._cost)
        to_the_end = self.setting.get("rank_by") == "final"
        return figure.draw(curves, units, self.quantity, self.target, to_the_end)

    def image(self) -> Markup:
        """Return the figure for a notebook or the report."""
        png = b64encode(figure.as_bytes(self.plot(), "png")).decode()
        alt = f"{self.quantity} against {' and '.join(shown_units(self._cost))}"
        return element("img", src=f"data:image/png;base64,{png}", alt=alt, style="max-width:100%")

    def as_dict(self) -> dict[str, object]:
        """Return the content of comparison.json."""
        curves = {
            name: {key: column.tolist() for key, column in curve.items()}
            for name, curve in self.curves.items()
        }
        return asdict(self) | {"curves": curves}

    def as_csv(self) -> str:
        """Return the content of comparison.csv: a line for each point of each curve."""
        text = StringIO()
        writer = csv.writer(text, lineterminator="\n")
        keys = [*self.curves[self.rows[0]["rule"]]]
        metric = self.setting.get("metric", "gap")
        writer.writerow(["rule", "step_size", *(metric if key == "gap" else key for key in keys)])
        for row in self.rows:
            for point in np.transpose([*self.curves[row["rule"]].values()]).tolist():
                writer.writerow([csv_text(row["rule"]), row["step_size"], *point])
        return text.getvalue()

    def __repr__(self) -> str:
        table = plain_table(*self.header(), ruled=False)
        for column in table.columns:
            column.justify = "left"
        for row in self.cells():
            table.add_row(*row)

        setting = _wrapped(self.setting_lines())
        sentences = _wrapped(self.verdict.splitlines())
        note = _wrapped([self.note])
        return "\n\n".join(filter(None, [setting, "\n".join(table_lines(table)), sentences, note]))

    def _repr_html_(self) -> str:
        return element(
            "div",
            element("p", "\n".join(self.setting_lines()), style="white-space:pre-line"),
            notebook.table(self.header(), self.cells()),
            element("p", self.verdict, style="white-space:pre-line"),
            self.image() if can_draw() else None,
            element("p", element("small", self.note)),
        )


def _wrapped(paragraphs: Sequence[str]) -> str:
    return "\n".join(fill(text, DEFAULT_WIDTH, break_on_hyphens=False) for text in paragraphs)


def _assignments(options: Mapping[str, object]) -> list[str]:
    assignments = []
    for name, value in options.items():
        text = f"{value:.4g}" if isinstance(value, float) else str(value)
        if len(text) > MAX_OPTION_LETTERS:
            text = f"{text[:MAX_OPTION_LETTERS]}..."
        assignments.append(f"{name}={text}")
    return assignments


def _cell(row: Mapping[str, Any], unit: str, is_ranked: bool) -> str:
    value = row[f"{unit}_to_target"]
    if value == inf:
        return "not reached" if is_ranked else "-"
    low, high = row[f"{unit}_interval"]
    show = FORMATS[unit]
    if not is_ranked or row.get("runs") == 1 or "final_interval" in row:
        return show(value)
    return f"{show(value)} [{show(low)}, {show(high) if high < inf else 'more'}]"


def _final_cell(row: Mapping[str, Any]) -> str:
    low, high = row.get("final_interval", (0, 0))
    interval = f" [{low:.3g}, {high:.3g}]" if low < high else ""
    return f"{row['final_gap']:.3g}{interval}"


def _final_interval(result: Result, metric: Metric) -> tuple[float, float]:
    finals = result.curves.gaps[:, -1]
    margin = margin_of_mean(finals) if result.final_gap < inf else 0
    ends = np.array([result.final_gap - margin, result.final_gap + margin])
    if finals.min() >= 0:  # only a user's own loss can be negative
        ends = np.maximum(ends, 0)
    low, high = sorted(metric.value(ends).tolist())
    return low, high


def _worst_result(tuned: Sequence[Curves], initial_gap: float) -> float:
    """Return the lowest target that all rules meet at the end, if they train at all."""
    finals = [float(curves.gaps[:, -1].mean()) for curves in tuned]
    worst = max((gap for gap in finals if gap < initial_gap), default=TARGET * initial_gap)
    return worst + TARGET_ROUNDING * abs(worst)


def _result(candidate: Candidate, curves: Curves, target: float, metric: Metric) -> Result:
    return Result(
        candidate,
        curves,
        costs={unit: Cost.of(curves, getattr(curves, unit), target) for unit in COST_UNITS},
        rare_runs_decide=metric.name != "accuracy" and rare_runs_decide(curves, target),
    )


def _row(
    result: Result, ties: Mapping[str, list[str]], metric: Metric, graph: str
) -> dict[str, Any]:
    candidate = result.candidate
    curves = result.curves
    row: dict[str, Any] = {"rule": candidate.name, "step_size": curves.step_size}
    for unit, cost in result.costs.items():
        low, high = cost.interval
        row[f"{unit}_to_target"] = cost.value
        row[f"{unit}_interval"] = low, inf if result.rare_runs_decide else high
        row[f"{unit}_ties"] = ties[unit]

    if "final" in ties:
        row["final_interval"] = _final_interval(result, metric)
        row["final_ties"] = ties["final"]

    if candidate.named and candidate.named.notes:
        row["notes"] = [*candidate.named.notes]
    if candidate.named and candidate.named.graph:
        row["graph"] = candidate.named.graph
    elif any(curves.graphs) or (curves.graphs and candidate.graph):  # not just the shared `graph`
        names = {name or candidate.graph or graph for name in curves.graphs}
        row["graph"] = " and ".join(sorted(names))

    return row | {
        "final_gap": float(metric.value(result.final_gap)),
        "final_gap_of_workers": float(metric.value(curves.own_gaps.mean())),
        "runs": len(curves.gaps),
        "is_tuned": candidate.step_size is None,
        "family": candidate.family,
        "options": plain(options_of(candidate.function)),
        "swept": [*candidate.swept],
        "compressors": [*curves.compressors],
        "gossips": bool(curves.graphs),
    }


def _mean_curve(curves: Curves, metric: Metric) -> dict[str, Array]:
    band = np.sort(metric.value(np.quantile(curves.gaps, BAND, axis=0, method="nearest")), axis=0)
    columns = {
        "step": curves.steps.mean(axis=0),
        "bytes": curves.bytes.mean(axis=0),
        "gap": metric.value(curves.gaps.mean(axis=0)),
        "rounds": curves.rounds.mean(axis=0),
        "upload": curves.upload.mean(axis=0),
        "low": band[0],
        "high": band[1],
    }
    return dict(zip(columns, np.unique([*columns.values()], axis=1), strict=True))


@np.errstate(all="ignore")
def rank(experiment: Experiment, tuned: Sequence[Curves], target: float) -> RuleComparison:
    """Return the comparison, given each rule's tuned curves and the gap of the target."""
    setting = experiment.setting
    metric = setting.measure
    if target == NO_TARGET:
        target = _worst_result(tuned, setting.initial_gap)
    results = [
        _result(candidate, curves, target, metric)
        for candidate, curves in zip(experiment.candidates, tuned, strict=True)
    ]

    ties = {unit: all_ties([result.costs[unit] for result in results]) for unit in COST_UNITS}
    if setting.rank_by == "final":
        ties["final"] = final_ties(tuned)
    for matrix in ties.values():
        np.fill_diagonal(matrix, False)

    names = np.array([candidate.name for candidate in experiment.candidates], object)
    best = {result.candidate.name for result in best_of_each_rule(results, setting)}
    rows = []
    for index, result in enumerate(results):
        tied_names = {key: names[matrix[index]].tolist() for key, matrix in ties.items()}
        row = _row(result, tied_names, metric, experiment.graph)
        row["workers"] = experiment.settings[index].problem.workers
        row["best_of_rule"] = row["rule"] in best
        rows.append(row)

    described = experiment.description()
    gossiping = [row for row in rows if row["gossips"]]
    if gossiping and all("graph" in row for row in gossiping):
        described["graph"] = None

    shown_target = float(metric.value(target))
    note = (FINAL_NOTE if setting.rank_by == "final" else NOTE).format(
        quantity=metric.label,
        target=shown_target,
        cost=setting.cost,
        counts=COUNTS_NOTE.format(steps=setting.steps, runs=experiment.runs),
    )
    return RuleComparison(
        rows=rows,
        verdict="\n".join(verdict(results, experiment, target)),
        note=note,
        target=shown_target,
        quantity=metric.label,
        curves={result.candidate.name: _mean_curve(result.curves, metric) for result in results},
        setting=described,
    )
