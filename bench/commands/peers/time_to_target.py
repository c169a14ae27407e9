"""Time to a target loss between hosts: mpiddl's variants against DDP and its built-in hooks.

All train the PyTorch MLP on the digits, enlarged to 28 x 28 pixels, with the same optimizer,
initial model and batches. The loss on all images is evaluated every `PERIOD` steps, untimed.
Each side's best method is the one with the least median time over the seeds.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import numpy as np
import torch
from torch.distributed.algorithms.ddp_comm_hooks import (
    default_hooks,
    post_localSGD_hook,
    powerSGD_hook,
)
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.distributed.optim import PostLocalSGDOptimizer
from torch.nn.functional import cross_entropy, interpolate

from bench.commands.peers.loops import Loop, Method, Workload, ddp, distributed
from bench.commands.peers.models import BATCH, MODELS, SIDE
from bench.commands.speed.measure import Measurement, summarize
from bench.perfmodel.machine import barrier
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.problems.datasets import load

TARGET, PERIOD, MAX_STEPS, SEEDS = 0.1, 8, 400, 3
OVER_DDP, OVER_HOOKS = 3.0, 1.2  # minimum speedups
VARIANTS = (
    "bsp / allreduce:auto / ef+powersgd:2",
    "bsp / allreduce:auto / ef+sign",
    f"local:{PERIOD} / allreduce:auto",
    f"local:{PERIOD} / allreduce:auto / int8",
    f"local:{PERIOD} / allreduce:auto / int8 / partitioned:512KB,4MB",  # encodes while it sends
    f"local:{PERIOD} / allreduce:auto / ef+powersgd:8",
    f"local:{PERIOD} / allreduce:auto / ef+sign",
)


def _hooked(name: str, module: Any, optimizer: Any) -> tuple[Any, Any]:
    # one bucket, as with mpiddl's default schedule
    wrapped = torch.nn.parallel.DistributedDataParallel(module, bucket_cap_mb=100)
    state = None
    if name == "post_localSGD":
        hooks = post_localSGD_hook
        state = hooks.PostLocalSGDState(None, None, 0, post_local_gradient_allreduce=False)
        optimizer = PostLocalSGDOptimizer(optimizer, PeriodicModelAverager(PERIOD, PERIOD - 1))
    elif name == "powerSGD":
        hooks, state = powerSGD_hook, powerSGD_hook.PowerSGDState(None, 2, start_powerSGD_iter=2)
    else:
        hooks = default_hooks
    wrapped.register_comm_hook(state, getattr(hooks, f"{name}_hook"))
    return wrapped, optimizer


# batched_powerSGD_hook fails an assertion of its own in PyTorch 2.13; bf16 sends as much as fp16.
HOOKS = ("fp16_compress", "powerSGD", "post_localSGD")


def _seconds(comm: MPICommunicator, method: Method, seed: int) -> float:
    """Return the slowest rank's training time until the target, or inf if it is not reached."""
    features, labels = map(torch.from_numpy, load("digits")[:2])
    images = interpolate(features.float().view(-1, 1, 8, 8), SIDE, mode="bilinear").flatten(1)
    images, labels = (images - images.mean(0)) / images.std(), labels.long()
    rows = np.random.default_rng([seed, comm.rank]).integers(len(images), size=(MAX_STEPS, BATCH))
    workload = Workload(
        MODELS[0].module,
        partial(torch.optim.SGD, lr=0.02, momentum=0.9),
        lambda module, step: cross_entropy(module(images[rows[step]]), labels[rows[step]]),
    )
    torch.manual_seed(seed)
    seconds = 0.0
    with Loop(workload, method) as loop:
        while loop.step < MAX_STEPS:
            barrier(comm)
            seconds += float(max(comm.allgather(loop.train(PERIOD))))
            with torch.no_grad():
                if comm.allgather(float(cross_entropy(loop.module(images), labels)))[0] <= TARGET:
                    return seconds
    return np.inf


def time_to_target(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield each method's time, and the speedups of the best variant; collective."""
    hooks: dict[str, Method] = {f"DDP, {name}": partial(_hooked, name) for name in HOOKS}
    methods: dict[str, Method] = {"DDP": ddp, **hooks}
    methods |= {variant: distributed(variant) for variant in VARIANTS}
    runs = [[_seconds(comm, method, seed) for method in methods.values()] for seed in range(SEEDS)]
    timings = dict(zip(methods, np.array(runs).T, strict=True))
    for name, seconds in timings.items():
        if missed := int(np.isinf(seconds).sum()):
            yield summarize(name, "seeds missed", [missed])
        else:
            yield summarize(name, f"s to loss {TARGET}", seconds)
    ours, hook = (min((timings[one] for one in side), key=np.median) for side in (VARIANTS, hooks))
    for name, theirs, limit in (("DDP", timings["DDP"], OVER_DDP), ("best hook", hook, OVER_HOOKS)):
        what = f"best variant vs {name}"
        yield summarize(what, "x as fast", theirs / ours, limit, at_least=True)
