"""Step times of a 14M-parameter transformer between hosts, beside DDP and its hooks.

The floor is the same step without communication, followed by a barrier, since synchronous workers
also wait for the slower one. The limits apply on two hosts at the bandwidth that each part names.
"""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any

import numpy as np
import torch

from bench.perfmodel.machine import barrier
from mpiddl.arrays import Array
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.system.malloc import retain_all_freed_memory
from mpiddl_extras.measuring.peers.loops import (
    Loop,
    Strategy,
    TorchWorkload,
    ddp,
    ddp_hook,
    mpiddl_strategy,
)
from mpiddl_extras.measuring.peers.transformer import gpt2, measure_link
from mpiddl_extras.measuring.speed.measure import Measurement, summarize

VOCABULARY = 8192
BATCH = 4
LENGTH = 128
WARM_UP = 3  # steps: DDP rebuilds its buckets in the second, and starts PowerSGD in the third
REPETITIONS = 15
DILOCO_REPETITIONS = 7
PERIOD = 4
MIN_VS_DDP = 0.85  # speedup of a dense step
MIN_VS_FP16_HOOK = 0.8
MIN_VS_POWERSGD_HOOK = 0.9
MAX_COMPRESSED = 1.25  # step time relative to the floor; a dense step takes longer
MAX_OVERLAPPED = 1.10  # the same for overlapped DiLoCo
MIN_PROGRESS = 0.1  # a method that does not communicate makes none
BSP = "bsp / allreduce:auto"
DENSE = BSP, f"{BSP} / identity / fused:4MB"
FP16 = f"{BSP} / fp16", f"{BSP} / fp16 / fused:4MB"
POWERSGD = f"{BSP} / ef+powersgd:4"
NO_HOOK = f"{BSP} / int8", f"{BSP} / ef+sign", f"{BSP} / ef+topk:0.01"  # DDP lacks these
DDP_STRATEGIES: dict[str, Strategy] = {
    "DDP": partial(ddp, gradient_as_bucket_view=True),
    "DDP, 4 MB": partial(ddp, gradient_as_bucket_view=True, bucket_cap_mb=4),
    "DDP, fp16": partial(ddp_hook, "fp16_compress", bucket_cap_mb=25),
    "DDP, fp16, 4 MB": partial(ddp_hook, "fp16_compress", bucket_cap_mb=4),
    "DDP, PowerSGD": partial(ddp_hook, "powerSGD", rank=4),
}


def workload(rank: int) -> TorchWorkload:
    """Return the transformer with AdamW, on a fixed batch of random tokens."""
    generator = torch.Generator().manual_seed(rank)
    tokens = torch.randint(VOCABULARY, (BATCH, LENGTH), generator=generator)
    return TorchWorkload(
        partial(gpt2, vocab_size=VOCABULARY, n_positions=LENGTH, n_embd=384, n_layer=6, n_head=6),
        partial(torch.optim.AdamW, lr=1e-4),
        lambda module, step: module(input_ids=tokens, labels=tokens).loss,
    )


def _measure(
    comm: MPICommunicator, methods: Mapping[str, Strategy], repetitions: int, steps: int
) -> tuple[dict[str, Array], list[Measurement]]:
    """Return the slowest rank's seconds per step (repetitions,) and each method's progress.

    Several `steps` are a round. It follows an untimed one, so that an exchange is in flight at its
    start and none of another method is. Progress is the fall of the loss on the next rank's batch,
    which needs communication, relative to that of the floor on its own batch.
    """

    def without_communication(module: Any, optimizer: Any) -> tuple[Any, Any]:
        optimizer.register_step_post_hook(lambda *_: barrier(comm))
        return module, optimizer

    def timed(loop: Loop) -> float:
        loop.train(steps if steps > 1 else 0)
        barrier(comm)
        return loop.train(steps) / steps

    def losses() -> Array:
        with torch.no_grad():
            others = [remote.loss(loop.module, 0) for loop in loops[1:]]
            return np.array([own.loss(loops[0].module, 0), *others])

    retain_all_freed_memory()
    own = workload(comm.rank)
    remote = workload((comm.rank + 1) % comm.size)
    with ExitStack() as stack:
        strategies = without_communication, *methods.values()
        loops = [stack.enter_context(Loop(own, strategy)) for strategy in strategies]
        initial = losses()
        for loop in loops:
            loop.train(max(steps, WARM_UP))
        timings = [[timed(loop) for loop in loops] for _ in range(repetitions)]
        loss_drops = initial - losses()

    worst = np.min(comm.allgather(loss_drops[1:] / loss_drops[0]), 0)
    progress = [
        summarize(f"{name}: progress", "x floor", [value], MIN_PROGRESS, at_least=True)
        for name, value in zip(methods, worst, strict=True)
    ]
    seconds = np.max(comm.allgather(timings), axis=0).T
    return dict(zip(("floor", *methods), seconds, strict=True)), progress


def time_bsp(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the step times of dense and compressed BSP, for 1 Gbit/s; collective."""
    bandwidth, has_limits = measure_link(comm, 1000)
    ours = {variant: mpiddl_strategy(variant) for variant in (*DENSE, *FP16, POWERSGD, *NO_HOOK)}
    timings, progress = _measure(comm, DDP_STRATEGIES | ours, REPETITIONS, 1)
    floor = timings.pop("floor")
    yield from (bandwidth, *progress, summarize("floor", "s per step", floor))
    yield from (summarize(name, "x floor", seconds / floor) for name, seconds in timings.items())

    def best(*names: str) -> Array:
        return min((timings[name] for name in names), key=np.median)

    for label, ddp_names, variants, limit in (
        ("dense vs the better DDP", ("DDP", "DDP, 4 MB"), DENSE, MIN_VS_DDP),
        ("fp16 vs DDP's hook", ("DDP, fp16", "DDP, fp16, 4 MB"), FP16, MIN_VS_FP16_HOOK),
        ("PowerSGD vs DDP's hook", ("DDP, PowerSGD",), (POWERSGD,), MIN_VS_POWERSGD_HOOK),
    ):
        ratios = best(*ddp_names) / best(*variants)
        yield summarize(label, "x as fast", ratios, limit if has_limits else None, at_least=True)

    ratios = best(*FP16, POWERSGD, *NO_HOOK) / floor
    max_ratio = MAX_COMPRESSED if has_limits else None
    yield summarize("best compressed BSP", "x floor", ratios, max_ratio)


def time_diloco(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the step times of DiLoCo with and without overlap, for 100 Mbit/s; collective."""
    bandwidth, has_limits = measure_link(comm, 100)
    limits = {f"local:{PERIOD}": None, f"ssp:1,period={PERIOD}": MAX_OVERLAPPED}
    outer = "momentum:0.7,nesterov=yes"
    methods = {sync: mpiddl_strategy(f"{sync} / allreduce:auto / int8", outer) for sync in limits}
    timings, progress = _measure(comm, methods, DILOCO_REPETITIONS, PERIOD)
    yield from (bandwidth, *progress, summarize("floor", "s per step", timings["floor"]))
    for sync, limit in limits.items():
        ratios = timings[sync] / timings["floor"]
        yield summarize(f"DiLoCo, {sync}, int8", "x floor", ratios, limit if has_limits else None)
