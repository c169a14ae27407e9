"""The DDP script that `peers --only text` times, with Gloo or through `launch`.

Its argument is a `Job` as a JSON list. Rank 0 prints the loss curve and a checksum of the weights.
"""

import json
import sys
import time
from functools import partial
from math import inf
from typing import NamedTuple
from zlib import crc32

import torch
import torch.distributed as dist

import mpiddl
from mpiddl.system.malloc import retain_all_freed_memory
from mpiddl_extras.measuring.peers.loops import Strategy, ddp, ddp_hook
from mpiddl_extras.measuring.peers.tasks import TEXT

EVAL_EVERY = 8
CEILING = "no communication"
HOOKS: dict[str, Strategy] = {  # the likely winners come first, so that the others can stop early
    "post-local 32": partial(ddp_hook, "post_localSGD", period=32),
    "post-local 8": partial(ddp_hook, "post_localSGD", period=8),
    "PowerSGD": partial(ddp_hook, "powerSGD", rank=4),
    "fp16": partial(ddp_hook, "fp16_compress"),
}


class Job(NamedTuple):
    """One run. It ends at the first lowest loss so far that is within `target` and `min_steps`."""

    method: str  # a hook, `CEILING`, or any other name for plain DDP
    seed: int
    target: float = inf
    min_steps: int = 0
    max_seconds: float = inf  # after which it gives up
    started: float = 0.0  # the time at which its processes were started


def train(job: Job) -> dist.ProcessGroup:
    """Train at a constant rate after the warm-up; evaluations are not timed.

    The process group is returned so that it outlives the DDP object. DDP's destructor would hold
    the GIL while it joins Gloo's threads, and deadlock if one of them still has a tensor to free.
    """
    rank = mpiddl.rank()
    retain_all_freed_memory()
    dist.init_process_group("gloo", f"file:///run/store{job.started}", rank=rank, world_size=2)
    group = dist.group.WORLD

    torch.manual_seed(job.seed)
    model, rows = TEXT.load()
    wrapped = model
    optimizer = TEXT.optimizer(model.parameters())
    if job.method != CEILING:
        wrapped, optimizer = HOOKS.get(job.method, ddp)(model, optimizer)

    curve = []
    resumed = job.started
    seconds = 0.0
    lowest = job.target
    for step, batch in enumerate(TEXT.batches(rows, workers=2)[rank], 1):
        TEXT.loss(wrapped, batch).backward()
        TEXT.update(optimizer, step, last=inf)
        if step % EVAL_EVERY:
            continue

        # Both ranks take rank 0's time and loss, so that they stop together.
        dist.all_reduce(torch.zeros(1))  # the wait for the slower rank is timed
        own = [time.time() - resumed, TEXT.held_out_loss(model, rows)]
        dist.broadcast_object_list(own)
        interval, loss = own
        seconds += interval
        curve.append((step, seconds, loss))

        is_at_target = loss <= lowest and step >= job.min_steps
        if is_at_target or seconds > job.max_seconds:
            break
        lowest = min(lowest, loss)
        resumed = time.time()

    dist.destroy_process_group()
    if rank == 0:
        weights = torch.nn.utils.parameters_to_vector(model.parameters()).detach().numpy()
        print(json.dumps([curve, crc32(weights)]))
    return group


if __name__ == "__main__":
    train(Job(*json.loads(sys.argv[1])))
