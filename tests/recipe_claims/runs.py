"""Simulate one run of a claim, and keep its result in runs.csv."""

import csv
import warnings
import zlib
from dataclasses import dataclass, field
from math import inf, isfinite, nan
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

import mpiddl
from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.neighbours import GraphArchitecture
from mpiddl.compression.after import without_delay
from mpiddl.job import Progress
from mpiddl.problems.network import NeuralNetwork
from mpiddl.variant import Variant

RESULTS = Path(__file__).with_suffix(".csv")
FLOAT32_BYTES = 4


@dataclass(frozen=True)
class Setup:
    """A problem and a cluster. The unit of time is that of one gradient."""

    name: str
    problem: str
    workers: int
    steps: int
    options: dict[str, Any] = field(default_factory=dict)  # of the problem
    batch: int | None = None  # None is a worker's whole shard
    sharding: str = "iid"
    stragglers: str = ""  # a model of the gradients' times
    latency: float = 0.0
    transfer: float = 0.0  # the time to send one dense vector
    cosine_decay: bool = True  # at a constant step size, the last loss is mostly noise

    def network(self, seed: int) -> NeuralNetwork:
        """Return the problem, with the shards and initial weights of `seed`."""
        problem = mpiddl.problem(
            self.problem,
            workers=self.workers,
            seed=seed,
            dtype=np.float32,
            sharding=self.sharding,
            batch=self.batch,
            **self.options,
        )
        assert isinstance(problem, NeuralNetwork)
        return problem


class Result(NamedTuple):
    """What one run gave. The defaults are those of a run that diverged."""

    loss: float = inf  # of the workers' mean model, on the training data
    accuracy: float = nan  # on the test data, in percent
    message_saving: float = nan  # in the second half, against dense messages at every step
    bytes_per_step: float = nan  # of all workers, over the whole run
    time: float = nan  # until the last worker ends


def all_gathers(variant: Variant) -> bool:
    """Return whether every worker receives every message, however many workers there are."""
    architecture = variant.architecture
    if not isinstance(architecture, AllReduce) or architecture.reduce in ("scatter", "auto"):
        return False
    return not without_delay(variant.channel.compressor).allreducible


def messages_per_round(variant: Variant, workers: int) -> int:
    """Return how many whole vectors all workers send in a round; a graph is taken for a ring."""
    if isinstance(variant.architecture, GraphArchitecture):
        return 2 * workers
    if all_gathers(variant):
        return workers * (workers - 1)
    return 2 * (workers - 1)  # each shard goes to its owner and back


def train(variant: Variant, setup: Setup, seed: int) -> Result:
    """Run `variant` in the simulator."""
    problem = setup.network(seed)
    dense_bytes = FLOAT32_BYTES * problem.layout.size
    steps_before = variant.sync.start
    rounds = next(count for count in range(setup.steps + 1) if steps_before(count) >= setup.steps)
    compute_time = mpiddl.stragglers.parse(setup.stragglers, seed) if setup.stragglers else 0.0
    run = mpiddl.Run(variant, problem, rounds, compute_seconds=compute_time, curve=False)
    link = mpiddl.Network(setup.latency, setup.transfer / dense_bytes)
    bytes_until = [0] * (rounds + 1)

    def count_bytes(progress: Progress) -> None:
        bytes_until[progress.clock] += progress.bytes

    # Ablations and too large step sizes are meant to go wrong, and warn of it.
    with warnings.catch_warnings(action="ignore"):
        try:
            workers = mpiddl.simulate(run, link, callback=count_bytes)[: setup.workers]
        except mpiddl.Diverged:
            return Result()
        model = np.mean([worker.x for worker in workers], axis=0)
        loss = float(problem.loss(model))
    if not isfinite(loss):
        return Result()

    # The second half leaves out warm-ups.
    half = rounds // 2
    late_steps = steps_before(rounds) - steps_before(half)
    late_bytes = bytes_until[rounds] - bytes_until[half]
    late_dense_bytes = late_steps * messages_per_round(variant, setup.workers) * dense_bytes
    return Result(
        loss=loss,
        accuracy=100 * problem.test_accuracy(model),
        message_saving=late_dense_bytes / late_bytes if late_bytes else inf,
        bytes_per_step=bytes_until[rounds] / steps_before(rounds),
        time=max(worker.train_seconds for worker in workers),
    )


class Key(NamedTuple):
    """What identifies a stored run. It changes with a recipe's parts and with a setup's fields."""

    setup: str
    variant: str
    seed: str

    @classmethod
    def of(cls, variant: Variant, setup: Setup, seed: int) -> Key:
        """Return the key of a run."""
        checksum = zlib.crc32(repr(setup).encode())
        return cls(f"{setup.name}-{checksum:08x}", str(variant), str(seed))


class Store:
    """The results in a CSV file, which is saved after every run."""

    def __init__(self, path: Path = RESULTS) -> None:
        self.path = path
        self.results: dict[Key, Result] = {}
        self.used: set[Key] = set()

        lines = path.read_text().splitlines() if path.exists() else []
        for setup, variant, seed, *numbers in csv.reader(lines[1:]):
            self.results[Key(setup, variant, seed)] = Result(*map(float, numbers))

    def read(self, variant: Variant, setup: Setup, seed: int) -> Result:
        """Return a stored result."""
        key = Key.of(variant, setup, seed)
        if key not in self.results:
            remedy = "run python -m tests.recipe_claims"
            raise LookupError(f"{variant} has not run on {setup.name}: {remedy}")
        self.used.add(key)
        return self.results[key]

    def read_or_train(self, variant: Variant, setup: Setup, seed: int, again: bool) -> Result:
        """Train if there is no result, or with `again` if it is from an earlier process."""
        key = Key.of(variant, setup, seed)
        if key not in (self.used if again else self.results):
            self.results[key] = train(variant, setup, seed)
            self.save()
        return self.read(variant, setup, seed)

    def drop_unused(self) -> None:
        """Remove the results that were not read."""
        self.results = {key: self.results[key] for key in self.used}
        self.save()

    def save(self) -> None:
        """Replace the file, so that an interruption loses at most one run."""
        unfinished = self.path.with_suffix(".tmp")
        with unfinished.open("w") as file:
            writer = csv.writer(file, lineterminator="\n")
            writer.writerow([*Key._fields, *Result._fields])
            for key, result in sorted(self.results.items()):
                writer.writerow([*key, *(f"{number:.7g}" for number in result)])
        unfinished.replace(self.path)
