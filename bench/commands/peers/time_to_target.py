"""Time to a target loss between hosts: mpiddl's variants against DDP and its built-in hooks.

All methods get the same initial model and batches. The loss of rank 0's model is evaluated every
`PERIOD` steps, untimed; an overlapped exchange goes on meanwhile, so part of its cost is not timed.
Where a task has several learning rates, every method takes the one that needs the fewest steps on a
seed that is not timed. The best variant has the least median time over the seeds, and the best hook
is the one over which it has the least speedup.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.nn.functional import cross_entropy, interpolate

from bench.commands.peers.loops import Loop, Strategy, TorchWorkload, ddp, ddp_hook, mpiddl_strategy
from bench.commands.peers.memory import keep_freed_memory
from bench.commands.peers.models import BATCH, IMAGE_SIDE, MODELS
from bench.commands.peers.transformer import gpt2, measure_link
from bench.commands.speed.measure import Measurement, summarize
from bench.perfmodel.machine import barrier
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.problems.datasets import load, load_text

PERIOD, MAX_STEPS, SEEDS = 8, 400, 3
LENGTH, SEQUENCES, HELD_OUT = 32, 16, 128  # characters per sequence; sequences per batch, held out
MIN_DIGITS_SPEEDUPS = 2.6, 0.95  # of the best variant: over DDP, and over the best hook
MIN_TEXT_SPEEDUPS = 1.6, 0.8
LOCAL = f"local:{PERIOD} / allreduce:auto"
FP16 = partial(ddp_hook, "fp16_compress")  # bf16 sends as much
POWERSGD = partial(ddp_hook, "powerSGD")
POST_LOCAL = partial(ddp_hook, "post_localSGD", period=PERIOD)
# batched_powerSGD_hook is left out: it fails an assertion of its own in PyTorch 2.13.


class Task(NamedTuple):
    """What is trained, to which loss, and by which methods."""

    build: Callable[[Any, float], tuple[TorchWorkload, Callable[[Any], Any]]]  # see `_digits`
    target: float
    lrs: tuple[float, ...]
    hooks: Mapping[str, Strategy]
    variants: Mapping[str, Strategy]

    def methods(self) -> dict[str, Strategy]:
        """Return DDP, its hooks and the variants, by the names of their rows."""
        hooks = {f"DDP, {name}": method for name, method in self.hooks.items()}
        return {"DDP": ddp, **hooks, **self.variants}


def _digits(random: Any, lr: float) -> tuple[TorchWorkload, Callable[[Any], Any]]:
    """Return the MLP on the digits, enlarged to 28 x 28 pixels, and its loss on all of them."""
    features, labels = map(torch.from_numpy, load("digits")[:2])
    images = interpolate(features.float().view(-1, 1, 8, 8), IMAGE_SIDE, mode="bilinear").flatten(1)
    images, labels = (images - images.mean(0)) / images.std(), labels.long()
    rows = random.integers(len(images), size=(MAX_STEPS, BATCH))
    workload = TorchWorkload(
        MODELS[0].make_torch,
        partial(torch.optim.SGD, lr=lr, momentum=0.9),
        lambda module, step: cross_entropy(module(images[rows[step]]), labels[rows[step]]),
    )
    return workload, lambda module: cross_entropy(module(images), labels)


def _hamlet(random: Any, lr: float) -> tuple[TorchWorkload, Callable[[Any], Any]]:
    """Return a small transformer on the characters of Hamlet, and its loss on the play's end."""
    indices, alphabet = load_text("hamlet")
    sequences = torch.tensor(indices.tolist()).unfold(0, LENGTH, LENGTH)
    rows = random.integers(len(sequences) - HELD_OUT, size=(MAX_STEPS, SEQUENCES))
    size = {"vocab_size": len(alphabet), "n_positions": LENGTH, "n_embd": 128, "n_layer": 2}

    def loss(module: Any, chosen: Any) -> Any:
        return module(input_ids=sequences[chosen], labels=sequences[chosen]).loss

    workload = TorchWorkload(
        partial(gpt2, **size, n_head=4, resid_pdrop=0, embd_pdrop=0, attn_pdrop=0),
        partial(torch.optim.AdamW, lr=lr),
        lambda module, step: loss(module, rows[step]),
    )
    return workload, partial(loss, chosen=slice(-HELD_OUT, None))


