"""--device: variants train on a GPU; reference runs and claims stay on the CPU."""

import os
import shutil
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mpiddl.devices import select
from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem, to_device

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

NO_GPUS = ("", "-1", "NoDevFiles")  # values of CUDA_VISIBLE_DEVICES; the last is Slurm's


def gpus_are_visible() -> bool:
    """Return whether this process seems to have an NVIDIA GPU; loads neither CuPy nor CUDA."""
    has_device_file = any(os.access(path, os.R_OK) for path in Path("/dev").glob("nvidia[0-9]*"))
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    if visible is None:
        return has_device_file
    if visible in NO_GPUS:
        return False
    return has_device_file or shutil.which("nvidia-smi") is not None  # WSL has no device files


def require_device(comm: MPICommunicator, device: str, problem: Problem | None = None) -> str:
    """Select `device` on all ranks and describe their GPUs; empty for the CPU; collective.

    Raises on all ranks if one has no GPU or cannot compute a gradient of `problem` on it.
    """
    if device == "cpu":
        return ""

    name = ""
    failure = ""
    try:
        gpu: Any = select(device)
        name = f"{gpu} ({gpu.name})"
        if problem is not None:
            on_gpu = to_device(problem, gpu)
            list(on_gpu.gradient(on_gpu.start(), on_gpu.batch(0, 0), on_gpu.start()))
    except ConfigurationError as error:
        failure = str(error)

    # Every rank learns of a failure, so that none is left waiting for the others.
    names, failures = zip(*comm.allgather((name, failure)), strict=True)
    for rank, failure in enumerate(failures):
        if failure:
            raise ConfigurationError(failure if all(failures) else f"rank {rank}: {failure}")
    return ", ".join(f"{ranks} on {name}" for name, ranks in Counter(names).items())
