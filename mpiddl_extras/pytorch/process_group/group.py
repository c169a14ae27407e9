"""The process group and its collectives."""

import weakref
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import partial, partialmethod, wraps
from typing import Any, NamedTuple, NoReturn, cast

import torch
import torch.distributed as dist
from mpi4py import MPI
from torch import Tensor
from torch.distributed import Work
from torch.nn.parallel import DistributedDataParallel

from mpiddl.comm import Request
from mpiddl.comm.guard import duplicate
from mpiddl.comm.out_of_band import wait_with_backoff
from mpiddl.comm.transfers import yield_cpu
from mpiddl.comm.watchdog import WARN_AFTER, Watchdog
from mpiddl.comm.windows import world_ranks
from mpiddl.errors import BufferMismatch, ConfigurationError, PeerFailed, Timeout
from mpiddl.runtime.shutdown import open_sessions
from mpiddl_extras.pytorch import internals
from mpiddl_extras.pytorch.handlers import on_main_thread
from mpiddl_extras.pytorch.process_group.group_arguments import Options, read_arguments
from mpiddl_extras.pytorch.process_group.transfer import (
    Transfer,
    as_bytes,
    copy_back,
    keep_alive,
    to_host,
)

BACKEND = "mpiddl"
FAILED = "a failure"  # the last call of a rank that exits early
CALL_BYTES = 96  # of the description of a call
NOTE_BYTES = 24  # of the note sent with it
CHUNK_SIZE = 1 << 27  # entries per MPI call, whose counts may be 32-bit
ARRIVAL_TAG = 1  # of a monitored barrier, on the collectives' communicator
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
    "abort",
    "get_group_store",
    "allgather_coalesced",
    "allgather_into_tensor_coalesced",
    "reduce_scatter_tensor_coalesced",
    "all_gather_single_coalesced",
    "reduce_scatter_single_coalesced",
    "split_group",
    "merge_remote_group",
    "gather_single",
    "gather_into_tensor",
    "get_backend",
    "get_reconfigure_handle",
    "reconfigure",
    "new_window",
    "register_abort_hook",
    "register_pre_hook",
    "register_post_hook",
    "unregister_abort_hook",
    "unregister_pre_hook",
    "unregister_post_hook",
    *internals.GROUP_METHODS,
)


class _GroupId(NamedTuple):
    """What all ranks of a group know it by. PyTorch uses its own names again."""

    ranks: tuple[int, ...]  # in COMM_WORLD
    number: int  # among the groups of these ranks


class _LastCall(NamedTuple):
    group: weakref.ref[ProcessGroup]
    request: MPI.Request  # completed at exit, at the latest
    comm: MPI.Intracomm


groups: list[ProcessGroup] = []  # those not yet destroyed
_created = Counter[frozenset[int]]()  # the number of groups so far, by their ranks
last_calls: dict[_GroupId, _LastCall] = {}


def serve_peers() -> None:
    """Answer the peers of all open optimizers."""
    for session in open_sessions:
        if not session._abandoned:
            session.progress()


class GroupTimeout(Timeout, RuntimeError):
    """Ranks were late for a call of torch.distributed; scripts expect a RuntimeError."""


class _Call(Request):
    def __str__(self) -> str:
        return f"torch.distributed waits for other ranks in {self.label}"


def _collective(method: Callable[..., Work]) -> Any:
    """Let `method`, which takes flat lists and `Options`, be called in any of PyTorch's forms."""

    @wraps(method)
    def call(group: ProcessGroup, *arguments: Any, **keywords: Any) -> Any:
        return group.run(method, *read_arguments(arguments, keywords))

    return torch.compiler.disable(call)  # DDP calls some under torch.compile


