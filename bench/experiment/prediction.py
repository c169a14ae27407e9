"""The result of `predict`: the expected curve, the check of a log, and the cost of a target."""

from collections.abc import Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.experiment import picture
from bench.experiment.band import band_of
from bench.experiment.cost import Cost, cost_of
from bench.experiment.description import Experiment
from bench.experiment.judging import Finding, Judge
from bench.experiment.runs import GROUPS, MAX_STEPS, RUNS_PER_GROUP, reference_runs
from bench.options.arguments import checked_count
from bench.output.status import Status
from bench.predictions import tables
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.system.validation import require_at_most, require_integer, require_number

if TYPE_CHECKING:
    from matplotlib.figure import Figure

METHOD = f"{GROUPS * RUNS_PER_GROUP} runs of the NumPy reference"
COST_STEPS = 2048  # within which `cost` looks, by default


class CurveCheck:
    """The result of `Prediction.check`.

    `verdict` is "HOLDS", "FAILS" or "UNDECIDED", and `reason` says why. `hint` names a step size
    that fits, or what would decide. `notes` name the faults that a HOLDS does not rule out.
    """

    def __init__(self, experiment: Experiment, steps: Array, log: Array, finding: Finding) -> None:
        self.verdict = finding.verdict
        self.reason = finding.reason
        self.hint = finding.hint
        self.notes = finding.notes
        self._fit = finding.fit
        self._draw = partial(picture.draw, experiment, steps, log, finding)

    @property
    def windows(self) -> dict[str, Array]:
        """By window, its mean `step`, the `logged` loss, and the band from `low` to `high`."""
        if not (fit := self._fit):
            return {}
        low, high = fit.band.limits
        return {"step": fit.steps, "logged": fit.logged, "low": low, "high": high}

    @property
    def reading(self) -> str:
        """How the losses were read, in words."""
        if not (fit := self._fit):
            return ""
        shift, has_penalty = fit.reading
        steps = f"t {'+' if shift > 0 else '-'} {abs(shift)}" if shift else "t"
        return f"row t is the loss after {steps} steps, with{'out' * (not has_penalty)} the penalty"

    def plot(self) -> Figure:
        """Return a Matplotlib figure of the losses in their band."""
        return self._draw()

    def __repr__(self) -> str:
        lines = [f"{self.verdict}: {self.reason}", self.hint, *self.notes]
        return "\n".join([*filter(None, lines), f"(compared in windows with {METHOD})"])


