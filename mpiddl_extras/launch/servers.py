"""Dedicated servers: the last ranks of the job, which do not run the script.

For each DDP object, rank 0 sends them the names and shapes of the model's tensors. They build a
model of such tensors, join the workers' session with it, and serve it in a thread of its own.
"""

import signal
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import torch
from mpi4py import MPI
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from mpiddl.checkpoint.signals import DEFERRED_SIGNALS
from mpiddl.comm.guard import duplicate
from mpiddl.errors import ConfigurationError
from mpiddl_extras.launch.exchange import LaunchedExchange, PassListener, open_exchange
from mpiddl_extras.launch.settings import LaunchSettings
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.process_group.group import group_of

POLL_INTERVAL = 0.02  # seconds between a server's checks for a new model
MAX_MODELS = 256  # that a server can serve at once


class PlaceholderModel(torch.nn.Module):  # type: ignore[misc]
    """A server's model: tensors like those of a module whose class only the script defines."""

    def __init__(
        self, parameters: dict[str, Tensor], buffers: dict[str, Tensor], device: torch.device | str
    ) -> None:
        super().__init__()
        self.tensors = [
            {
                name: torch.zeros_like(one, device=device, requires_grad=one.requires_grad)
                for name, one in named.items()
            }
            for named in (parameters, buffers)
        ]

    def named_parameters(self, *arguments: Any, **options: Any) -> Iterator[tuple[str, Any]]:
        """Yield the parameters under the workers' names."""
        return iter(self.tensors[0].items())

    def named_buffers(self, *arguments: Any, **options: Any) -> Iterator[tuple[str, Tensor]]:
        """Yield the buffers under the workers' names."""
        return iter(self.tensors[1].items())


def first_rank_on_host(comm: MPI.Intracomm) -> int:
    """Return the lowest rank of `comm` on this host; collective."""
    host = comm.Split_type(MPI.COMM_TYPE_SHARED)
    first: int = host.bcast(comm.rank)
    host.Free()
    return first


class Cluster:
    """The roles of the ranks of `world`; `workers` is their communicator, unless `is_server`.

    Workers are numbered host by host, as by torchrun, in whichever order mpirun has placed them.
    """

    def __init__(self, world: MPI.Intracomm, settings: LaunchSettings) -> None:
        self.world = duplicate(world)
        self.settings = settings
        if len({*self.world.allgather(settings)}) > 1:
            raise ConfigurationError(
                "ranks disagree on the options of launch: pass the same to all"
            )

        architecture = Algorithm(settings.variant, settings.outer).variant.architecture
        self.servers = range(world.size - architecture.servers, world.size)
        if self.servers.start < 1:
            raise ConfigurationError(
                f"{architecture} takes {len(self.servers)} ranks for its servers, which leaves no "
                f"worker among {world.size}: start it with mpirun -np {len(self.servers) + 2}"
            )
        if self.servers and MPI.Query_thread() < MPI.THREAD_MULTIPLE:
            raise ConfigurationError(
                "dedicated servers need MPI_THREAD_MULTIPLE: unset MPI4PY_RC_THREAD_LEVEL"
            )

        # Number the workers host by host, and the servers last.
        host = first_rank_on_host(self.world)
        position = world.size if world.rank in self.servers else host
        unordered = self.world
        self.world = MPI.Intracomm(unordered.Split(0, position))  # ties keep their order
        unordered.Free()
        self.is_server = world.rank in self.servers
        self.workers = MPI.Intracomm(self.world.Split(self.is_server))

    def open(
        self,
        ddp: DistributedDataParallel,
        settings: LaunchSettings,
        broadcast_buffers: bool,
        listener: PassListener,
        workers_are_equal: bool = False,
    ) -> LaunchedExchange:
        """Return the exchange of the module of `ddp`; collective on its process group.

        If the `workers_are_equal` in their parameters, only servers make a broadcast necessary.
        """
        module = ddp.module
        comm = group_of(ddp).comm
        while isinstance(module, DistributedDataParallel):  # wrapped twice
            module = module.module

        if self.servers:
            if comm.size < self.workers.size:
                raise ConfigurationError(
                    "dedicated servers cannot serve a DistributedDataParallel on a subgroup: use "
                    "ps without servers="
                )

            tensors = []
            for named in (module.named_parameters(), module.named_buffers()):
                placeholders = {}
                for name, tensor in named:
                    if name not in ddp.parameters_to_ignore:
                        placeholders[name] = torch.empty_like(
                            tensor, device="meta", requires_grad=tensor.requires_grad
                        )
                tensors.append(placeholders)

            self._tell_servers((tensors, ddp.device.type, broadcast_buffers))
            comm = self.world

        return open_exchange(
            module,
            settings,
            comm,
            broadcast_buffers,
            listener,
            has_equal_parameters=workers_are_equal and not self.servers,
        )

    def close(self) -> None:
        """Free the communicators."""
        self.workers.Free()
        self.world.Free()

    def dismiss_servers(self) -> None:
        """Tell the servers that the script has ended."""
        self._tell_servers(None)

    def _tell_servers(self, message: object) -> None:
        for server in self.servers if self.world.rank == 0 else ():
            self.world.send(message, server)

    def serve(self, local_rank: int) -> None:
        """On a server, serve every model of the script until it ends.

        A warning signal is left to the script: it ends the workers, or they need their servers.
        """
        previous = {number: signal.signal(number, signal.SIG_IGN) for number in DEFERRED_SIGNALS}
        try:
            self._serve(local_rank)
        finally:
            for number, handler in previous.items():
                signal.signal(number, handler or signal.SIG_DFL)

    def _serve(self, local_rank: int) -> None:
        threads = ThreadPoolExecutor(MAX_MODELS)
        serving = list[Future[None]]()
        while True:
            while not self.world.iprobe(0):
                time.sleep(POLL_INTERVAL)
                for future in filter(Future.done, serving):
                    future.result()  # raises the thread's exception
            if (message := self.world.recv(source=0)) is None:
                break

            tensors, device, broadcast_buffers = message
            if device == "cuda":
                device = torch.device(device, local_rank % max(torch.cuda.device_count(), 1))
            model = PlaceholderModel(tensors[0], tensors[1], device)
            exchange = open_exchange(model, self.settings, self.world, broadcast_buffers)
            serving.append(threads.submit(exchange.serve))

        for future in serving:
            future.result()
