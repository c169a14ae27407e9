"""`mpiddl.predict`: from its arguments to an `Experiment`, and the questions that it answers."""

from collections.abc import Collection, Sequence
from functools import partial
from os import PathLike, fspath
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.experiment import picture
from bench.experiment.band import band_of
from bench.experiment.cost import Cost, cost_of
from bench.experiment.description import Experiment
from bench.experiment.judging import Finding, Judge
from bench.experiment.loss import Loss
from bench.experiment.runs import GROUPS, MAX_STEPS, RUNS_PER_GROUP, reference_runs
from bench.harness.variants import AUTO_TOPK, parse_spec
from bench.inputs.dataset import Dataset
from bench.options.arguments import (
    PENALTY_WEIGHTS,
    Data,
    DataFormat,
    Shards,
    checked_count,
    data_source,
    given_step_size,
    read_sharding,
    require_one_step_size,
)
from bench.options.values import FULL_BATCH, MAX_BATCH
from bench.output.status import Status
from bench.predictions import tables
from bench.predictions.adapters import linear_kind, linear_model
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems.logistic import Logistic
from mpiddl.problems.penalty import NonconvexPenalty
from mpiddl.system.validation import MAX_SIMULATED_RANKS, require_at_most, require_number
from mpiddl.variant import Variant

if TYPE_CHECKING:
    from matplotlib.figure import Figure

METHOD = f"{GROUPS * RUNS_PER_GROUP} runs of the NumPy reference"
COST_STEPS = 2048  # within which `cost` looks, by default
DEFAULTS = frozendict(
    batch=tables.BATCH,
    sharding="iid",
    sampling="replacement",
    weighting="loss",
    start=0.0,
    logged="mean",
    averaged=False,
)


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
        count = checked_count("steps_per_count", steps_per_count, 1, MAX_STEPS)
        steps = _checked_steps(count * _checked_steps(steps))
        log = np.atleast_2d(_numbers("losses", losses))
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
        lr = f", step size {experiment.lr:g}" if experiment.lr else ""

        given: list[str] = []
        assumed: list[str] = []
        for name, has_effect in _effects(experiment).items():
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


