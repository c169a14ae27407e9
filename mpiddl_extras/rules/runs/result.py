"""The analysis of a rule as a value."""

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from math import inf
from textwrap import fill

import numpy as np
lazy from matplotlib.figure import Figure

from bench.output.console import DEFAULT_WIDTH
from bench.output.numbers import significant
from bench.output.series import Plot, line
from bench.report.markup import Markup, element
from mpiddl.arrays import Array
from mpiddl.system.inputs.errors import escaped
from mpiddl_extras.rules.analysis.quadratic import QuadraticTask
from mpiddl_extras.rules.formulas.result import LEGEND, Formulas
from mpiddl_extras.rules.runs import notebook
from mpiddl_extras.rules.runs.analysis import (
    OUT_OF_TIME,
    PROPERTY_LABELS,
    Evidence,
    gather_evidence,
)
from mpiddl_extras.rules.runs.budget import Budget
from mpiddl_extras.rules.runs.curves import gap_plot
from mpiddl_extras.rules.runs.judging import Property, judge
from mpiddl_extras.rules.runs.loading import bsp_rule
from mpiddl_extras.rules.runs.proving import ProofOnData, prove_on_data, with_bound
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.training import Training, train
from mpiddl_extras.rules.runs.wording import verdict
from mpiddl_extras.rules.runtime.execution import UserRule
from mpiddl_extras.rules.runtime.recording import VARYING_DELAY

AXIS_LABELS = {"step": "gradients per worker", "bytes": "bytes of all workers"}


@dataclass(repr=False)
class RuleAnalysis:
    """The result of `mpiddl.analyse_rule`, whose docstring describes the fields."""

    rule: str
    workers: int
    step_size: float
    failed: bool
    verdict: str
    max_step_size: float
    bias: float
    noise_floor: float
    speedup: float
    properties: dict[str, Property]
    formulas: Formulas
    not_predicted: str
    curve_error: float
    curve_confirmed: bool
    bytes_per_round: float
    mpi_error: float
    curve: dict[str, Array]
    baseline: dict[str, Array] | None
    x: Array
    constants: dict[str, Array] = field(default_factory=dict)
    not_measured: list[str] = field(default_factory=list)
    proof: ProofOnData | None = None  # only `bench rule` seeks one
    notes: Sequence[str] = ()  # on what its name means

    @property
    def has_gap(self) -> bool:
        """Whether the problem is a linear model or a quadratic, on which f - f* is studied."""
        return "gap" in self.curve

    def plot(self) -> Figure:
        """Return the curves as a Matplotlib figure."""
        return notebook.draw(plots_of(self))

    def as_dict(self) -> dict[str, object]:
        """Return the rule's entry of rules.json."""
        entry = {name: value for name, value in vars(self).items() if name != "x"}
        entry["properties"] = {name: asdict(found) for name, found in self.properties.items()}
        for name in "curve", "baseline", "constants":
            if columns := entry[name]:
                entry[name] = {key: column.tolist() for key, column in columns.items()}
        entry["notes"] = [*self.notes]
        entry["proof"] = self.proof and asdict(self.proof)
        return entry | self.formulas.as_json() | {"plot": asdict(plots_of(self)[0])}

    def summary(self) -> str:
        """Return the verdict and the formulas, without the legend."""
        formulas = self.formulas.lines() if shows_formulas(self) else ()
        proof = [self.proof.text] if self.proof else []
        notes = [f"Note: {escaped(note)}" for note in self.notes]
        return "\n  ".join([f"{escaped(self.rule)}: {self.verdict}", *formulas, *proof, *notes])

    def __repr__(self) -> str:
        return "\n".join(
            [self.summary(), *(fill(text, DEFAULT_WIDTH) for text in legend_of([self]))]
        )

    def _repr_html_(self) -> str:
        rows = [
            (label, *property_cells(found))
            for label, found in zip(PROPERTY_LABELS, self.properties.values(), strict=True)
        ]
        return element(
            "div",
            element("p", element("b", self.rule), f": {self.verdict}"),
            Markup(self.formulas.html()) if shows_formulas(self) else None,
            notebook.table(("", "predicted", "measured"), rows) if self.has_gap else None,
            *(element("p", element("small", text)) for text in [*self.notes, *legend_of([self])]),
            notebook.image(plots_of(self)),
        )


