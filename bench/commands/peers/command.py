"""The `peers` command: run the comparison, report the results and check their limits."""

from __future__ import annotations

import platform
from collections.abc import Iterator
from typing import Any

import numpy as np

from bench.commands.peers.language_model import language_model
from bench.commands.peers.memory import memory
from bench.commands.peers.models import MODELS, Model
from bench.commands.peers.ours import MESSAGES, adapted, seconds, value
from bench.commands.peers.own_loop import setup_time, step_time
from bench.commands.peers.theirs import Theirs, gloo
from bench.commands.peers.time_to_target import time_to_target
from bench.commands.speed.command import conclude
from bench.commands.speed.measure import Measure, judged, of_repetitions
from bench.harness.header import opening
from bench.harness.root import refuse_together
from bench.options import Options
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.errors import ConfigurationError
from mpiddl.registry import unknown

RANKS = 2, 4  # numbers of ranks at which the limit applies
LIMIT = {"MLP": 1.8}  # minimum speedup over DistributedDataParallel with default options
APART = 1e-3  # relative loss difference allowed for rounding after `STEPS` steps
STEPS, PAIRS = 10, 9
FASTER = "x as fast"


def peers(options: Options) -> None:
    """Compare on all ranks; rank 0 prints.

    Raises
    ------
    ConfigurationError
        If there is only one rank.
    SystemExit
        With code 1, if a limit is exceeded.
    """
    with MPICommunicator() as comm:
        if comm.size == 1:
            raise ConfigurationError(
                "peers needs at least two ranks: mpirun -np 2 python -m mpiddl.bench peers"
            )
        parts = _parts(comm, options.only)
        refuse_together(comm, options.out, file=True)
        console, machine = opening(comm)  # prints the header; console is None except on rank 0
        with gloo(comm):
            measures = [row for name in parts for row in PARTS[name](comm)]
    if console is not None:
        conclude(console, machine, comm.size, measures, 1, options.out)


def _numpy_models(comm: MPICommunicator) -> Iterator[Measure]:
    for pairs in [Pairs(comm, model) for model in MODELS]:
        yield from pairs.measures()


PARTS = {
    "numpy": _numpy_models,
    "step": step_time,
    "setup": setup_time,
    "memory": memory,
    "gpt2": language_model,
    "target": time_to_target,
}


def _parts(comm: MPICommunicator, chosen: tuple[str, ...]) -> tuple[str, ...]:
    """Return the `chosen` parts, by default those that suit the hosts and download nothing."""
    for name in chosen:
        if name not in PARTS:
            raise ConfigurationError(unknown("part", name, PARTS))
    one_host = len(set(comm.allgather(platform.node()))) == 1
    return chosen or (("numpy", "step", "setup", "memory") if one_host else ("target",))


class Pairs:
    """Paired timings of one model in mpiddl and PyTorch."""

    def __init__(self, comm: MPICommunicator, model: Model) -> None:
        self.comm, self.name = comm, model.name
        self.problem = model.problem(comm.size)
        self.adapted = adapted(model, self.problem)
        self.usual = Theirs(model, self.problem, comm.rank)
        self.fastest = Theirs(model, self.problem, comm.rank, fastest=True)
        ours = value(comm, self.problem, STEPS)
        self.usual.steps(STEPS)
        self.apart = abs(self.usual.value() / ours - 1)

    def measures(self) -> Iterator[Measure]:
        """Yield the results, which are valid on rank 0 only; collective."""
        taken: Any = np.empty((PAIRS, 5))
        for row in taken:
            row[0] = seconds(self.comm, self.problem, STEPS)
            row[1] = self.usual.seconds(STEPS)
            row[2] = self.fastest.seconds(STEPS)
            row[3] = seconds(self.comm, self.adapted, STEPS)
            row[4] = seconds(self.comm, self.problem, STEPS, MESSAGES)
        ours, usual, fastest, module, sent = taken.T
        held = any(judged(self.comm, ranks) for ranks in RANKS)
        limit = LIMIT.get(self.name) if held else None
        name = self.name
        yield of_repetitions(f"{name}: loss difference", "relative", [self.apart], APART)
        yield of_repetitions(f"{name} vs DDP", FASTER, usual / ours, limit, at_least=True)
        yield of_repetitions(f"{name} allreduce vs DDP", FASTER, usual / sent, at_least=True)
        yield of_repetitions(f"{name} vs tuned DDP", FASTER, fastest / ours, at_least=True)
        yield of_repetitions(f"{name} TorchProblem vs DDP", FASTER, usual / module, at_least=True)
        yield of_repetitions(f"{name}, mpiddl step", "ms", ours * 1e3)
        yield of_repetitions(f"{name}, DDP step", "ms", usual * 1e3)
