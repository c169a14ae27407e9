"""Run `mpiddl launch` several times in one job, since importing PyTorch is slow."""

import gc
import os
import sys
from contextlib import contextmanager
from importlib import import_module
from importlib.util import find_spec

import torch
import torch.distributed as dist
import torch.distributed.checkpoint.state_dict
import torch.distributed.fsdp
from torch.optim.optimizer import _global_optimizer_post_hooks, _global_optimizer_pre_hooks

from mpiddl_extras.launch import command

PATCHED = (
    *(dist, dist.distributed_c10d, dist.device_mesh, dist.fsdp, torch.multiprocessing),
    *(torch.nn.parallel.DistributedDataParallel, dist.fsdp.FullyShardedDataParallel),
    *(torch.optim.Optimizer, torch.amp.GradScaler, torch.nn.Module),
    *(dist.checkpoint.state_dict, dist.checkpoint.default_planner),
    *(dist.checkpoint, dist.checkpoint.state_dict_saver, torch),
)
if find_spec("safetensors"):
    PATCHED += (import_module("safetensors.torch"),)
functions = []


@contextmanager
def restored():
    """Undo what the launcher changes in this process."""
    attributes = [(owner, dict(vars(owner))) for owner in PATCHED]
    tables = (os.environ, _global_optimizer_pre_hooks, _global_optimizer_post_hooks)
    copies, argv, path = [dict(table) for table in tables], sys.argv, sys.path[0]
    try:
        yield
    finally:
        if dist.is_initialized():
            dist.destroy_process_group()
        for owner, saved in attributes:
            for name, value in saved.items():
                if callable(value) and "mpiddl_extras/launch" in _source(vars(owner)[name]):
                    setattr(owner, name, value)
        ddp, saved = attributes[5]
        for name in ("__init__", "_ddp_init_helper", "_pre_forward", "_post_forward"):
            setattr(ddp, name, saved[name])
        for table, copy in zip(tables, copies, strict=True):
            table.clear()
            table.update(copy)
        sys.argv, sys.path[0] = argv, path


def _source(function):
    return function.__code__.co_filename if isinstance(function, type(_source)) else ""


def launch(*argv):
    """Run the command with these arguments."""
    gc.freeze()  # closing collects garbage, which would scan all of PyTorch each time
    with restored():
        command.main(argv)


def call(function, *options):
    """Run `function` as the script, after init_process_group; return None on a dedicated server."""
    results = []
    functions[:] = [lambda: results.append(function())]
    launch(*options, __file__)
    return results[0] if results else None


if __name__ == "__main__":
    dist.init_process_group("gloo")
    sys.modules["tests.mpiddl_extras.launch.scripts.in_process"].functions[0]()
