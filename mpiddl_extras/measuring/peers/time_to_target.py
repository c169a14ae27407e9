"""Time to a target loss between hosts: mpiddl's variants against DDP and its built-in hooks.

All methods get the same initial model and batches. The loss of rank 0's model is evaluated every
`PERIOD` steps, untimed. The best variant has the least median time over the seeds, and the best
hook is the one over which it has the least speedup.
"""

from collections.abc import Callable, Iterator
from functools import partial

import numpy as np
import torch
from torch.nn.functional import cross_entropy, interpolate

from bench.perfmodel.machine import barrier
from mpiddl.arrays import Array
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.problems.datasets import load
from mpiddl_extras.measuring.peers.loops import (
    Loop,
    Strategy,
    TorchWorkload,
    ddp,
    ddp_hook,
    mpiddl_strategy,
)
from mpiddl_extras.measuring.peers.models import BATCH, IMAGE_SIDE, MODELS
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

PERIOD = 8
MAX_STEPS = 400
SEEDS = 3
RATE = 0.02
TARGET = 0.1
MIN_DIGITS_SPEEDUPS = 2.6, 0.95  # of the best variant: over DDP, and over the best hook
LOCAL = f"local:{PERIOD} / allreduce:auto"
VARIANTS = (
    "bsp / allreduce:auto / ef+powersgd:2",
    "bsp / allreduce:auto / ef+sign",
    LOCAL,
    f"{LOCAL} / int8",
    f"{LOCAL} / int8 / partitioned:512KB,4MB",  # encodes while it sends
    f"{LOCAL} / ef+powersgd:8",
    f"{LOCAL} / ef+sign",
)
HOOKS: dict[str, Strategy] = {
    "DDP, fp16": partial(ddp_hook, "fp16_compress"),  # bf16 sends as much
    "DDP, PowerSGD": partial(ddp_hook, "powerSGD", rank=2),
    "DDP, post-local": partial(ddp_hook, "post_localSGD", period=PERIOD),
}
# batched_powerSGD_hook is left out: it fails an assertion of its own in PyTorch 2.13.


def _digits(
    random: np.random.Generator,
) -> tuple[TorchWorkload, Callable[[torch.nn.Module], torch.Tensor]]:
    """Return the MLP on the digits, enlarged to 28 x 28 pixels, and its loss on all of them."""
    features, labels = map(torch.from_numpy, load("digits")[:2])
    images = interpolate(features.float().view(-1, 1, 8, 8), IMAGE_SIDE, mode="bilinear").flatten(1)
    images = (images - images.mean(0)) / images.std()
    labels = labels.long()
    rows = random.integers(len(images), size=(MAX_STEPS, BATCH))
    workload = TorchWorkload(
        MODELS[0].make_torch,
        partial(torch.optim.SGD, lr=RATE, momentum=0.9),
        lambda module, step: cross_entropy(module(images[rows[step]]), labels[rows[step]]),
    )
    return workload, lambda module: cross_entropy(module(images), labels)


def loss_curve(comm: MPICommunicator, method: Strategy, seed: int) -> Array:
    """Return rows of steps, the slowest rank's seconds and the loss, to the target or the limit."""
    workload, evaluate = _digits(np.random.default_rng([seed, comm.rank]))
    torch.manual_seed(seed)
    seconds = 0.0
    loss = np.inf
    curve = []
    with Loop(workload, method) as loop:
        while loop.step < MAX_STEPS and loss > TARGET:
            barrier(comm)
            seconds += float(max(comm.allgather(loop.train(PERIOD))))
            with torch.no_grad():
                loss = comm.allgather(float(evaluate(loop.module)))[0]
            curve.append((loop.step, seconds, loss))
    return np.array(curve)


def time_to_target(comm: MPICommunicator) -> Iterator[Measurement]:
    """Compare on the digits; collective."""
    methods = {"DDP": ddp, **HOOKS, **{variant: mpiddl_strategy(variant) for variant in VARIANTS}}
    last_rows: dict[str, list[Array]] = {name: [] for name in methods}
    for seed in range(SEEDS):
        for name, method in methods.items():
            last_rows[name].append(loss_curve(comm, method, seed)[-1])

    timings: dict[str, Array] = {}
    for name, rows in last_rows.items():
        columns: Array = np.transpose(rows)
        steps, seconds, losses = columns
        timings[name] = np.where(losses <= TARGET, seconds, np.inf)
        if missed := int(np.isinf(timings[name]).sum()):
            yield summarize(name, f"seeds missed at rate {RATE}", [missed])
        else:
            yield summarize(name, f"s to loss {TARGET}", seconds)
            yield summarize(f"{name}: steps", f"at rate {RATE}", steps)

    ours = min((timings[name] for name in VARIANTS), key=np.median)
    best_hook = min((timings[name] for name in HOOKS), key=lambda hook: np.median(hook / ours))
    baselines = {"DDP": timings["DDP"], "best hook": best_hook}
    for (name, theirs), limit in zip(baselines.items(), MIN_DIGITS_SPEEDUPS, strict=True):
        yield summarize(f"best variant vs {name}", "x as fast", theirs / ours, limit, at_least=True)
