"""The DDP script that `peers --only groups` runs, with Gloo or through `launch`.

Its arguments are a method, the number of steps and a new file for the rendezvous. Rank 0 prints the
seconds of each step and the final held-out loss as JSON.
"""

import json
import sys
import time

import torch
import torch.distributed as dist
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.nn.parallel import DistributedDataParallel

import mpiddl
from mpiddl.system.malloc import retain_all_freed_memory
from mpiddl_extras.measuring.peers.tasks import TEXT

HOOK = "DDP's fp16 hook"  # any other method is plain DDP
SEED = 11


def train(method: str, steps: int, store: str) -> dist.ProcessGroup:
    """Train, and return the process group so that it outlives DDP; see text_script.py."""
    rank = mpiddl.rank()
    workers = mpiddl.size()
    retain_all_freed_memory()
    dist.init_process_group("gloo", f"file://{store}", rank=rank, world_size=workers)
    group = dist.group.WORLD

    torch.manual_seed(SEED)
    model, rows = TEXT.load()
    wrapped = DistributedDataParallel(model)
    optimizer = TEXT.optimizer(model.parameters())
    if method == HOOK:
        wrapped.register_comm_hook(None, fp16_compress_hook)

    seconds = []
    for step, batch in enumerate(TEXT.batches(rows, workers)[rank, :steps], 1):
        began = time.perf_counter()
        TEXT.loss(wrapped, batch).backward()
        TEXT.update(optimizer, step, last=steps)
        seconds.append(time.perf_counter() - began)

    dist.barrier()
    dist.destroy_process_group()
    if rank == 0:
        print(json.dumps([seconds, TEXT.held_out_loss(model, rows)]))
    return group


if __name__ == "__main__":
    train(method=sys.argv[1], steps=int(sys.argv[2]), store=sys.argv[3])