DIGITS = Task(
    _digits,
    target=0.1,
    lrs=(0.02,),
    hooks={"fp16": FP16, "PowerSGD": partial(POWERSGD, rank=2), "post-local": POST_LOCAL},
    variants={
        variant: mpiddl_strategy(variant)
        for variant in (
            "bsp / allreduce:auto / ef+powersgd:2",
            "bsp / allreduce:auto / ef+sign",
            LOCAL,
            f"{LOCAL} / int8",
            f"{LOCAL} / int8 / partitioned:512KB,4MB",  # encodes while it sends
            f"{LOCAL} / ef+powersgd:8",
            f"{LOCAL} / ef+sign",
        )
    },
)
HAMLET = Task(
    _hamlet,
    target=2.4,
    lrs=(1e-3, 2e-3, 5e-4),
    hooks={"fp16": FP16, "PowerSGD": partial(POWERSGD, rank=4), "post-local": POST_LOCAL},
    variants={
        "PowerSGD": mpiddl_strategy("bsp / allreduce:auto / ef+powersgd:4"),
        "PowerSGD, 2 dense steps": mpiddl_strategy("bsp / allreduce:auto / ef+after:2*powersgd:4"),
        "DiLoCo, int8": mpiddl_strategy(f"{LOCAL} / int8", "momentum:0.7,beta=0.5,nesterov=yes"),
        "overlapped DiLoCo, int8": mpiddl_strategy(
            f"ssp:1,period={PERIOD} / allreduce:auto / int8",
            "sgd:0.5",  # a mean that is one round late oscillates with momentum or a full step
        ),
    },
)


def loss_curve(
    comm: MPICommunicator, task: Task, method: Strategy, lr: float, seed: int, steps: int
) -> Any:
    """Return rows of steps, the slowest rank's seconds and the loss, to the target or `steps`."""
    workload, evaluate = task.build(np.random.default_rng([seed, comm.rank]), lr)
    torch.manual_seed(seed)
    seconds, loss, curve = 0.0, np.inf, []
    with Loop(workload, method) as loop:
        while loop.step < steps and loss > task.target:
            barrier(comm)
            seconds += float(max(comm.allgather(loop.train(PERIOD))))
            with torch.no_grad():
                loss = comm.allgather(float(evaluate(loop.module)))[0]
            curve.append((loop.step, seconds, loss))
    return np.array(curve)


def tuned_lr(comm: MPICommunicator, task: Task, method: Strategy) -> float:
    """Return the rate with the fewest steps to the target, or else with the lowest loss."""
    best = MAX_STEPS, np.inf, task.lrs[0]
    for lr in task.lrs if len(task.lrs) > 1 else ():
        steps, _, loss = loss_curve(comm, task, method, lr, SEEDS, best[0])[-1]
        best = min(best, (int(steps), np.nan_to_num(loss, nan=np.inf), lr))
    return best[2]


def _compare(comm: MPICommunicator, task: Task, limits: Any) -> Iterator[Measurement]:
    methods = task.methods()
    hooks = [name for name in methods if name.startswith("DDP, ")]
    lrs = {name: tuned_lr(comm, task, method) for name, method in methods.items()}
    finals = [
        [loss_curve(comm, task, methods[name], lrs[name], seed, MAX_STEPS)[-1] for name in lrs]
        for seed in range(SEEDS)
    ]
    timings: dict[str, Any] = {}
    for name, (steps, seconds, losses) in zip(lrs, np.transpose(finals, (1, 2, 0)), strict=True):
        timings[name] = np.where(losses <= task.target, seconds, np.inf)
        if missed := int(np.isinf(timings[name]).sum()):
            yield summarize(name, f"seeds missed at rate {lrs[name]}", [missed])
        else:
            yield summarize(name, f"s to loss {task.target}", seconds)
            yield summarize(f"{name}: steps", f"at rate {lrs[name]}", steps)
    ours = min((timings[name] for name in task.variants), key=np.median)
    best_hook = min((timings[name] for name in hooks), key=lambda hook: np.median(hook / ours))
    baselines = {"DDP": timings["DDP"], "best hook": best_hook}
    for (name, theirs), limit in zip(baselines.items(), limits, strict=True):
        yield summarize(f"best variant vs {name}", "x as fast", theirs / ours, limit, at_least=True)


def time_to_target(comm: MPICommunicator) -> Iterator[Measurement]:
    """Compare on the digits; collective."""
    return _compare(comm, DIGITS, MIN_DIGITS_SPEEDUPS)


def time_on_text(comm: MPICommunicator) -> Iterator[Measurement]:
    """Compare on text, for 100 Mbit/s; collective."""
    bandwidth, has_limits = measure_link(comm, 100)
    yield bandwidth
    keep_freed_memory()
    yield from _compare(comm, HAMLET, MIN_TEXT_SPEEDUPS if has_limits else (None, None))
