"""A `torch.distributed` process group over mpi4py, which needs no address or port.

Idea    A collective starts with a non-blocking exchange of its name and sizes. While a rank waits
        there, it serves its open optimizers' peers. Afterwards all ranks are known to be in the
        same call, so MPI's blocking calls are safe. A collective is complete when it returns, also
        with `async_op=True`. CUDA tensors pass through host memory.
"""

from __future__ import annotations

import atexit
import sys
import threading
from collections.abc import Sequence
from datetime import timedelta
from functools import partial, partialmethod
from typing import Any, NoReturn, TypeAlias

import torch
import torch.distributed as dist
from mpi4py import MPI
from mpi4py.run import set_abort_status

from mpiddl.comm import Request
from mpiddl.comm.guard import check_launcher, duplicate
from mpiddl.comm.out_of_band import wait_with_backoff
from mpiddl.comm.transfers import yield_cpu
from mpiddl.comm.watchdog import WARN_AFTER, Watchdog
from mpiddl.errors import BufferMismatch, ConfigurationError
from mpiddl.launcher import require_own_launcher
from mpiddl.pytorch import internals
from mpiddl.runtime.shutdown import open_sessions

Tensor: TypeAlias = Any
BACKEND = "mpiddl"
CALL_BYTES = 96  # of the description of a call
CHUNK_SIZE = 1 << 27  # entries per MPI call, whose counts may be 32-bit
POLL_SECONDS = 0.01  # between polls of the open optimizers
OPS = {
    "SUM": MPI.SUM,
    "AVG": MPI.SUM,
    "PRODUCT": MPI.PROD,
    "MIN": MPI.MIN,
    "MAX": MPI.MAX,
    "BAND": MPI.BAND,
    "BOR": MPI.BOR,
    "BXOR": MPI.BXOR,
}
UNSUPPORTED = (
    "allgather_coalesced",
    "all_gather_single_coalesced",
    "reduce_scatter_single_coalesced",
    "split_group",
    "merge_remote_group",
    *internals.GROUP_METHODS,
)

_init_process_group = dist.init_process_group  # `mpiddl launch` replaces it
groups: list[ProcessGroup] = []  # those not yet destroyed
_last_calls: list[MPI.Request] = []  # completed at exit
_pending: list[MPI.Request] = []  # keeps buffers alive whose owner does not wait


def _to_host(tensor: Tensor) -> Tensor:
    """Return `tensor` itself if MPI can use its memory, otherwise a contiguous copy on the host."""
    if tensor.layout != torch.strided:
        raise BufferMismatch(f"only all_reduce takes {tensor.layout} tensors: use to_dense()")
    return tensor.detach().resolve_conj().resolve_neg().cpu().contiguous()


def _bytes(host: Tensor) -> Any:
    return host.as_strided((host.numel(),), (1,)).view(torch.uint8).numpy()


def _copy_back(tensor: Tensor, host: Tensor) -> None:
    if tensor.is_sparse:
        tensor.copy_(host.to(tensor.device, tensor.dtype).to_sparse(tensor.sparse_dim()))
    elif tensor.data_ptr() != host.data_ptr():
        tensor.data.copy_(host)


def on_main_thread() -> bool:
    """Return whether this is the thread that trains, rather than one that saves or logs."""
    return threading.current_thread() is threading.main_thread()


def _keep_alive(request: MPI.Request) -> None:
    _pending[:] = [*filter(None, _pending), request]  # a completed request is false


class _Call(Request):
    def __str__(self) -> str:
        return f"torch.distributed waits for other ranks in {self.label}"


