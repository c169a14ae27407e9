"""Memory of training, above that of the process before the model is built: its peak and growth.

The peak of resident memory includes gaps in the heap, which temporaries leave at random: the peaks
of one loop differ by a third. Ratios of peaks are therefore taken while malloc maps each large
block separately, and the peaks with gaps are shown beside them.

Growth is measured between the steps of one run: in resident memory once the gaps are returned to
the system, and in the bytes held from malloc. The first also sees mapped and shared memory, the
second untouched pages. `run` computes its curve after the last round, so its peaks are compared
instead of its resident memory.
"""

import ctypes
import gc
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from mpiddl.comm.mpi import MPICommunicator
from mpiddl.system.malloc import release_free_memory, without_gaps
from mpiddl.train import Run, run
from mpiddl.variant import Variant
from mpiddl_extras.measuring.peers.loops import Loop, Strategy, TorchWorkload, ddp, mpiddl_strategy
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
from mpiddl_extras.pytorch import TorchProblem

WIDTH = 1024
SAMPLES = 16
REPETITIONS = 3
MODEL_BYTES = 2 * 4 * WIDTH * (WIDTH + 1)  # 8.4 MB
MAX_OVER_DDP = 1.25
MAX_MODEL_COPIES = 16
MAX_GROWTH = 1.05
LIBC = ctypes.CDLL(None)
MALLINFO_FIELDS = "arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks fordblks keepcost"


def _proc_status_bytes(field: str) -> int:
    lines = Path("/proc/self/status").read_text("utf-8").splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(field))


def peak_memory(comm: MPICommunicator, work: Callable[[], object]) -> int:
    """Return the most bytes by which `work` raises the resident memory of a rank; collective."""
    gc.collect()
    release_free_memory()
    Path("/proc/self/clear_refs").write_text("5", "utf-8")  # resets this process's peak
    before = _proc_status_bytes("VmRSS")
    work()
    return int(max(comm.allgather(_proc_status_bytes("VmHWM") - before)))


class _MallInfo(ctypes.Structure):
    _fields_ = tuple((name, ctypes.c_size_t) for name in MALLINFO_FIELDS.split())


def _allocated() -> int:
    """Return the bytes that this process holds from malloc; 0 without glibc 2.33 or later."""
    if (mallinfo := getattr(LIBC, "mallinfo2", None)) is None:
        return 0
    mallinfo.restype = _MallInfo
    usage = mallinfo()
    return int(usage.hblkhd + usage.uordblks)  # in mappings and in the heap


def _resident_without_gaps() -> int:
    """Return the resident bytes of this process, after releasing the free pages of its heap."""
    release_free_memory()
    return _proc_status_bytes("VmRSS")


def _growth(
    comm: MPICommunicator, work: Callable[..., None], steps: int, bytes_in_use: Callable[[], int]
) -> float:
    """Return the most bytes in use after any step, relative to the first tenth; collective."""
    gc.collect()
    before = bytes_in_use()
    held: list[int] = []
    work(steps, lambda _: held.append(bytes_in_use() - before))
    return float(max(comm.allgather(max(held) / max(held[: steps // 10]))))


def _module() -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH))


def memory(comm: MPICommunicator) -> Iterator[Measurement]:
    """Yield the peaks and the growth for an 8.4 MB model with Adam; collective."""
    torch.manual_seed(0)
    inputs, targets = torch.randn(2, SAMPLES, WIDTH)
    loss = nn.MSELoss()
    workload = TorchWorkload(
        _module, torch.optim.Adam, lambda module, _: loss(module(inputs), targets)
    )

    def own_loop(method: Strategy, steps: int, callback: Any = None) -> None:
        with Loop(workload, method) as loop:
            for step in range(steps):
                loop.train(1)
                if callback:
                    callback(step)

    def with_curve(rounds: int, callback: Any = None) -> None:
        loader = DataLoader(TensorDataset(inputs, targets), SAMPLES)
        problem = TorchProblem(_module(), loss, loader, comm.size)
        variant = Variant.parse("bsp / allreduce / identity / whole / adam:0.001")
        run(Run(variant, problem, rounds), callback=callback)

    def peak_copies(work: Callable[[int], None], steps: int) -> Any:
        work(1)  # imports and caches are not counted
        peaks = [peak_memory(comm, partial(work, steps)) for _ in range(REPETITIONS)]
        return np.array(peaks) / MODEL_BYTES

    with without_gaps():
        theirs = peak_copies(partial(own_loop, ddp), 10)
        yield summarize("memory, DDP", "models", theirs)
        for architecture in ("allreduce", "allreduce:auto"):
            work = partial(own_loop, mpiddl_strategy(f"bsp / {architecture}"))
            ours = peak_copies(work, 10)
            yield summarize(f"memory, {architecture}", "x DDP", ours / theirs, MAX_OVER_DDP)
        ratios = peak_copies(with_curve, 50) / peak_copies(with_curve, 5)
        yield summarize("memory, run, 10x the rounds", "x", ratios, MAX_GROWTH)

    # From here on the heap has its gaps, and `work` is the loop with allreduce:auto.
    growth = _growth(comm, work, 100, _resident_without_gaps)
    yield summarize("memory, 10x the steps", "x", [growth], MAX_GROWTH)
    yield summarize("with heap gaps, DDP", "models", peak_copies(partial(own_loop, ddp), 10))
    yield summarize("with heap gaps, allreduce:auto", "models", peak_copies(work, 10))
    peaks = peak_copies(with_curve, 50)
    yield summarize("memory, run with curve", "models", peaks, MAX_MODEL_COPIES)
    growth = _growth(comm, partial(own_loop, ddp), 100, _resident_without_gaps)
    yield summarize("memory, DDP, 10x the steps", "x", [growth])

    if all(comm.allgather(_allocated())):
        growth = _growth(comm, work, 100, _allocated)
        yield summarize("allocated, 10x the steps", "x", [growth], MAX_GROWTH)
        growth = _growth(comm, with_curve, 50, _allocated)
        yield summarize("allocated, run, 10x the rounds", "x", [growth], MAX_GROWTH)
