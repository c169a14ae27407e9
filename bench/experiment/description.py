"""An experiment on a linear model: all that its loss curve depends on, except for the seeds."""

from collections.abc import Mapping
from dataclasses import dataclass, fields, replace
from typing import Any

import numpy as np

from bench.experiment.loss import BuiltInData, Loss
from bench.harness.variants import VariantSpec
from bench.options.arguments import Shards
from bench.options.values import FULL_BATCH
from bench.predictions.tables import TRIAL_STEP_SIZE
from bench.predictions.translate import algorithm_of, missing_reference
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.problems import sharding
from mpiddl.problems.datasets import SCALINGS
from mpiddl.problems.least_squares import LeastSquares
from mpiddl.problems.penalty import PENALTIES
from mpiddl.problems.sharding import Shards as Split
from mpiddl.registry import unknown_message
from mpiddl.stragglers import parse as parse_stragglers
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run
from theory.curves.algorithm import Algorithm

CHOICES = frozendict(
    features=SCALINGS,
    targets=(*SCALINGS, "signs"),
    bias=("penalised", "free", "none"),
    penalty=PENALTIES,
    sampling=("replacement", "distinct", "epochs", "epochs_keep_last"),
    weighting=("loss", "average", "none"),
    logged=("mean", "rank0", "shards", "batches", "rank0_batch"),
)
SHARDINGS = ("iid", "sorted", "replicated", "contiguous", "strided")
STRAGGLERS = "lognormal:1e-3,sigma=1"  # the time of a gradient, which orders asynchronous updates
LOSS_OPTIONS = frozenset(field.name for field in fields(Loss)) - {"data"}


@dataclass(frozen=True, eq=False)
class Experiment:
    """The options of `predict`, with their defaults filled in.

    `lr` replaces the step size of the variant. Without `communicates`, each worker trains alone.
    """

    spec: VariantSpec
    loss: Loss
    workers: int
    lr: float | None
    batch: int | str
    sharding: str | Shards
    sampling: str
    weighting: str
    start: float | Array
    logged: str
    averaged: bool
    communicates: bool = True

    def __post_init__(self) -> None:
        for name, choices in CHOICES.items():
            if (value := self.option(name)) not in choices:
                raise ConfigurationError(unknown_message(name, str(value), choices))
        shape: tuple[int, ...] = np.shape(self.start)
        if shape and [*shape] != [size := self.loss.model.d]:
            raise ConfigurationError(
                f"start has the shape {shape}, but the model has {size} parameters: "
                "give a vector, with any bias last"
            )

    def option(self, name: str) -> Any:
        """Return the value of an option of `predict`."""
        return getattr(self.loss if name in LOSS_OPTIONS else self, name)

    def changed(self, changes: Mapping[str, Any]) -> Experiment:
        """Return the experiment with other values of some options."""
        of_loss = {name: changes[name] for name in changes.keys() & LOSS_OPTIONS}
        others = {name: changes[name] for name in changes.keys() - LOSS_OPTIONS}
        return replace(self, loss=replace(self.loss, **of_loss) if of_loss else self.loss, **others)

    @property
    def effects(self) -> dict[str, bool]:
        """The options in the order in which they are shown, and whether each has an effect."""
        data = self.loss.data
        is_own = not isinstance(data, BuiltInData)
        sizes = [*map(len, self.shards(0).rows)]
        return {
            "features": is_own,
            "targets": is_own and data.loss == "least_squares",
            "bias": True,
            "penalty": self.loss.penalty != "ridge",
            "ridge": self.loss.penalty != "none",
            "batch": True,
            "sampling": self.batch != FULL_BATCH,
            "sharding": self.workers > 1,
            "weighting": max(sizes) - min(sizes) > 1,
            "start": True,
            "logged": True,
            "averaged": True,
        }

    @property
    def logs_batches(self) -> bool:
        """Whether the logged loss is that of the minibatches."""
        return self.logged in ("batches", "rank0_batch")

    @property
    def logs_one_model(self) -> bool:
        """Whether the logged loss is that of one model on all rows, which is at least f*."""
        return self.logged in ("mean", "rank0")

    def shards(self, seed: int) -> Split:
        """Return one split of the rows."""
        labels = self.loss.data.labels
        rows = np.arange(len(labels))
        n = self.workers
        match self.sharding:
            case "iid":
                return sharding.disjoint(len(rows), n, seed)
            case "sorted":
                return sharding.disjoint(len(rows), n, seed, labels)
            case "replicated":
                return sharding.replicated(len(rows), n)
            case "contiguous":
                return sharding.given(len(rows), n, [p.tolist() for p in np.array_split(rows, n)])
            case "strided":
                return sharding.given(len(rows), n, [rows[i::n].tolist() for i in range(n)])
            case str(text) if text.startswith(sharding.DIRICHLET):
                return sharding.dirichlet(labels, n, seed, text)
            case str(text):
                known = [*SHARDINGS, f"{sharding.DIRICHLET}:0.5"]
                raise ConfigurationError(unknown_message("sharding", text, known))
        return sharding.given(len(rows), n, self.sharding)

    def initial_model(self, seed: int) -> Array:
        """Return the given start, or a random one with the given standard deviation."""
        if np.ndim(self.start):
            return self.start
        return self.start * np.random.default_rng(seed).standard_normal(self.loss.model.d)

    def run(self, steps: int, seed: int = 0) -> Run:
        """Return the library's run on a blank problem of this size, for its messages and timing."""
        variant = self.spec.variant(None if self.spec.has_optimizer else TRIAL_STEP_SIZE)
        if variant.has_manual_rounds:
            raise ConfigurationError(
                f"{variant.sync} cannot be predicted, since the script decides who takes how many "
                "steps: if all workers take equally many, give that period, as in local:4"
            )

        rows = np.zeros((1, self.loss.model.d + 1))
        blank = LeastSquares("blank", self.workers, seed, rows, batch=1)
        rounds = rounds_in(variant.sync, steps) + 1
        times = parse_stragglers(STRAGGLERS, seed)
        return Run(variant, blank, rounds, compute_seconds=times)

    def algorithm(self, steps: int = 1) -> Algorithm:
        """Return the variant as the NumPy reference takes it, for more than `steps` steps."""
        run = self.run(steps)
        if reason := missing_reference(run):
            raise ConfigurationError(f"{self.spec.short_text} cannot be predicted: {reason}")
        algorithm = algorithm_of(run)
        if self.lr is not None:
            algorithm = algorithm.with_step_size(self.lr, algorithm.optimizer.schedule)

        is_plain = algorithm.is_averaging and algorithm.uplink.lossless and not algorithm.staleness
        has_one_optimizer = algorithm.inner is None or algorithm.outer.passthrough
        if self.weighting == "average" and not (is_plain and has_one_optimizer):
            raise ConfigurationError(
                "the weighting 'average' is predicted only for uncompressed synchronous or local "
                "steps, with one optimizer: use 'loss' or 'none'"
            )
        return algorithm