class Prediction:
    """The result of `predict`. Printing it shows the experiment, with all that was assumed."""

    def __init__(self, experiment: Experiment, omitted: Collection[str]) -> None:
        self._experiment = experiment
        self._omitted = omitted
        self._judge: Judge | None = None

    @property
    def f_star(self) -> float:
        """The least loss, with the penalty."""
        return self._experiment.loss.minimum

    def curve(self, steps: Sequence[int] | Array, runs: int = 1) -> dict[str, Array]:
        """Return the arrays `step`, `loss`, `low` and `high`, with the penalty.

        `loss` is the mean of the reference runs after the ascending `steps`. The band from `low` to
        `high` is that of a single step, for the mean of so many `runs`.
        """
        experiment = self._with_step_size()
        runs = checked_count("runs", runs, 1, 10**6)
        with Status(experiment.spec.short_text) as status:
            losses = reference_runs(experiment, _checked_steps(steps), range(GROUPS), status)
        mean = losses.total.mean(axis=(0, 1))
        floor = self.f_star if experiment.logs_one_model else None
        low, high = band_of(losses.total, np.abs(mean - self.f_star), floor, runs).limits
        return {"step": losses.steps, "loss": mean, "low": low, "high": high}

    def check(
        self, steps: Sequence[int] | Array, losses: Any, *, steps_per_count: int = 1
    ) -> CurveCheck:
        """Judge the `losses` of one run (steps,), or of runs with different seeds (runs, steps).

        `steps` count each worker's gradients. If they count rounds or epochs, give the gradients in
        one as `steps_per_count`. Further checks at the same steps reuse the reference runs.
        """
        experiment = self._with_step_size()
        count = require_integer("steps_per_count", steps_per_count, 1)
        require_at_most(count, MAX_STEPS, "steps for each count")
        steps = _checked_steps(count * _checked_steps(steps))
        log = np.atleast_2d(as_numbers("losses", losses))
        if log.ndim != 2 or log.shape[1] != len(steps) or not log.size:
            raise ConfigurationError(
                f"the losses have the shape {log.shape}: give {len(steps)} for each run, one a step"
            )

        judge = self._judge
        if not (judge and judge.count == count and np.array_equal(judge.steps, steps)):
            judge = self._judge = Judge(experiment, self._omitted, steps, count)
        with Status(experiment.spec.short_text) as judge.progress:
            return CurveCheck(experiment, steps, log, judge.finding(log))

    def cost(self, epsilon: float, steps: int = COST_STEPS) -> Cost:
        """Return what it takes until the mean model's expected loss is `epsilon` above f*.

        The step size is tuned, and a schedule keeps its shape. The search ends after `steps`.
        The result has `lr`, `steps` with their 95 % `interval`, and the `bytes` of all workers.
        Its `ratio_to(other)` returns the ratio of two costs' steps, and the ends of its interval.
        """
        epsilon = require_number("epsilon", epsilon, strict=True)
        steps = checked_count("steps", steps, COST_STEPS, MAX_STEPS)
        with Status(self._experiment.spec.short_text) as status:
            return cost_of(self._experiment, epsilon, steps, status)

    def _with_step_size(self) -> Experiment:
        if self._experiment.lr is None and not self._experiment.spec.has_optimizer:
            raise ConfigurationError("give the script's step size, as lr or in the variant")
        return self._experiment

    def _assuming(self, **defaults: Any) -> Prediction:
        """Return the prediction with other defaults of omitted options."""
        return Prediction(self._experiment.changed(defaults), self._omitted)

    def _lines(self, of_log: bool = True) -> list[tuple[str, str]]:
        """Return the labelled lines that describe the experiment, and with `of_log` its log."""
        experiment = self._experiment
        data = experiment.loss.data
        rows, width = data.features.shape
        model = tables.LINEAR_MODEL_NAMES[data.loss]
        has_lr = experiment.lr or experiment.spec.has_optimizer
        lr = f", step size {experiment.algorithm().optimizer.lr:g}" if has_lr else ""

        given: list[str] = []
        assumed: list[str] = []
        for name, has_effect in experiment.effects.items():
            value = experiment.option(name)
            text = f"{value:g}" if isinstance(value, float) else value
            text = f"{name} {text if isinstance(text, str | int) else 'of your own'}"
            if has_effect and value is not False and (of_log or name != "logged"):
                (assumed if name in self._omitted else given).append(text.removesuffix(" True"))

        lines = {
            "problem": f"{data.name}: {model} on {rows:,} x {width:,}, f* = {self.f_star:.6g}",
            "labels": data.label_description,
            "variant": f"{experiment.spec.short_text} on {experiment.workers} workers{lr}",
            "given": ", ".join(given),
            "assumed": ", ".join(assumed),
        }
        return [(label, text) for label, text in lines.items() if text]

    def __repr__(self) -> str:
        lines = [*self._lines(), ("predicted by", METHOD)]
        return "\n".join(f"{label:<13} {text}" for label, text in lines)


def as_numbers(name: str, values: Any) -> Array:
    """Return the argument `name` as an array of floats."""
    try:
        return np.array(values, dtype=float)
    except TypeError, ValueError:
        raise ConfigurationError(f"{name} must be an array of numbers") from None


def _checked_steps(given: Any) -> Array:
    steps = as_numbers("steps", given)
    is_list = steps.ndim == 1 and steps.size and np.isfinite(steps).all()
    if not is_list or steps[0] < 0 or (np.diff(steps) <= 0).any() or (steps % 1).any():
        raise ConfigurationError("steps must be ascending whole numbers, as in range(0, 101, 10)")
    require_at_most(int(steps[-1]), MAX_STEPS, "steps", "judge the first ones, as with --steps")
    return steps.astype(int)
