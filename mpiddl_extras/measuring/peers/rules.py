"""The CPU time and memory of `RuleOptimizer`, against DDP with SGD on the same MLP and batches."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial

import numpy as np
import torch
from torch import nn

from mpiddl.comm.mpi import MPICommunicator
from mpiddl.system.malloc import without_gaps
from mpiddl_extras.measuring.peers.loops import Loop, Strategy, TorchWorkload, ddp
from mpiddl_extras.measuring.peers.memory import MAX_GROWTH, peak_memory
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
from mpiddl_extras.pytorch import RuleOptimizer

FEATURES = 512
WIDTH = 1024  # which gives 2.1M parameters
BATCH = 128
LR = 1e-3
STEPS = 8  # in a timed block: one round of scaffold
REPETITIONS = 9
MAX_CPU_OVER_DDP = {"sgd": 1.25, "scaffold": 1.0}
MAX_MODELS = {"sgd": 8, "scaffold": 9}


def _module() -> nn.Module:
    torch.manual_seed(0)
    hidden = nn.Linear(FEATURES, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU()
    return nn.Sequential(*hidden, nn.Linear(WIDTH, FEATURES))


def _with_rule(name: str) -> Strategy:
    return lambda module, _: (module, RuleOptimizer(module, name, LR))


def rule_costs(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the peak memory, its growth, and the CPU time of a step; collective."""
    torch.manual_seed(comm.rank)
    inputs = torch.randn(STEPS, BATCH, FEATURES)
    targets = inputs.argmax(dim=2)

    def loss(module: nn.Module, step: int) -> torch.Tensor:
        return nn.functional.cross_entropy(module(inputs[step % STEPS]), targets[step % STEPS])

    workload = TorchWorkload(_module, partial(torch.optim.SGD, lr=LR), loss)
    loops: dict[str, Callable[[], Loop]] = {"DDP": partial(Loop, workload, ddp)}
    for name in MAX_MODELS:
        loops[name] = partial(Loop, workload, _with_rule(name))

    with without_gaps():
        for name, make_loop in loops.items():
            yield from _memory(comm, name, make_loop)
    yield from _cpu_times(comm, loops)


def _memory(
    comm: MPICommunicator, name: str, make_loop: Callable[[], Loop]
) -> Iterator[Measurement]:
    def train(steps: int) -> None:
        with make_loop() as loop:
            loop.train(steps)

    model_bytes = sum(parameter.nbytes for parameter in _module().parameters())
    train(STEPS)  # imports and caches are not counted
    peak = peak_memory(comm, partial(train, 2 * STEPS))
    yield summarize(f"rules, {name}: memory", "models", [peak / model_bytes], MAX_MODELS.get(name))

    if name in MAX_MODELS:
        growth = peak_memory(comm, partial(train, 10 * STEPS)) / peak
        yield summarize(f"rules, {name}: memory, 5x the steps", "x", [growth], MAX_GROWTH)


def _cpu_times(
    comm: MPICommunicator, loops: dict[str, Callable[[], Loop]]
) -> Iterator[Measurement]:
    """Time blocks of steps in turn. All threads count, as does the polling for other ranks."""
    seconds: dict[str, list[float]] = {name: [] for name in loops}
    with ExitStack() as stack:
        running = {name: stack.enter_context(make_loop()) for name, make_loop in loops.items()}
        for loop in running.values():
            loop.train(STEPS)
        for _ in range(REPETITIONS):
            for name, loop in running.items():
                began = time.process_time()
                loop.train(STEPS)
                by_rank = comm.allgather(time.process_time() - began)
                seconds[name].append(sum(by_rank) / comm.size / STEPS)

    yield summarize("rules, DDP: CPU time", "ms", [1e3 * step for step in seconds["DDP"]])
    for name, limit in MAX_CPU_OVER_DDP.items():
        ratios = np.divide(seconds[name], seconds["DDP"]).tolist()
        yield summarize(f"rules, {name}: CPU time", "x DDP", ratios, limit)
