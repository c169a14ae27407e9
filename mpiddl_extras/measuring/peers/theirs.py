"""The PyTorch side of the comparison: DistributedDataParallel over Gloo on the MPI ranks."""

import os
import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from torch import distributed
from torch.nn.parallel import DistributedDataParallel

from mpiddl.errors import ConfigurationError
from mpiddl.problems.network import NeuralNetwork
from mpiddl_extras.measuring.peers.models import ModelPair, images, to_torch_layout

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


LR = 0.1
DEFAULTS: dict[str, Any] = {}
FASTEST = {"gradient_as_bucket_view": True, "static_graph": True}


@contextmanager
def gloo(comm: MPICommunicator) -> Iterator[None]:
    """Open a Gloo process group on the ranks of `comm`, which must share TMPDIR; collective."""
    interfaces = [name for _, name in socket.if_nameindex()]
    if len(set(comm.allgather(socket.gethostname()))) == 1:
        os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")
    elif "eth0" in interfaces:  # as on emulated hosts
        os.environ.setdefault("GLOO_SOCKET_IFNAME", "eth0")
    torch.set_num_threads(1)

    # The ranks meet through a file in rank 0's folder.
    temporary = tempfile.TemporaryDirectory()
    with temporary as folder:
        path = Path(comm.allgather(folder)[0]) / "store"
        if not all(comm.allgather(path.parent.is_dir())):
            raise ConfigurationError("Gloo needs a folder that all hosts share: set TMPDIR to one")
        store = distributed.FileStore(str(path), comm.size)
        distributed.init_process_group("gloo", store=store, rank=comm.rank, world_size=comm.size)
        comm.rendezvous()  # no rank may close its connections while another still opens them

        try:
            yield
        finally:
            distributed.destroy_process_group()
            comm.rendezvous()  # rank 0 must keep its folder until all ranks are done
            temporary.cleanup()
            comm.rendezvous()  # the store's destructor hangs if its file vanishes while it runs


def initialized_module(model: ModelPair, problem: NeuralNetwork) -> torch.nn.Module:
    """Return the PyTorch module of `model` with the initial parameters of `problem`."""
    module = model.make_torch()
    layers = to_torch_layout(problem, problem.start(), model.patch_sizes)
    with torch.no_grad():
        for parameter, layer in zip(module.parameters(), layers, strict=True):
            parameter.copy_(torch.from_numpy(layer).view_as(parameter))
    return module


def tensors() -> tuple[torch.Tensor, torch.Tensor]:
    """Return the synthetic images and their labels."""
    rows = torch.from_numpy(images())
    return rows[:, :-1].float(), rows[:, -1].long()


class DDPTrainer:
    """One rank of DistributedDataParallel training, with the default or the `fastest` options.

    `problem`, the equivalent mpiddl problem, supplies initial parameters and batch indices.
    """

    def __init__(
        self, model: ModelPair, problem: NeuralNetwork, worker: int, *, fastest: bool = False
    ) -> None:
        module = initialized_module(model, problem)
        self.problem = problem
        self.worker = worker
        self.inputs, self.targets = tensors()
        self.module = DistributedDataParallel(module, **(FASTEST if fastest else DEFAULTS))
        self.optimizer = torch.optim.SGD(module.parameters(), lr=LR, fused=fastest)
        self.loss = torch.nn.CrossEntropyLoss()
        self.step = 0

    def steps(self, count: int) -> None:
        """Run `count` training steps."""
        for step in range(self.step, self.step + count):
            rows = self.problem.batch(self.worker, step).rows
            self.optimizer.zero_grad()
            self.loss(self.module(self.inputs[rows]), self.targets[rows]).backward()
            self.optimizer.step()
        self.step += count

    def seconds(self, count: int) -> float:
        """Return the mean time of `count` steps after an equal warm-up."""
        self.steps(count)
        began = time.perf_counter()
        self.steps(count)
        return (time.perf_counter() - began) / count

    def current_loss(self) -> float:
        """Return the loss on all images."""
        with torch.no_grad():
            return float(self.loss(self.module(self.inputs), self.targets))