class ProcessGroup(internals.GroupWithoutBackend, dist.ProcessGroup):  # type: ignore[misc]
    """The ranks of `comm`, which the group owns. PyTorch defines the methods' names."""

    use_pg_for_symm_mem_rendezvous = False
    supports_abort_hooks = False
    supports_reconfigure = False
    supports_window = False

    def __init__(self, comm: MPI.Intracomm, name: str, timeout: timedelta) -> None:
        dist.ProcessGroup.__init__(self, comm.rank, comm.size)  # type: ignore[call-arg, arg-type, unused-ignore]
        self.comm = comm
        self.label = name
        self.timeout = timeout
        self.p2p = duplicate(comm)  # for the script's own messages and tags
        self.ranks = frozenset(world_ranks(comm))
        _created[self.ranks] += 1
        self._group_id = _GroupId(tuple(sorted(self.ranks)), _created[self.ranks])
        self.has_left = False
        self.peer_failure: PeerFailed | None = None
        self.note = ""  # for a subclass: sent with each call, and may differ between ranks
        self.notes: list[str] = []  # of all ranks, in the last call
        groups.append(self)

    def getBackendName(self) -> str:
        return BACKEND

    @property
    def group_name(self) -> str:  # type: ignore[override, unused-ignore]
        return self.label

    @property
    def group_desc(self) -> str:
        return self.description

    def set_timeout(self, timeout: timedelta) -> None:
        self.timeout = timeout

    def run(self, method: Callable[..., Work], tensors: list[Any], options: Options) -> Work:
        """Run the collective `method` on the lists of `tensors`; a subclass may extend it."""
        self.calls += on_main_thread()
        return method(self, *tensors, options)

    def wait_for(self, request: Any, call: str, timeout: timedelta | None = None) -> None:
        """Wait for `request`, serving the peers of open optimizers and reporting a stall."""
        watchdog = Watchdog(self.rank(), WARN_AFTER, (timeout or self.timeout).total_seconds())
        waiting = [_Call(call)]
        watchdog.check(waiting, restart=True)
        while not wait_with_backoff(request, POLL_SECONDS):
            try:
                watchdog.check(waiting, restart=False)
            except Timeout as error:
                raise GroupTimeout(str(error)) from None
            if on_main_thread():
                self.while_waiting()

    def while_waiting(self) -> None:
        """Serve the peers of open optimizers; a subclass may extend it."""
        serve_peers()

    def announce(self, call: str) -> tuple[MPI.Request, bytearray]:
        """Start gathering the descriptions of all ranks' next call."""
        own = call.encode().ljust(CALL_BYTES)[:CALL_BYTES] + self.note.encode().ljust(NOTE_BYTES)
        calls = bytearray(len(own) * self.size())
        return self.comm.Iallgather(own, calls), calls

    def match_call(self, call: str, timeout: timedelta | None = None) -> None:
        """Wait for all ranks; raise ConfigurationError unless they all make this `call`."""
        if not self.comm:
            raise ConfigurationError(f"{call} was called on a destroyed group: create a new one")
        if self.peer_failure:
            raise self.peer_failure

        request, calls = self.announce(call)
        keep_alive(request)  # the script may catch a timeout
        self.wait_for(request, call, timeout)

        width = CALL_BYTES + NOTE_BYTES
        rows = [calls[start : start + width].decode() for start in range(0, len(calls), width)]
        self.notes = [row[CALL_BYTES:].strip() for row in rows]

        for rank, row in enumerate(rows):
            theirs = row[:CALL_BYTES].strip()
            if theirs == FAILED:
                self.has_left = True  # that rank answers no further call
                self.peer_failure = PeerFailed(f"rank {rank} has exited before {call}")
                raise self.peer_failure
            if theirs != call[:CALL_BYTES].strip():
                raise ConfigurationError(
                    f"rank {self.rank()} of a process group is at {call}, but rank {rank} is at "
                    f"{theirs}: make the same torch.distributed calls on all ranks"
                )

    def leave(self, call: str) -> None:
        """Announce this rank's last `call` once, since the others answer only one."""
        if not self.has_left:
            self.has_left = True
            request, _ = self.announce(call)
            last_calls[self._group_id] = _LastCall(weakref.ref(self), request, self.comm)

    def shutdown(self) -> None:
        """Leave the group without waiting; ranks that still call it raise."""
        if self in groups and not MPI.Is_finalized():
            groups.remove(self)
            self.leave("destroy_process_group")
            self.p2p.Free()

    def _host_reduce(self, call: str, tensor: Tensor, options: Options) -> Tensor:
        """Return the reduction of `tensor` over all ranks, on the host; it may be overwritten."""
        op = options.op
        self.match_call(f"{call} ({op}) of {tensor.numel()} {tensor.dtype}", options.timeout)
        if op not in OPS or (op.startswith("B") and tensor.is_floating_point()):
            self.refuse(f"ReduceOp.{op} on {tensor.dtype}")
        total = to_host(tensor.to_dense())
        if total.element_size() < 4:  # MPI lacks these floats, and may saturate these integers
            total = total.float() if total.is_floating_point() else total.int()
        for part in total.view(-1).split(CHUNK_SIZE):
            # MPI's comparisons keep a NaN on some ranks only
            is_nan = part.isnan() if op in ("MIN", "MAX") and part.is_floating_point() else None
            self.comm.Allreduce(MPI.IN_PLACE, part.numpy(), OPS[op])
            if is_nan is not None:
                self.comm.Allreduce(MPI.IN_PLACE, is_nan.numpy(), MPI.LOR)
                part.masked_fill_(is_nan, torch.nan)
        if op == "AVG":
            total.div_(self.size(), rounding_mode=None if total.is_floating_point() else "trunc")
        return total

    def _exchange(
        self,
        call: str,
        outputs: Sequence[Tensor | None],
        inputs: Sequence[Tensor | None],
        options: Options,
    ) -> Work:
        """Receive outputs[r] from rank r and send it inputs[r], except where they are None."""
        self.match_call(call, options.timeout)

        transfers = []
        for tensors, start in ((inputs, self.comm.Isend), (outputs, self._receive)):
            receives = tensors is outputs
            for rank, tensor in enumerate(tensors):
                if tensor is not None:
                    transfers.append(Transfer(self, start, rank, tensor, receives=receives))

        # A list, so that every transfer is polled.
        while not all([transfer.is_completed() for transfer in transfers]):
            yield_cpu()
        return internals.completed_work([one for one in outputs if one is not None])

    def _receive(self, buffer: Any, source: int) -> Any:
        return self.comm.Irecv(buffer, source, 0)

    def _split(self, tensor: Tensor, sizes: Sequence[int] = ()) -> list[Tensor]:
        """Split `tensor` among the ranks along its first dimension, by default equally."""
        sizes = sizes or [len(tensor) // self.size()] * self.size()
        if len(sizes) != self.size() or sum(sizes) != len(tensor):
            raise BufferMismatch(
                f"a tensor of shape {tuple(tensor.shape)} cannot be split among {self.size()} "
                "ranks: make its first dimension a multiple of that, or give one size per rank"
            )
        return [*tensor.data.split(sizes)]

    def _reduce_scatter(self, output: Tensor, parts: list[Tensor], options: Options) -> Work:
        flat = torch.cat([*map(torch.flatten, parts)])
        total = self._host_reduce("reduce_scatter", flat, options)
        own = total.split([part.numel() for part in parts])[self.rank()]
        copy_back(output, own.view(output.shape))
        return internals.completed_work([output])

    def _all_gather(self, outputs: list[Tensor], tensor: Tensor, options: Options) -> Work:
        own = to_host(tensor).clone()  # it may be one of the outputs
        return self._exchange(f"all_gather of {own.dtype}", outputs, [own] * self.size(), options)

    def _all_to_all(self, outputs: list[Tensor], inputs: list[Tensor], options: Options) -> Work:
        copies = [to_host(tensor).clone() for tensor in inputs]  # they may be the outputs
        return self._exchange(f"all_to_all of {inputs[0].dtype}", outputs, copies, options)

    @_collective
    def allreduce(self, tensors: list[Tensor], options: Options) -> Work:
        for tensor in tensors:
            copy_back(tensor, self._host_reduce("all_reduce", tensor, options))
        return internals.completed_work(tensors)

    allreduce_coalesced = allreduce

    @_collective
    def reduce(self, tensors: list[Tensor], options: Options) -> Work:
        total = self._host_reduce(f"reduce to rank {options.root}", tensors[0].clone(), options)
        if self.rank() == options.root:
            copy_back(tensors[0], total)
        return internals.completed_work(tensors)

    @_collective
    def reduce_scatter(self, outputs: list[Tensor], inputs: list[Tensor], options: Options) -> Work:
        return self._reduce_scatter(outputs[0], inputs, options)

    @_collective
    def reduce_scatter_single(
        self, outputs: list[Tensor], inputs: list[Tensor], options: Options
    ) -> Work:
        return self._reduce_scatter(outputs[0], self._split(inputs[0].flatten()), options)

    @_collective
    def broadcast(self, tensors: list[Tensor], options: Options) -> Work:
        for tensor in tensors:
            call = f"broadcast from rank {options.root} of {tensor.numel()} {tensor.dtype}"
            self.match_call(call, options.timeout)
            host = to_host(tensor)
            for start in range(0, host.nbytes, CHUNK_SIZE):
                self.comm.Bcast(as_bytes(host)[start : start + CHUNK_SIZE], options.root)
            if self.rank() != options.root:
                copy_back(tensor, host)
        return internals.completed_work(tensors)

    @_collective
    def allgather(self, outputs: list[Tensor], inputs: list[Tensor], options: Options) -> Work:
        return self._all_gather(outputs, inputs[0], options)

    @_collective
    def all_gather_single(
        self, outputs: list[Tensor], inputs: list[Tensor], options: Options
    ) -> Work:
        whole = outputs[0].view(-1) if outputs[0].is_contiguous() else outputs[0]
        self._all_gather(self._split(whole), inputs[0], options)
        return internals.completed_work(outputs)

    @_collective
    def gather(self, outputs: list[Tensor], inputs: list[Tensor], options: Options) -> Work:
        call = f"gather to rank {options.root} of {inputs[0].dtype}"
        received = outputs if self.rank() == options.root else []
        return self._exchange(call, received, [*[None] * options.root, *inputs], options)

    @_collective
    def scatter(self, outputs: list[Tensor], inputs: list[Tensor], options: Options) -> Work:
        call = f"scatter from rank {options.root} of {outputs[0].dtype}"
        sent = inputs if self.rank() == options.root else []
        return self._exchange(call, [*[None] * options.root, *outputs], sent, options)

    @_collective
    def alltoall(self, outputs: list[Tensor], inputs: list[Tensor], options: Options) -> Work:
        return self._all_to_all(outputs, inputs, options)

    @_collective
    def all_to_all_single(
        self,
        outputs: list[Tensor],
        inputs: list[Tensor],
        output_sizes: list[int],
        input_sizes: list[int],
        options: Options,
    ) -> Work:
        received = self._split(outputs[0], output_sizes)
        self._all_to_all(received, self._split(inputs[0], input_sizes), options)
        return internals.completed_work(outputs)

    @_collective
    def barrier(self, options: Options) -> Work:
        self.match_call("barrier", options.timeout)
        return internals.completed_work([])

    def monitored_barrier(
        self, timeout: timedelta | None = None, wait_all_ranks: bool = False
    ) -> None:
        """Wait for all ranks; after `timeout`, name all that have not arrived."""
        if timeout == timedelta(0):  # other calls take it for no timeout
            timeout = timedelta.resolution

        ranks = range(self.size())
        for rank in ranks:
            keep_alive(self.comm.Isend(b"", rank, ARRIVAL_TAG))
        arrivals = [self.comm.Irecv(bytearray(), rank, ARRIVAL_TAG) for rank in ranks]

        try:
            self.barrier(timeout)
        except Timeout as error:
            late = ", ".join(str(rank) for rank in ranks if not arrivals[rank].Test())
            raise GroupTimeout(f"rank {late} did not reach monitored_barrier: {error}") from None

        for arrival in arrivals:  # a rank that called the plain barrier sends nothing
            self.wait_for(arrival, "monitored_barrier", timeout)

    def _with_tag(self, start: Callable[..., MPI.Request], tag: int) -> Any:
        largest = MPI.COMM_WORLD.Get_attr(MPI.TAG_UB) or 0
        if not 0 <= tag <= largest:
            raise ConfigurationError(
                f"this MPI library does not support the tag {tag}: use one from 0 to {largest}"
            )
        return partial(start, tag=tag)

    def send(self, tensors: list[Tensor], dstRank: int, tag: int) -> Transfer:
        start = self._with_tag(self.p2p.Isend, tag)
        return Transfer(self, start, dstRank, tensors[0], receives=False)

    def recv(self, tensors: list[Tensor], srcRank: int, tag: int) -> Transfer:
        start = self._with_tag(self.p2p.Irecv, tag)
        return Transfer(self, start, srcRank, tensors[0], receives=True)

    def recv_anysource(self, tensors: list[Tensor], tag: int) -> Transfer:
        return self.recv(tensors, MPI.ANY_SOURCE, tag)

    def refuse(self, name: str, *arguments: Any, **options: Any) -> NoReturn:
        """Raise ConfigurationError for the missing operation `name`."""
        raise ConfigurationError(
            f"the mpiddl process group does not implement {name}: use all_reduce, broadcast, "
            "all_gather or another basic collective"
        )


for _name in UNSUPPORTED:
    setattr(ProcessGroup, _name, partialmethod(ProcessGroup.refuse, _name))


def group_of(ddp: DistributedDataParallel) -> ProcessGroup:
    """Return the process group of `ddp`, in a script whose groups are all of this backend."""
    return cast(ProcessGroup, ddp.process_group)
