"""A variant's measured and predicted curves as a value, computed in one process."""

from collections.abc import Mapping
from dataclasses import dataclass
from math import nan

import numpy as np
lazy from matplotlib.figure import Figure

from bench.harness.runner import simulate_job
from bench.harness.variants import VariantSpec
from bench.output.schema import Plot
from bench.output.series import line
from bench.predictions.adapters import order_of
from bench.predictions.checks import Status
from bench.predictions.convergence import check_samples
from bench.predictions.planning import variant_plan
from bench.predictions.study import MonteCarloSampler, VariantStudy, add_prediction
from bench.predictions.tables import ProblemTable
from bench.report.markup import element
from mpiddl.arrays import Array
from mpiddl_extras.rules.runs import notebook


@dataclass(repr=False)
class CurveComparison:
    """The result of `mpiddl.compare_curves`, whose docstring describes the fields."""

    variant: str
    workers: int
    step_size: float
    runs: int
    not_predicted: str
    curve_error: float
    curve_confirmed: bool
    curve: dict[str, Array]
    is_sampled: bool = False
    data_description: str = ""

    @property
    def verdict(self) -> str:
        """The result in one line."""
        if self.not_predicted:
            return f"measured only: {self.not_predicted}"
        confirms = "confirms" if self.curve_confirmed else "does NOT confirm"
        expected = "a sampled curve (no formula)" if self.is_sampled else "the predicted curve"
        return (
            f"the mean of {self.runs} runs {confirms} {expected}; they differ by at most "
            f"{100 * self.curve_error:.1f} %"
        )

    def plot(self) -> Figure:
        """Return the curves as a Matplotlib figure."""
        return notebook.draw([gap_plot(self.curve)])

    def __repr__(self) -> str:
        return f"{self.variant}: {self.verdict}\n{self.data_description}".rstrip()

    def _repr_html_(self) -> str:
        heading = element("p", element("b", self.variant), f": {self.verdict}")
        data = element("p", self.data_description) if self.data_description else None
        return element("div", heading, data, notebook.image([gap_plot(self.curve)]))


@np.errstate(all="ignore")  # the step size may be too large
def compare(table: ProblemTable, spec: VariantSpec) -> CurveComparison:
    """Simulate, sample and predict a variant, as for a row of the bench."""
    plan = variant_plan(table, spec, None)
    assert plan.step_size is not None  # without a grid
    job = table.job(spec, plan.step_size)
    simulation = simulate_job(job)

    # Many runs of the recursion, in the simulated arrival order, and their prediction.
    order = order_of(plan.algorithm, simulation.event_log, job.run.rounds)
    sampler = MonteCarloSampler(table, plan, order)
    gaps = sampler.ensemble(plan.step_size)
    measured = gaps.mean(axis=0)
    study = VariantStudy(
        plan.step_size,
        simulation,
        gaps,
        tuned_step_size=nan,
        tuned_gaps=measured,
        tuned_curve=simulation.curve,
    )
    add_prediction(study, sampler)

    # Where the covariance is too large, the mean of samples stands in for the formula.
    expected = study.prediction
    is_confirmed = expected is not None and not study.unconfirmed_points.any()
    if expected is None and study.sampled_gaps is not None:
        expected = study.sampled_gaps.mean(axis=0)
        is_confirmed = check_samples(study).status is Status.PASSED

    is_predicted = expected is not None
    columns = "round", "step", "seconds", "bytes", "loss", "accuracy"
    curve: dict[str, Array] = {name: simulation.curve[name] for name in columns}
    curve["gap"] = curve["loss"] - plan.f_star
    curve["measured_gap"] = measured
    curve["predicted_gap"] = expected if is_predicted else np.full_like(measured, nan)

    return CurveComparison(
        variant=str(job.run.variant),
        workers=job.run.problem.workers,
        step_size=plan.step_size,
        runs=len(gaps),
        not_predicted="" if is_predicted else study.no_prediction_reason,
        curve_error=float(abs(curve["predicted_gap"] / measured - 1).max()),
        curve_confirmed=is_confirmed,
        curve=curve,
        is_sampled=is_predicted and study.prediction is None,
        data_description=getattr(table.source, "description", ""),
    )


def gap_plot(curve: Mapping[str, Array]) -> Plot:
    """Plot the columns gap, measured_gap and, if it is known, predicted_gap against step."""
    lines = [
        line("one run", curve["step"], curve["gap"]),
        line("mean of many runs", curve["step"], curve["measured_gap"], "reference"),
    ]
    if np.isfinite(curve["predicted_gap"]).any():
        lines.append(line("prediction", curve["step"], curve["predicted_gap"], "theory"))
    return Plot("loss", "gradients per worker", "f - f*", lines, log_y=True)