def legend_of(analyses: Sequence[RuleAnalysis]) -> Iterator[str]:
    """Yield what the formulas' symbols mean, and their values on the data."""
    if not all(analysis.formulas.reason for analysis in analyses):
        yield LEGEND
    if constants := analyses[0].constants:
        h = constants["h"]
        norms = (f"{name} = {_norm(constants[name]):.3g}" for name in constants if name != "h")
        yield (
            f"On these data, h is from {h[0]:.3g} to {h[-1]:.3g}. Over all {len(h)} directions, "
            f"{', '.join(norms)}; `constants` has each direction's values."
        )


def _norm(values: Array) -> float:
    return round(float(np.linalg.norm(values)), 14)  # a rounding error is 0


def shows_formulas(analysis: RuleAnalysis) -> bool:
    """Return whether the formulas, or the reason for none, add anything to the verdict."""
    return not analysis.not_predicted or analysis.formulas.reason != analysis.not_predicted


def property_cells(found: Property) -> tuple[str, str]:
    """Return the predicted and the measured value as text."""
    predicted, measured = (
        "inf" if value == inf else significant(value, 3)
        for value in (found.predicted, found.measured)
    )
    return f"{predicted} ?" if found.doubtful else predicted, measured


def plots_of(analysis: RuleAnalysis) -> list[Plot]:
    """Return the gap against steps or, on a network, loss and accuracy against steps and bytes."""
    curve = analysis.curve
    if analysis.has_gap or analysis.baseline is None:
        return [with_bound(gap_plot(curve), analysis.proof)]

    plots = []
    for y in ("loss", "accuracy") if np.isfinite(curve["accuracy"]).any() else ("loss",):
        for x, label in AXIS_LABELS.items():
            lines = [
                line(analysis.rule, curve[x], curve[y]),
                line("BSP", analysis.baseline[x], analysis.baseline[y], "reference"),
            ]
            log_x = bool(x == "bytes" and curve[x].any())
            plots.append(Plot(y, label, y, lines, log_x=log_x, log_y=y == "loss"))
    return plots


def _curve(evidence: Evidence) -> dict[str, Array]:
    curve = dict(evidence.training.curve)
    if task := evidence.setting.task:
        curve["gap"] = curve["loss"] - task.f_star
        start = curve["gap"][0]
        curve["measured_gap"] = np.full_like(curve["gap"], np.nan)
        curve["predicted_gap"] = np.full_like(curve["gap"], np.nan)
        if evidence.gaps is not None:
            curve["measured_gap"] = np.r_[start, evidence.gaps.mean(axis=0)]
        if evidence.predicted_gaps is not None:
            curve["predicted_gap"] = np.r_[start, evidence.predicted_gaps]
    return curve


@np.errstate(all="ignore")
def analyse(
    rule: UserRule,
    setting: Setting,
    training: Training | None,
    baseline: Training | None,
    budget: Budget | None = None,
    proves: bool = False,
) -> RuleAnalysis:
    """Compute, judge and word what holds for a rule, given its MPI run, if any.

    On a network, `baseline` is the run of BSP.
    """
    budget = budget or Budget(setting.problem.workers)
    budget.show("first run")
    training = training or train(rule, setting)
    assert training is not None
    evidence = gather_evidence(rule, setting, training, budget)
    curve = _curve(evidence)

    proof = None
    # A proof covers varying delays, unlike a prediction. Too large data have no constants.
    is_only_stale = evidence.not_predicted.endswith(VARYING_DELAY) and bool(evidence.constants)
    if proves and setting.task and (is_only_stale or evidence.not_predicted in ("", OUT_OF_TIME)):
        prove = partial(prove_on_data, rule, setting.task, setting.step_size, curve)
        proof = budget.attempt("proof", prove)

    judgement = judge(evidence)
    properties = judgement.properties
    text = verdict(evidence, judgement, baseline)
    if setting.task and (setting.task.exact or isinstance(setting.task, QuadraticTask)):
        baseline = train(bsp_rule(setting), setting)

    return RuleAnalysis(
        rule=rule.name,
        workers=setting.problem.workers,
        step_size=setting.step_size,
        failed=judgement.failed,
        verdict=text,
        max_step_size=properties["max_step_size"].value,
        bias=properties["bias"].value,
        noise_floor=properties["noise_floor"].value,
        speedup=properties["speedup"].value,
        properties=properties,
        formulas=evidence.formulas,
        not_predicted=evidence.not_predicted,
        curve_error=judgement.curve_error,
        curve_confirmed=judgement.curve_confirmed,
        bytes_per_round=training.bytes_per_round,
        mpi_error=evidence.mpi_error,
        curve=curve,
        baseline=baseline.curve if baseline else None,
        x=training.x,
        proof=proof,
        constants=evidence.constants,
        not_measured=[*dict.fromkeys(budget.missed)],
    )