def predict(
    variant: str | Variant,
    problem: Data = "breast_cancer",
    *,
    workers: int,
    step_size: float | None = None,
    lr: float | None = None,
    batch: int | str | None = None,
    sampling: str | None = None,
    sharding: str | PathLike[str] | Shards | None = None,
    weighting: str | None = None,
    loss: str | None = None,
    features: str | None = None,
    targets: str | None = None,
    bias: str | None = None,
    penalty: str | None = None,
    ridge: float | None = None,
    start: float | Array | None = None,
    logged: str | None = None,
    averaged: bool | None = None,
    label: str | None = None,
    missing: str | None = None,
    ignore_column: Sequence[str] = (),
) -> Prediction:
    """Describe an experiment on a linear model, to get the loss curve that it should have.

    >>> prediction = mpiddl.predict("local:4", "breast_cancer", workers=4, batch=8, lr=0.1)
    >>> curve = prediction.curve([0, 4, 8, 16, 32])
    >>> curve["loss"].round(2)
    array([0.69, 0.35, 0.27, 0.21, 0.16])
    >>> prediction.check(curve["step"], [0.69, 0.55, 0.46, 0.36, 0.27]).verdict
    'FAILS'

    The curve and its band come from runs of the NumPy reference, with which `check` compares your
    losses in windows of steps. If they miss the band but fit another value of an option that you
    left out, the verdict is UNDECIDED. So give every option that you know.

    The result has `f_star`, the least loss, and prints all that was assumed. Its methods are:

    - `curve(steps, runs=1)`: the arrays step, loss, low and high. The band is that of each single
      step, for the mean of so many runs.
    - `check(steps, losses, steps_per_count=1)`: judges one run (steps,) or several (runs, steps).
      Its result has `verdict`, `reason`, `hint`, `notes`, `windows` and `plot()`.
    - `cost(epsilon, steps=2048)`: the best `lr`, and at it the `steps` to that gap, their 95 %
      `interval` and the `bytes`. Its `ratio_to(other)` is a ratio and the ends of its interval.

    Parameters
    ----------
    variant : str or Variant
        Such as "bsp", "local:4 / gossip:ring", or with a schedule "bsp / sgd:0.5@decay:100".
        It sees the model as one flat vector.
    problem : str, path or tuple
        The name of a linear problem, a data file, or the arrays (features, labels).
    workers : int
        Without servers.
    step_size, lr : float
        Two names for the step size of plain SGD. `cost` needs none.
    batch : int or "full"
        Rows in each worker's gradient; by default 4.
    sampling : str
        Rows are drawn with "replacement" (the default), or "distinct" in each batch. "epochs" goes
        through each shuffled shard and drops a short last batch, which "epochs_keep_last" keeps.
    sharding : str, path or list
        "iid" (the default), "sorted" by label and otherwise shuffled, "replicated",
        "dirichlet:ALPHA", or in the rows' order "contiguous" or "strided". Your own shards are the
        row numbers of each worker, from 0, as lists or in a JSON file.
    weighting : str
        A shard's size scales the worker's "loss" (the default), its weight in the "average" as in
        FedAvg, or "none" of them.
    loss : str
        "logistic" (the default), "least_squares" for half the mean square, or "softmax".
    features : str
        "standardised" (the default) or "raw".
    targets : str
        Of least squares: "standardised", "raw", or "signs" for two labels as -1 and 1. By default
        they are scaled as the features are.
    bias : str
        "penalised" like a weight, "free" of the penalty, or "none". The default is "penalised",
        and "none" for least squares with standardised targets.
    penalty, ridge : str, float
        "ridge" for ridge / 2 |x|^2, "nonconvex" for ridge sum x_j^2 / (1 + x_j^2), or "none".
        By default the problem's own, which for a file is "ridge" with the weight 0.01.
    start : float or array
        The initial model with its bias last, or the standard deviation of a normal one that all
        workers share; by default 0.
    logged : str
        The loss on all rows of the workers' "mean" model (the default), or of "rank0"'s. Or the
        workers' mean loss on their own "shards" or "batches", or that of "rank0_batch" alone.
    averaged : bool
        Whether each logged loss is the mean over the steps since the one before.
    label, missing, ignore_column
        For a file, as the bench's options of these names.

    Raises
    ------
    ConfigurationError
        If an argument is invalid or contradicts another, or the variant has no NumPy reference.
    """
    spec = parse_spec(str(variant))
    if AUTO_TOPK in spec.text:
        raise ConfigurationError(f"{AUTO_TOPK} depends on a network: give a density, as topk:0.1")
    lr = given_step_size(step_size, lr)
    require_one_step_size(spec, lr)
    workers = checked_count("workers", workers, 0, MAX_SIMULATED_RANKS)

    if batch is not None and batch != FULL_BATCH:
        batch = checked_count("batch", batch, 0, MAX_BATCH)  # type: ignore[arg-type]
    if isinstance(sharding, str | PathLike):
        sharding = read_sharding(fspath(sharding))
    elif sharding is not None:
        sharding = [*sharding] if isinstance(sharding, Collection) else str(sharding)
    if start is not None:
        start = _checked_start(start)

    source = data_source(problem, DataFormat(loss, label, missing, ignore_column, features))
    of_loss = {"features": features, "targets": targets, "bias": bias, "ridge": ridge}
    of_training = {
        "batch": batch,
        "sampling": sampling,
        "sharding": sharding,
        "weighting": weighting,
        "start": start,
        "logged": logged,
        "averaged": averaged,
    }
    given = {name: value for name, value in of_training.items() if value is not None}
    objective = _loss_of(source, targets, bias, penalty, ridge)
    experiment = Experiment(spec, objective, workers, lr, **DEFAULTS | given)

    if not (isinstance(sharding, str) and sharding == "replicated"):
        rows = len(objective.data.labels)
        require_at_most(workers, rows, "workers", "each needs a row of the data")
    effects = _effects(experiment)
    for name, value in {"sampling": sampling, "targets": targets}.items():
        if value is not None and not effects[name]:
            needs = "least squares on your own data" if name == "targets" else "minibatches"
            raise ConfigurationError(f"{name} is an option of {needs}: leave it out")
    experiment.algorithm()  # refuses a variant without a reference

    options = of_loss | of_training | {"penalty": penalty}
    omitted = {name for name, value in options.items() if value is None and effects[name]}
    return Prediction(experiment, omitted - ({"ridge"} if penalty == "none" else set()))


