"""`mpiddl.predict`: from its arguments to an `Experiment`, with defaults for those left out."""

from collections.abc import Collection, Sequence
from os import PathLike, fspath
from typing import Any

import numpy as np

from bench.experiment.description import Experiment
from bench.experiment.loss import BuiltInData, Loss
from bench.experiment.prediction import Prediction, as_numbers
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
from bench.predictions import tables
from bench.predictions.adapters import linear_kind, linear_model
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems.logistic import Logistic
from mpiddl.problems.penalty import NonconvexPenalty
from mpiddl.system.validation import (
    MAX_SIMULATED_RANKS,
    require_at_most,
    require_integer,
    require_number,
)
from mpiddl.variant import Variant

DEFAULTS: frozendict[str, Any] = frozendict(
    batch=tables.BATCH,
    sharding="iid",
    sampling="replacement",
    weighting="loss",
    start=0.0,
    logged="mean",
    averaged=False,
)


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
    >>> prediction.check(curve["step"], [0.693, 0.352, 0.265, 0.208, 0.159]).verdict
    'HOLDS'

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
        batch = require_integer("batch", batch, 1)
        require_at_most(batch, MAX_BATCH, "rows in a batch", f"use fewer, or {FULL_BATCH!r}")
    if isinstance(sharding, str | PathLike):
        sharding = read_sharding(fspath(sharding))
    elif sharding is not None:
        sharding = [*sharding] if isinstance(sharding, Collection) else str(sharding)
    if start is not None:
        start = _checked_start(start)

    source = data_source(problem, DataFormat(loss, label, missing, ignore_column, features))
    of_loss = {"features": features, "targets": targets, "bias": bias, "ridge": ridge}
    of_training: dict[str, Any] = {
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
    effects = experiment.effects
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
    data = BuiltInData(name, features, problem._rows64[:, -1], kind, scaling="raw")
    if isinstance(problem._penalty, NonconvexPenalty):
        return data, "nonconvex", problem._penalty.alpha
    return data, "ridge", problem._penalty.lam


def _checked_start(start: Any) -> float | Array:
    model = as_numbers("start", start)
    if not model.ndim:
        return require_number("start", float(model))
    if not np.isfinite(model).all():
        raise ConfigurationError("start must hold finite numbers")
    return model
