"""Run the frameworks' scripts in one job: `frameworks.py JSON`, a list of (options, command).

Under mpirun each command is launched, and its batches are then replayed with DistributedOptimizer.
Under torchrun the commands run as they are.
"""

import gc
import json
import os
import runpy
import sys

import task
import torch
import torch.distributed as dist


def forget_accelerate():
    if "accelerate" in sys.modules:
        from accelerate.state import AcceleratorState, GradientState

        AcceleratorState._reset_state(True)
        GradientState._reset_state()


def replay(variant, outer, folder):
    from mpi4py import MPI

    from mpiddl.pytorch import DistributedOptimizer

    model, batches = task.network(), [*task.seen]
    with DistributedOptimizer(model, task.optimizer(model), variant, outer=outer) as opt:
        for x in batches if opt.is_worker else ():
            opt.zero_grad()
            task.loss(model, x).backward()
            opt.step()
    if "gossip" in variant:  # launch ends with the mean
        for parameter in model.parameters():
            parameter.data = sum(MPI.COMM_WORLD.allgather(parameter.data)) / opt.workers
    if opt.is_worker:
        torch.save([one.detach() for one in model.parameters()], f"{folder}/replay{opt.rank}.pt")


under_torchrun = "RANK" in os.environ
if under_torchrun:
    os.environ["ACCELERATE_USE_CPU"] = "true"
    dist.init_process_group("gloo")
    dist.destroy_process_group = lambda group=None: None  # one group serves all commands
for (variant, outer), command in json.loads(sys.argv[1]):
    if under_torchrun:
        sys.argv = command
        runpy.run_path(command[0], run_name="__main__")
    else:
        from tests.mpiddl_extras.launch.scripts.in_process import launch

        launch("--variant", variant, *(["--outer", outer] if outer else []), *command)
        if not variant.startswith("auto"):
            replay(variant, outer, command[1])
    forget_accelerate()
    gc.freeze()  # the frameworks collect garbage often, which would scan all that they imported
