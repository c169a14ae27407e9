"""The rows and columns of the table of speed-ups. The unit of time is that of a mean gradient."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np

from bench.harness.variants import VariantSpec, parse_spec
from bench.inputs.dataset import Dataset
from bench.predictions.tables import SHARDINGS, build_problem
from mpiddl import stragglers
from mpiddl.architecture import Architecture
from mpiddl.comm.fabric import HostNetwork, Network
from mpiddl.problems import Problem
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run

PROBLEM = "digits_mlp"
RANKS = 16  # dedicated servers included
BATCH = 1  # with much less noise in a gradient, one worker would need no cluster
SHARDING = "iid"
STEP_SIZE = 0.5  # for `PROBLEM`; below every row's best, so that none is close to diverging
SEEDS = 3  # for `PROBLEM`; two would give an interval that separates hardly any rows
TARGET_STEPS = 16  # the target is the loss of synchronous SGD after so many steps
QUICK_TARGET_STEPS = 8
PATIENCE = 8  # a run has missed the target after so many times the gradients of synchronous SGD


class Method(NamedTuple):
    """A row of the table."""

    title: str
    spec: VariantSpec
    ranks: int = RANKS
    default_step_size: float | None = None  # of a recipe that also tries those of --grid

    @property
    def keeps_step_size(self) -> bool:
        """Whether the variant sets the step size, and not the table."""
        return self.spec.has_optimizer and self.default_step_size is None

    @property
    def has_equal_rounds(self) -> bool:
        """Whether all rounds are known to cost the same, and to wait for their own messages.

        A user's variant may have a warm-up, or messages whose size depends on the data.
        """
        return self.spec.name in TITLES and not self.spec.parsed.sync.staleness


TITLES = {  # of the default rows, by the name of the variant
    "bsp": "Synchronous SGD",
    "local-4": "Local SGD, 4 steps",
    "pipe-1": "Pipelined SGD",
    "asp": "ASP",
    "sgp": "Gossip with one peer",
    "ef-sign-auto": "Signs",
    "ef-sign": "Signs, gathered",
    "ef-top-k-auto": "Top 10 %",
    "power-sgd": "PowerSGD",
}
METHODS = {name: Method(title, parse_spec(name)) for name, title in TITLES.items()}
QUICK_METHODS = ("bsp", "asp", "power-sgd")
BASELINE = METHODS["bsp"]
ONE_WORKER = Method("One worker", BASELINE.spec, ranks=1)


@dataclass(frozen=True)
class Cluster:
    """A simulated cluster, on which nothing is slow by default."""

    name: str
    message_time: float = 0.001
    model_time: float = 0.01  # to send the bytes of one uncompressed model
    sigma: float = 0.0  # of the log-normal time of a gradient

    def network(self, model: Problem, ranks_per_host: int = 1) -> Network:
        """Return the costs of a message and of a byte."""
        model_bytes = model.layout.size * np.dtype(model.dtype).itemsize
        return HostNetwork(
            alpha=self.message_time,
            beta=self.model_time / model_bytes,
            ranks_per_host=ranks_per_host,
        )


NOTHING_SLOW = Cluster("nothing slow")
UNEVEN_WORKERS = Cluster("uneven workers", sigma=1.0)
LOW_BANDWIDTH = Cluster("low bandwidth", model_time=10.0)
COSTLY_MESSAGES = Cluster("costly messages", message_time=1.0)
CLUSTERS = (NOTHING_SLOW, UNEVEN_WORKERS, LOW_BANDWIDTH, COSTLY_MESSAGES)


@dataclass(frozen=True)
class Setting:
    """What the table compares. `sharding` and `batch` are None if the problem lacks the option."""

    methods: tuple[Method, ...] = (*METHODS.values(), ONE_WORKER)
    source: str | Dataset = PROBLEM
    sharding: str | None = SHARDING
    batch: int | None = BATCH
    steps: int = TARGET_STEPS
    grid: tuple[float, ...] = (STEP_SIZE,)
    tunes_each_row: bool = False  # otherwise the rows share the best step size of the baseline
    notices: tuple[str, ...] = ()
    seeds: int = SEEDS
    ranks_per_host: int = 1
    fallback_seeds: int | None = None  # if no step size lowers the loss with all `seeds`

    def problem(self, workers: int, seed: int) -> Problem:
        """Return the problem, divided among `workers`."""
        options = dict(SHARDINGS[self.sharding]) if self.sharding else {}
        if self.batch:
            options["batch"] = self.batch
        return build_problem(self.source, workers, seed, **options)


def default_setting(quick: bool) -> Setting:
    """Return the setting of the main job."""
    if not quick:
        return Setting()
    methods = (METHODS[name] for name in QUICK_METHODS)
    return Setting(methods=(*methods, ONE_WORKER), steps=QUICK_TARGET_STEPS)


@dataclass(frozen=True)
class Trial:
    """One method with one seed, which sets the initial model, batches and gradient times.

    On the clusters in `architectures`, these replace the architecture of the method.
    """

    method: Method
    seed: int
    step_size: float = STEP_SIZE  # unless the method keeps its own
    setting: Setting = field(default_factory=Setting)
    architectures: Mapping[Cluster, Architecture] = field(default_factory=dict)

    @property
    def step_sizes(self) -> tuple[float, ...]:
        """The step sizes at which the method is trained; one worker searches on from this one."""
        if self.method.default_step_size is not None:
            return tuple(sorted({*self.setting.grid, self.method.default_step_size}))

        has_own = self.method == ONE_WORKER or self.method.keeps_step_size
        if self.setting.tunes_each_row and not has_own:
            return self.setting.grid
        return (self.step_size,)

    def run_on(self, cluster: Cluster) -> Run:
        """Return the longest run that the trial may need."""
        spec = self.method.spec
        variant = spec.variant(None if self.method.keeps_step_size else self.step_size)
        if cluster in self.architectures:
            variant = replace(variant, architecture=self.architectures[cluster])

        workers = self.method.ranks - variant.architecture.servers
        steps = PATIENCE * self.setting.steps * RANKS // self.method.ranks
        times = f"lognormal:1,sigma={cluster.sigma}" if cluster.sigma else "constant:1"
        return Run(
            variant,
            self.setting.problem(workers, self.seed),
            rounds=max(1, rounds_in(variant.sync, steps)),
            compute_seconds=stragglers.parse(times, self.seed),
            curve=False,
        )
