"""Measure the tables of docs/train/uneven.md; it takes two minutes.

mpirun -np 4 python docs/scripts/uneven_workers.py [VARIANT ...]
"""

import sys
import time
from typing import NamedTuple

import numpy as np
from mpi4py import MPI
from scipy.special import log_softmax, softmax

import mpiddl
from mpiddl.arrays import Array
from mpiddl.problems.datasets import load

VARIANTS = [
    "asp / ps",
    "asp / pairwise:ring",
    "asp / gossip:ring",
    "ssp:2 / ps",
    "ssp:2 / gossip:ring",
    "bsp / ps:backup=1",
]
SECONDS = 2.0  # of each run
STEP_SECONDS = 0.01  # of sleep, in place of a larger model's computation
STEP_SIZE = 0.1
BATCH = 16
PIXELS, LABELS = load("digits")
FEATURES = PIXELS / PIXELS.max()
TARGETS = np.eye(10)[LABELS]
START = np.zeros((FEATURES.shape[1], 10))
WORLD = MPI.COMM_WORLD


class Scenario(NamedTuple):
    """How rank 0 differs from the others; times are shares of the run."""

    slowdown: float = 1
    pause: tuple[float, float] = (0, 0)
    end: float = 1
    is_sorted: bool = False


SCENARIOS = {
    "Even": Scenario(),
    "Slow": Scenario(slowdown=4),
    "Pause": Scenario(pause=(0.2, 0.7)),
    "Late": Scenario(pause=(0, 0.5)),
    "Finished": Scenario(end=0.1),
    "Empty": Scenario(end=0),
    "Sorted, even": Scenario(is_sorted=True),
    "Sorted, slow": Scenario(slowdown=4, is_sorted=True),
}


def loss(x: Array) -> float:
    """Return the cross-entropy on all samples."""
    return float(-(TARGETS * log_softmax(FEATURES @ x, axis=1)).sum(axis=1).mean())


def gradient(x: Array, rows: Array) -> Array:
    """Return the mean gradient of the samples `rows`."""
    errors = softmax(FEATURES[rows] @ x, axis=1) - TARGETS[rows]
    return FEATURES[rows].T @ errors / len(rows)


def synchronous_gradients(target: float) -> int:
    """Return the gradients that synchronous SGD takes on all workers to reach the loss `target`."""
    rng = np.random.default_rng(0)
    x = START.copy()
    gradients = 0
    while loss(x) > target:
        x -= STEP_SIZE * gradient(x, rng.integers(len(LABELS), size=BATCH * WORLD.size))
        gradients += WORLD.size
    return gradients


def measure(variant: str, scenario: Scenario) -> tuple[str, str]:
    """Train, and return on rank 0 the number of gradients, and the share that was of use."""
    shuffled = np.random.default_rng(0).permutation(len(LABELS))
    order = np.argsort(LABELS) if scenario.is_sorted else shuffled
    shard = np.array_split(order, WORLD.size)[WORLD.rank]
    rng = np.random.default_rng(WORLD.rank)
    own = Scenario() if WORLD.rank else scenario

    with mpiddl.Trainer(START, f"{variant} / sgd:{STEP_SIZE}") as trainer:
        began = time.monotonic()
        while (elapsed := (time.monotonic() - began) / SECONDS) < own.end:
            time.sleep(STEP_SECONDS * own.slowdown)
            if not own.pause[0] <= elapsed < own.pause[1]:
                trainer.step(gradient(trainer.params, rng.choice(shard, BATCH)))

    final_loss = loss(mpiddl.allreduce(trainer.params))
    taken = mpiddl.allreduce(trainer.steps, op="sum")
    share = "" if WORLD.rank else f"{synchronous_gradients(final_loss) / taken:.2f}"
    return f"{taken:.0f}", share


def main() -> None:
    """Print the table of gradients, and that of their useful shares."""
    header = [["Variant", *SCENARIOS], ["---"] * (1 + len(SCENARIOS))]
    gradients = [*header]
    shares = [*header]
    for variant in sys.argv[1:] or VARIANTS:
        cells = [measure(variant, scenario) for scenario in SCENARIOS.values()]
        gradients.append([f"`{variant}`", *(taken for taken, _ in cells)])
        shares.append([f"`{variant}`", *(share for _, share in cells)])

    if WORLD.rank == 0:
        for table in gradients, shares:
            for row in table:
                print(f"| {' | '.join(row)} |")
            print()


if __name__ == "__main__":
    main()