class Transfer(internals.work_class()):  # type: ignore[misc]
    """A point-to-point message in flight; `target` is the tensor that receives it, if any."""

    def __init__(self, group: ProcessGroup, start: Any, tensor: Tensor, receives: bool) -> None:
        super().__init__()
        self.group, self.host, self.status = group, _to_host(tensor), MPI.Status()
        self.target = tensor if receives else None
        self.request = start(_bytes(self.host))
        _keep_alive(self.request)

    def is_completed(self) -> bool:
        """Return whether the message has been sent, or has arrived in its tensor."""
        if self.request and self.request.Test(self.status) and self.target is not None:
            self.source = self.status.source
            if self.status.count != self.host.nbytes:
                raise BufferMismatch(
                    f"rank {self.source} sent {self.status.count} bytes to a tensor of "
                    f"{self.host.nbytes}: use the same size and dtype on both sides"
                )
            _copy_back(self.target, self.host)
        return not self.request

    Test = is_completed  # as for an MPI request

    def wait(self, timeout: timedelta | None = None) -> bool:
        """Block until the transfer is complete."""
        self.group.wait_for(self, "send" if self.target is None else "recv", timeout)
        return True


class ProcessGroup(dist.ProcessGroup):  # type: ignore[misc]
    """The ranks of `comm`, which the group owns. PyTorch defines the methods' names."""

    def __init__(self, comm: Any, name: str, timeout: timedelta) -> None:
        super().__init__(comm.rank, comm.size)
        self.comm, self.label, self.timeout = comm, name, timeout
        self.p2p = duplicate(comm)  # for the script's own messages and tags
        self.ranks = frozenset(comm.group.Translate_ranks(None, MPI.COMM_WORLD.group))
        self.has_left = False
        groups.append(self)

    def getBackendName(self) -> str:
        return BACKEND

    @property
    def group_name(self) -> str:
        return self.label

    def wait_for(self, request: Any, call: str, timeout: timedelta | None = None) -> None:
        """Wait for `request`, serving the peers of open optimizers and reporting a stall."""
        watchdog = Watchdog(self.rank(), WARN_AFTER, (timeout or self.timeout).total_seconds())
        waiting = [_Call(call)]
        watchdog.check(waiting, restart=True)
        while not wait_with_backoff(request, POLL_SECONDS):
            watchdog.check(waiting, restart=False)
            for session in open_sessions:
                if on_main_thread() and not session._abandoned:
                    session.progress()

    def announce(self, call: str) -> tuple[MPI.Request, bytearray]:
        """Start gathering the descriptions of all ranks' next call."""
        calls = bytearray(CALL_BYTES * self.size())
        request = self.comm.Iallgather(call.encode().ljust(CALL_BYTES)[:CALL_BYTES], calls)
        return request, calls

    def match_call(self, call: str) -> None:
        """Wait for all ranks; raise ConfigurationError unless they all make this `call`."""
        request, calls = self.announce(call)
        self.wait_for(request, call)
        for rank in range(self.size()):
            theirs = calls[rank * CALL_BYTES :][:CALL_BYTES].decode().strip()
            if theirs != call[:CALL_BYTES].strip():
                raise ConfigurationError(
                    f"rank {self.rank()} of a process group is at {call}, but rank {rank} is at "
                    f"{theirs}: make the same torch.distributed calls on all ranks"
                )

    def leave(self, call: str) -> None:
        """Announce this rank's last `call` once, since the others answer only one."""
        if not self.has_left:
            self.has_left = True
            _last_calls.append(self.announce(call)[0])

    def shutdown(self) -> None:
        """Leave the group without waiting; ranks that still call it raise."""
        if self in groups and not MPI.Is_finalized():
            groups.remove(self)
            self.leave("destroy_process_group")
            self.p2p.Free()

    def _host_reduce(self, call: str, tensor: Tensor, opts: Any) -> Tensor:
        """Return the reduction of `tensor` over all ranks, on the host; it may be overwritten."""
        op = "SUM" if opts is None else opts.reduceOp.op.name
        self.match_call(f"{call} ({op}) of {tensor.numel()} {tensor.dtype}")
        if op not in OPS or (op.startswith("B") and tensor.is_floating_point()):
            self.refuse(f"ReduceOp.{op} on {tensor.dtype}")
        total = _to_host(tensor.to_dense())
        if total.element_size() < 4:  # MPI lacks these floats, and may saturate these integers
            total = total.float() if total.is_floating_point() else total.int()
        for part in total.view(-1).split(CHUNK_SIZE):
            self.comm.Allreduce(MPI.IN_PLACE, part.numpy(), OPS[op])
        if op == "AVG":
            total.div_(self.size(), rounding_mode=None if total.is_floating_point() else "trunc")
        return total

    def _exchange(self, call: str, outputs: Sequence[Tensor], inputs: Sequence[Tensor]) -> Any:
        """Receive outputs[r] from rank r and send it inputs[r], except where they are None."""
        self.match_call(call)
        transfers = [
            Transfer(self, partial(start, **{peer: rank}), tensor, tensors is outputs)
            for tensors, start, peer in (
                (inputs, self.comm.Isend, "dest"),
                (outputs, self.comm.Irecv, "source"),
            )
            for rank, tensor in enumerate(tensors)
            if tensor is not None
        ]
        while not all([transfer.is_completed() for transfer in transfers]):
            yield_cpu()
        return internals.completed_work([one for one in outputs if one is not None])

    def _split(self, tensor: Tensor, sizes: Sequence[int] = ()) -> list[Tensor]:
        """Split `tensor` among the ranks along its first dimension, by default equally."""
        sizes = sizes or [len(tensor) // self.size()] * self.size()
        if len(sizes) != self.size() or sum(sizes) != len(tensor):
            raise BufferMismatch(
                f"a tensor of shape {tuple(tensor.shape)} cannot be split among {self.size()} "
                "ranks: make its first dimension a multiple of that, or give one size per rank"
            )
        return [*tensor.data.split(sizes)]

    def allreduce(self, tensors: Any, opts: Any = None) -> Any:
        for tensor in tensors:
            _copy_back(tensor, self._host_reduce("all_reduce", tensor, opts))
        return internals.completed_work(tensors)

    allreduce_coalesced = allreduce

    def reduce(self, tensors: Any, opts: Any) -> Any:
        total = self._host_reduce(f"reduce to rank {opts.rootRank}", tensors[0].clone(), opts)
        if self.rank() == opts.rootRank:
            _copy_back(tensors[0], total)
        return internals.completed_work(tensors)

    def reduce_scatter(self, outputs: Any, inputs: Any, opts: Any = None) -> Any:
        flat = torch.cat([*map(torch.flatten, inputs[0])])
        total = self._host_reduce("reduce_scatter", flat, opts)
        own = total.split([one.numel() for one in inputs[0]])[self.rank()]
        _copy_back(outputs[0], own.view(outputs[0].shape))
        return internals.completed_work(outputs)

    def reduce_scatter_single(self, output: Tensor, tensor: Tensor, opts: Any = None) -> Any:
        return self.reduce_scatter([output], [self._split(tensor.flatten())], opts)

    def broadcast(self, tensors: Any, opts: Any) -> Any:
        for tensor in tensors:
            call = f"broadcast from rank {opts.rootRank} of {tensor.numel()} {tensor.dtype}"
            self.match_call(call)
            host = _to_host(tensor)
            for start in range(0, host.nbytes, CHUNK_SIZE):
                self.comm.Bcast(_bytes(host)[start : start + CHUNK_SIZE], opts.rootRank)
            if self.rank() != opts.rootRank:
                _copy_back(tensor, host)
        return internals.completed_work(tensors)

    def allgather(self, outputs: Any, inputs: Any, opts: Any = None) -> Any:
        own = _to_host(inputs[0]).clone()  # it may be one of the outputs
        return self._exchange(f"all_gather of {own.dtype}", outputs[0], [own] * self.size())

    def all_gather_single(self, output: Tensor, tensor: Tensor, opts: Any = None) -> Any:
        parts = self._split(output.view(-1) if output.is_contiguous() else output)
        self.allgather([parts], [tensor])
        return internals.completed_work([output])

    def gather(self, outputs: Any, inputs: Any, opts: Any) -> Any:
        call = f"gather to rank {opts.rootRank} of {inputs[0].dtype}"
        return self._exchange(call, outputs and outputs[0], [None] * opts.rootRank + inputs)

    def scatter(self, outputs: Any, inputs: Any, opts: Any) -> Any:
        call = f"scatter from rank {opts.rootRank} of {outputs[0].dtype}"
        return self._exchange(call, [None] * opts.rootRank + outputs, inputs and inputs[0])

    def alltoall(self, outputs: Any, inputs: Any, opts: Any = None) -> Any:
        copies = [_to_host(one).clone() for one in inputs]  # they may be the outputs
        return self._exchange(f"all_to_all of {inputs[0].dtype}", outputs, copies)

    def all_to_all_single(
        self, output: Tensor, tensor: Tensor, output_sizes: Any, sizes: Any, opts: Any = None
    ) -> Any:
        self.alltoall(self._split(output, output_sizes), self._split(tensor, sizes))
        return internals.completed_work([output])

    def barrier(self, opts: Any = None) -> Any:
        self.match_call("barrier")
        return internals.completed_work([])

    def send(self, tensors: Any, dest: int, tag: int) -> Transfer:
        return Transfer(self, partial(self.p2p.Isend, dest=dest, tag=tag), tensors[0], False)

    def recv(self, tensors: Any, source: int, tag: int) -> Transfer:
        return Transfer(self, partial(self.p2p.Irecv, source=source, tag=tag), tensors[0], True)

    def recv_anysource(self, tensors: Any, tag: int) -> Transfer:
        return self.recv(tensors, MPI.ANY_SOURCE, tag)

    def refuse(self, name: str, *arguments: Any, **options: Any) -> NoReturn:
        """Raise ConfigurationError for the missing operation `name`."""
        raise ConfigurationError(
            f"the mpiddl process group does not implement {name}: use all_reduce, broadcast, "
            "all_gather or another basic collective"
        )


for _name in ("allreduce", "allgather", "broadcast"):  # DDP calls these under torch.compile
    setattr(ProcessGroup, _name, torch.compiler.disable(getattr(ProcessGroup, _name)))
for _name in UNSUPPORTED:
    setattr(ProcessGroup, _name, partialmethod(ProcessGroup.refuse, _name))
for _name, _current in internals.FORMER_GROUP_METHODS.items():
    setattr(ProcessGroup, _name, getattr(ProcessGroup, _current))


def initialize(comm: Any, timeout: timedelta | None, kind: type = ProcessGroup) -> None:
    """Make the ranks of `comm` PyTorch's default group; it and its subgroups have class `kind`."""
    if comm is None:
        check_launcher((comm := MPI.COMM_WORLD).size)
        require_own_launcher(comm.size)

    def create(options: Any, unused: object) -> Any:
        ranks = options.global_ranks_in_group
        own = comm.Create_group(comm.group.Incl(ranks)) if ranks else duplicate(comm)
        return kind(own, options.group_id, options.timeout)

    dist.Backend.register_backend(BACKEND, create, extended_api=True, devices=["cpu", "cuda"])
    store = dist.HashStore()
    _init_process_group(BACKEND, timeout=timeout, world_size=comm.size, rank=comm.rank, store=store)
    atexit.unregister(_at_exit)
    atexit.register(_at_exit)


def announce_end() -> None:
    """Tell the ranks of every group that this one makes no more calls, so that theirs raise."""
    for group in groups:
        group.leave("the end of the script")


def abandon() -> None:
    """After a failure, wait for no other rank at exit."""
    atexit.unregister(_at_exit)


def _at_exit() -> None:
    if hasattr(sys, "last_value") and not hasattr(sys, "ps1"):
        set_abort_status(1)  # MPI_Finalize would wait for ranks that wait for this one
    elif not MPI.Is_finalized():
        announce_end()
        for request in _last_calls:
            wait_with_backoff(request)
