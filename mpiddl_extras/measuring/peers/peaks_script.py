"""The jobs of `peers --only peaks`: train, form the common model, save, load, train on and close.

The arguments are an interface, an optimizer of PyTorch, an empty folder and the variants to run in
turn. Rank 0 writes the peaks into the folder.
"""

import gc
import json
import shutil
import sys
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel

import mpiddl
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.system.host_memory import process_sizes
from mpiddl.system.malloc import release_free_memory

WIDTH = 512
LAYERS = 16
MODEL_BYTES = 4 * LAYERS * WIDTH**2
STEPS = 5  # they fill a pipeline, and end within a round of local steps
RESULT_FILE = "peaks.json"
# the interfaces
GLOO = "gloo"
LAUNCH = "launch"
TRAINER = "trainer"

_groups: list[object] = []  # they must outlive their DDP objects; see text_script.py


class Peaks(NamedTuple):
    """The most memory that a rank has held, in model sizes."""

    in_steps: float
    whole_life: float
    after_move: float = 0.0  # what stayed of a model that left the host when the job began


class PeakMeter:
    """Measures this process's private memory from now on, without files and shared pages."""

    def __init__(self) -> None:
        gc.collect()
        release_free_memory()
        Path("/proc/self/clear_refs").write_text("5", "utf-8")  # resets this process's peak
        self._before = process_sizes()["RssAnon"]
        self._peak = 0

    def read(self) -> float:
        """Return the peak so far, in model sizes. Call it before shared pages are unmapped."""
        sizes = process_sizes()
        private = sizes["VmHWM"] - sizes["RssFile"] - sizes["RssShmem"]
        self._peak = max(self._peak, private - self._before)
        Path("/proc/self/clear_refs").write_text("5", "utf-8")
        return self._peak / MODEL_BYTES


def trainer_life(variant: str, folder: Path, layers: int) -> Peaks:
    """Return this rank's peaks with `Trainer`; collective."""
    meter = PeakMeter()
    gradient = np.zeros((layers * WIDTH, WIDTH), np.float32)
    rng = np.random.default_rng(mpiddl.rank())

    def step() -> None:
        rng.random(dtype=np.float32, out=gradient)
        trainer.step(gradient)

    with mpiddl.Trainer(gradient, f"{variant} / sgd:0.01") as trainer:
        for _ in range(STEPS):
            step()
        in_steps = meter.read()

        with trainer.mean_model():
            pass
        trainer.save(folder)
        trainer.load(folder)
        step()
        meter.read()
    return Peaks(in_steps, meter.read())


class Network(nn.Module):  # type: ignore[misc]
    """Layers side by side, so that no gradient vanishes."""

    def __init__(self, layers: int) -> None:
        super().__init__()
        self.layers = nn.ModuleList(nn.Linear(WIDTH, WIDTH, bias=False) for _ in range(layers))

    def forward(self, inputs: Tensor) -> Tensor:
        """Return a loss."""
        return torch.stack([layer(inputs) for layer in self.layers]).sum(0).square().mean()


def memory_after_move(folder: Path) -> float:
    """Return the model sizes that stay of a model on another device, once training can start."""
    rank = mpiddl.rank()
    dist.init_process_group("gloo", f"file://{folder}/moved", rank=rank, world_size=mpiddl.size())
    _groups.append(dist.group.WORLD)
    DistributedDataParallel(nn.Linear(1, 1))  # lazy imports are not counted

    before = process_sizes()["RssAnon"]
    model = Network(LAYERS)
    data = torch.ones(WIDTH, WIDTH)  # it comes later, so a heap cannot shrink below it
    model.to("meta")  # as a move to a GPU does, this frees the host's tensors
    DistributedDataParallel(nn.Linear(1, 1))  # a model on that device cannot be wrapped
    kept = process_sizes()["RssAnon"] - before - data.nbytes

    dist.destroy_process_group()
    return float(kept) / MODEL_BYTES


def ddp_life(variant: str, folder: Path, layers: int, optimizer_name: str) -> Peaks:
    """Return this rank's peaks with DistributedDataParallel; collective."""
    rank = mpiddl.rank()
    dist.init_process_group("gloo", f"file://{folder}/store", rank=rank, world_size=mpiddl.size())
    group = dist.group.WORLD
    _groups.append(group)
    if manager := getattr(group, "manager", None):  # of `launch`; this saves a job for each variant
        manager.settings = manager.settings._replace(variant=variant)
    torch.manual_seed(rank)

    meter = PeakMeter()
    model = DistributedDataParallel(Network(layers))
    optimizer = getattr(torch.optim, optimizer_name)(model.parameters(), 0.01)

    def step() -> None:
        optimizer.zero_grad()
        model(torch.randn(2, WIDTH)).backward()
        optimizer.step()

    for _ in range(STEPS):
        step()
    in_steps = meter.read()

    dist.barrier()
    file = folder / f"{rank}.pt"
    torch.save([model.state_dict(), optimizer.state_dict()], file)
    weights, state = torch.load(file)
    model.load_state_dict(weights)
    optimizer.load_state_dict(state)
    del weights, state
    step()
    meter.read()

    dist.destroy_process_group()
    return Peaks(in_steps, meter.read())


def main(
    comm: MPICommunicator, interface: str, optimizer: str, folder: Path, variants: list[str]
) -> None:
    """Run each variant, and write the peaks of its worst rank."""
    life = trainer_life if interface == TRAINER else partial(ddp_life, optimizer_name=optimizer)
    after_move = memory_after_move(folder)  # first, before any training has grown the heap
    numbers = count()

    def measure(variant: str, layers: int) -> Peaks:
        files = folder / str(next(numbers))
        files.mkdir(exist_ok=True)
        peaks = life(variant, files, layers)
        comm.rendezvous()
        if comm.rank == 0 and interface != GLOO:  # which still uses its file
            shutil.rmtree(files)
        return peaks._replace(after_move=after_move)

    measure(variants[0], layers=1)  # lazy imports are not counted
    own = [measure(variant, LAYERS) for variant in variants]
    if by_rank := comm.gather(own):
        (folder / RESULT_FILE).write_text(json.dumps(np.max(by_rank, axis=0).tolist()), "utf-8")


if __name__ == "__main__":
    with MPICommunicator() as world:
        main(world, sys.argv[1], sys.argv[2], folder=Path(sys.argv[3]), variants=sys.argv[4:])