def _loss_of(
    source: str | Dataset,
    targets: str | None,
    bias: str | None,
    penalty: str | None,
    ridge: float | None,
) -> Loss:
    """Return the loss of a problem or a data set. Its defaults are those of the bench."""
    data, own_penalty, own_weight = (
        _built_in(source)
        if isinstance(source, str)
        else (source, "ridge", PENALTY_WEIGHTS["ridge"])
    )
    targets = targets or (data.scaling if data.loss == "least_squares" else "raw")
    is_centred = targets == "standardised" or isinstance(source, str)
    bias = bias or ("none" if data.loss == "least_squares" and is_centred else "penalised")

    if ridge is not None:
        ridge = require_number("ridge", ridge)
        if ridge and penalty == "none":
            raise ConfigurationError("the penalty none has no weight: leave out ridge")
    else:
        ridge = own_weight if penalty is None else PENALTY_WEIGHTS.get(penalty, 0.0)
    return Loss(data, data.scaling, targets, bias, penalty or own_penalty, ridge)


def _built_in(name: str) -> tuple[Dataset, str, float]:
    """Return the rows of a registered problem as it scales them, its penalty and the weight."""
    problem: Any = tables.build_problem(name, 1, 0)
    kind = "logistic" if type(problem) is Logistic else linear_kind(problem)
    if kind is None:
        raise ConfigurationError(
            f"{name} is no linear model on data, so its curve is not predicted: choose a data "
            "file, or a problem such as breast_cancer, diabetes or digits"
        )
    features = linear_model(problem, kind, 0.0).features
    if kind != "least_squares":
        features = features[:, :-1]  # the bias
    data = _BuiltIn(name, features, problem._rows64[:, -1], kind, scaling="raw")
    if isinstance(problem._penalty, NonconvexPenalty):
        return data, "nonconvex", problem._penalty.alpha
    return data, "ridge", problem._penalty.lam


class _BuiltIn(Dataset):
    """The rows of a registered problem, whose scaling is no option."""


def _effects(experiment: Experiment) -> dict[str, bool]:
    """Return the options in the order in which they are shown, and whether each has an effect."""
    data = experiment.loss.data
    is_own = not isinstance(data, _BuiltIn)
    sizes = [*map(len, experiment.shards(0).rows)]
    return {
        "features": is_own,
        "targets": is_own and data.loss == "least_squares",
        "bias": True,
        "penalty": experiment.loss.penalty != "ridge",
        "ridge": experiment.loss.penalty != "none",
        "batch": True,
        "sampling": experiment.batch != FULL_BATCH,
        "sharding": experiment.workers > 1,
        "weighting": max(sizes) - min(sizes) > 1,
        "start": True,
        "logged": True,
        "averaged": True,
    }


def _numbers(name: str, values: Any) -> Array:
    try:
        return np.array(values, dtype=float)
    except TypeError, ValueError:
        raise ConfigurationError(f"{name} must be an array of numbers") from None


def _checked_start(start: Any) -> float | Array:
    model = _numbers("start", start)
    if not model.ndim:
        return require_number("start", float(model))
    if not np.isfinite(model).all():
        raise ConfigurationError("start must hold finite numbers")
    return model


def _checked_steps(given: Any) -> Array:
    steps = _numbers("steps", given)
    is_list = steps.ndim == 1 and steps.size and np.isfinite(steps).all()
    if not is_list or steps[0] < 0 or (np.diff(steps) <= 0).any() or (steps % 1).any():
        raise ConfigurationError("steps must be ascending whole numbers, as in range(0, 101, 10)")
    require_at_most(int(steps[-1]), MAX_STEPS, "steps", "judge the first ones, as with --steps")
    return steps.astype(int)
