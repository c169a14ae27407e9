"""The step time of the same PyTorch MLP under DDP and `DistributedOptimizer`, and set-up time."""

from collections.abc import Iterator
from functools import partial

import numpy as np
import torch

from mpiddl.comm.mpi import MPICommunicator
from mpiddl.trainer import Trainer
from mpiddl_extras.measuring.peers.loops import Loop, TorchWorkload, ddp, mpiddl_strategy
from mpiddl_extras.measuring.peers.models import MODELS
from mpiddl_extras.measuring.peers.theirs import FASTEST, LR, initialized_module, tensors
from mpiddl_extras.measuring.speed.measure import Measurement, summarize, time_in_turn

RANKS = 2, 4  # numbers of ranks at which the limits apply
MIN_SPEEDUPS = {"allreduce": 1.0, "allreduce:auto": 1.3}  # over DDP
STEPS = 20
REPETITIONS = 31
LAYERS = 200
MAX_SETUP_GROWTH = 1.5  # ten times the layers may take this factor longer per layer


def step_time(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield, on rank 0, the speedups over DDP in alternating blocks of steps; collective."""
    problem = MODELS[0].problem(comm.size)
    inputs, targets = tensors()

    def loss(module: torch.nn.Module, step: int) -> object:
        rows = problem.batch(comm.rank, step).rows
        return torch.nn.functional.cross_entropy(module(inputs[rows]), targets[rows])

    build = partial(initialized_module, MODELS[0], problem)
    mlp = TorchWorkload(build, partial(torch.optim.SGD, lr=LR), loss)
    for architecture, limit in MIN_SPEEDUPS.items():
        with (
            Loop(mlp, ddp) as theirs,
            Loop(mlp, partial(ddp, **FASTEST)) as tuned,  # does not copy the mean out of its bucket
            Loop(mlp, mpiddl_strategy(f"bsp / {architecture}")) as ours,
        ):
            loops = {"DDP": theirs, "tuned": tuned, "ours": ours}
            contenders = {name: partial(loop.train, STEPS) for name, loop in loops.items()}
            timings = time_in_turn(comm, contenders, REPETITIONS)
        if timings is not None:
            label = f"PyTorch MLP, {architecture} vs DDP"
            ratios = timings["DDP"] / timings["ours"]
            applied = limit if comm.size in RANKS else None
            yield summarize(label, "x as fast", ratios, applied, at_least=True)
            yield summarize(f"{label}, tuned", "x as fast", timings["tuned"] / timings["ours"])


def setup_time(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield, on rank 0, how the set-up time per layer grows with the layers; collective."""

    def set_up(layers: int) -> None:
        params = {str(layer): np.zeros(8) for layer in range(layers)}
        Trainer(params, "bsp / allreduce / identity / layerwise", comm).close()

    contenders = {"few": partial(set_up, LAYERS), "many": partial(set_up, 10 * LAYERS)}
    if timings := time_in_turn(comm, contenders, 5):
        ratios = timings["many"] / timings["few"] / 10
        yield summarize("set-up, 10x the layers", "x per layer", ratios, MAX_SETUP_GROWTH)
