"""Let Lightning see Slurm, so that it saves and requeues the job on SIGUSR1.

Lightning ignores Slurm if torchrun has started it, and otherwise takes its ranks from Slurm.
"""

import os
import sys

import torch.distributed as dist
from mpi4py import MPI

from mpiddl_extras.launch.messages import notify

INTERACTIVE_NAMES = ("bash", "interactive")  # of the jobs in which Lightning ignores Slurm


def _in_batch_job() -> bool:
    is_interactive = os.environ.get("SLURM_JOB_NAME") in INTERACTIVE_NAMES
    return "SLURM_NTASKS" in os.environ and not is_interactive


def reveal(workers: MPI.Intracomm) -> None:
    """Deny that torchrun has started the script, if Slurm's tasks are the `workers`; collective."""
    variables = os.environ
    is_task = (
        _in_batch_job()
        and variables["SLURM_NTASKS"] == variables["WORLD_SIZE"]
        and variables.get("SLURM_NTASKS_PER_NODE") == variables["LOCAL_WORLD_SIZE"]
        and variables.get("SLURM_PROCID", variables["RANK"]) == variables["RANK"]
        and "SLURM_STEP_ID" in variables
    )
    if all(workers.allgather(is_task)):
        dist.is_torchelastic_launched = lambda: False


def warn_if_hidden() -> None:
    """Say so if Lightning trains in a Slurm job that it does not see."""
    uses_lightning = "lightning.pytorch" in sys.modules or "pytorch_lightning" in sys.modules
    if uses_lightning and _in_batch_job() and dist.is_torchelastic_launched():
        notify(
            "Lightning will not requeue this job by itself. For that, set --ntasks-per-node and "
            "start it with srun, without dedicated servers"
        )
