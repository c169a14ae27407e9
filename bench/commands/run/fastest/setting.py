"""The rows and columns of the table of speed-ups. The unit of time is that of a mean gradient."""

from dataclasses import dataclass

import numpy as np

from bench.harness.variants import STEP_SIZE_GRIDS, parse_spec
from bench.predictions.tables import SHARDINGS
from mpiddl import stragglers
from mpiddl.comm.simulated import Network
from mpiddl.problems import Problem, problem
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run

PROBLEM = "digits_mlp"
RANKS = 16  # dedicated servers included
STEP_SIZE = STEP_SIZE_GRIDS[PROBLEM][0]  # as in the default run's other table of this problem
SEEDS = 3  # two would give an interval that separates hardly any rows
TARGET_STEPS = 16  # the target is the loss of synchronous SGD after so many steps
QUICK_TARGET_STEPS = 8
MAX_STEPS = 128  # after which a run has not reached the target

BASELINE = "bsp"
METHODS = {
    BASELINE: "Synchronous SGD",
    "local-4": "Local SGD, 4 steps",
    "pipe-1": "Pipelined SGD",
    "asp": "Asynchronous servers",
    "sgp": "Gossip with one peer",
    "ef-sign-auto": "Signs",
    "ef-top-k-auto": "Top 10 %",
    "power-sgd": "Matrices of rank 2",
}
QUICK_METHODS = (BASELINE, "asp", "power-sgd")


@dataclass(frozen=True)
class Cluster:
    """A simulated cluster, on which nothing is slow by default."""

    name: str
    message_time: float = 0.001
    model_time: float = 0.01  # to send the bytes of one uncompressed model
    sigma: float = 0.0  # of the log-normal time of a gradient

    def network(self, model: Problem) -> Network:
        """Return the costs of a message and of a byte."""
        model_bytes = model.layout.size * np.dtype(model.dtype).itemsize
        return Network(alpha=self.message_time, beta=self.model_time / model_bytes)


NOTHING_SLOW = Cluster("nothing slow")
UNEVEN_WORKERS = Cluster("uneven workers", sigma=1.0)
LOW_BANDWIDTH = Cluster("low bandwidth", model_time=10.0)
COSTLY_MESSAGES = Cluster("costly messages", message_time=1.0)
CLUSTERS = (NOTHING_SLOW, UNEVEN_WORKERS, LOW_BANDWIDTH, COSTLY_MESSAGES)


@dataclass(frozen=True)
class Trial:
    """One variant with one seed, which sets the initial model, batches and gradient times."""

    name: str
    seed: int
    step_size: float = STEP_SIZE

    @property
    def is_synchronous(self) -> bool:
        """Whether every round waits for its own messages."""
        variant = parse_spec(self.name).parsed
        return not (variant.timing_dependent or variant.sync.staleness)

    def run_on(self, cluster: Cluster) -> Run:
        """Return the longest run that the trial may need."""
        variant = parse_spec(self.name).variant(self.step_size)
        workers = RANKS - variant.architecture.servers
        times = f"lognormal:1,sigma={cluster.sigma}" if cluster.sigma else "constant:1"
        return Run(
            variant,
            problem(PROBLEM, workers, self.seed, **SHARDINGS["sorted"]),
            rounds=rounds_in(variant.sync, MAX_STEPS),
            compute_seconds=stragglers.parse(times, self.seed),
            curve=False,
        )


def describe(target_steps: int) -> str:
    """Return what the table compares, and what its clusters are."""
    return (
        f"{PROBLEM} on {RANKS} simulated ranks: speed-up to the loss of synchronous SGD after "
        f"{target_steps} steps\n"
        f"Sending takes {NOTHING_SLOW.message_time:g} of a gradient's time per message "
        f"({COSTLY_MESSAGES.name}: {COSTLY_MESSAGES.message_time:g}), plus "
        f"{NOTHING_SLOW.model_time:g} per model "
        f"({LOW_BANDWIDTH.name}: {LOW_BANDWIDTH.model_time:g}). "
        f"Uneven workers have log-normal times, with sigma {UNEVEN_WORKERS.sigma:g}. "
        f"Encoding is free. All rows have step size {STEP_SIZE:g}."
    )
