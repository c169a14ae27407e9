"""How the grader follows a program's messages: their bytes, and the requests that send them.

mpi4py names its parameters alike in all methods, so a signature says what a call sends and to whom.
The methods are wrapped in mpi4py's own classes, which covers every communicator and window.
A right program must compute the same with and without the wrappers.

Counts    A message counts as its data plus `HEADER_BYTES`, and a collective as a direct message to
          each rank that needs the data. A Python number counts as 8 bytes. What is sent only once
          is free. A link with under 1 % of a rank's bytes does not count as a peer.
Requests  With --entries or a limit, a program fails if it changes an Isend's buffer before Wait, or
          never completes a nonpersistent request. An Irecv then fills its buffer only at Wait.
"""

import ctypes
import gc
import inspect
import re
import threading
import traceback
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, ClassVar

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from mpiddl.grader.messages import (
    Loopback,
    Region,
    block_sizes,
    layout_of,
    measure_pickles,
    pickle_sizes,
)
from mpiddl.system.signatures import signature

Method = Callable[..., object]
Arguments = Mapping[str, Any]  # of one call, by the names of its parameters
Transfer = tuple[int, int, int]  # the sender, the receiver and the bytes

CLASSES = MPI.Comm, MPI.Intracomm, MPI.Topocomm, MPI.Win, MPI.Message, MPI.Request, MPI.Prequest
MESSAGE_PARAMETERS = "sendbuf", "sendobj", "origin", "obj", "buf"
HEADER_BYTES = 64  # added to each message, so that one message per entry is not free
IRECV_BYTES = 2**24  # mpi4py's default for a pickled message, 32 KB, does not hold a large model

# Bound before the methods are wrapped.
is_complete = MPI.Request.Get_status
has_completed = MPI.Request.Test


@contextmanager
def replaced(owner: type, name: str, method: object) -> Iterator[None]:
    """Replace a method of an extension type, for which `setattr` is refused."""
    (namespace,) = gc.get_referents(vars(owner))  # the dict behind the read-only view
    original = namespace[name]

    def install(method: object) -> None:
        namespace[name] = method
        ctypes.pythonapi.PyType_Modified(ctypes.py_object(owner))  # clears the cache of lookups

    install(method)
    try:
        yield
    finally:
        install(original)


def receivers_of(comm: Any, name: str, arguments: Arguments, size: int) -> list[int]:
    """Return the ranks that get data from this one; a collective sends directly to each."""
    if "dest" in arguments:
        return [arguments["dest"]]
    if "target_rank" in arguments:
        return [arguments["target_rank"]]
    if "neighbor" in name:
        return list(comm.outedges)
    if "root" not in arguments:
        return list(range(size))
    if "gather" in name or "reduce" in name:
        return [arguments["root"]]

    is_root = arguments["root"] == (MPI.ROOT if comm.is_inter else comm.rank)
    return list(range(size)) if is_root else []


def message_of(arguments: Arguments) -> Any:
    """Return the message that a call sends."""
    return next(arguments[key] for key in MESSAGE_PARAMETERS if key in arguments)


def is_divided(name: str) -> bool:
    """Return whether a call sends another part of its message to each rank."""
    return "scatter" in name.lower() or "alltoall" in name.lower()


class WatchedSend:
    """The buffer of an Isend, which MPI may read as late as Wait."""

    def __init__(self, loopback: Loopback, message: object) -> None:
        self.region = Region(loopback, message)
        self._content = self.region.read()

    def has_changed(self) -> bool:
        """Return whether the program has written to it since the call."""
        return not np.array_equal(self.region.read(), self._content)


class DelayedReceive:
    """The buffer of an Irecv, and an inbox that gets the message in its place.

    MPI may deliver as late as Wait. Doing so every time exposes a program that reads too early.
    """

    def __init__(self, loopback: Loopback, message: object) -> None:
        self.region = Region(loopback, message, writable=True)
        self._before = self.region.read()
        self.inbox = self._before.copy()

    def deliver(self) -> None:
        """Write what has arrived. A short or cancelled message leaves the rest as it is now."""
        has_arrived = self.inbox != self._before
        self.region.write(np.where(has_arrived, self.inbox, self.region.read()))


@dataclass
class Pending:
    """A request, with the line that made it and the buffer that MPI may still use."""

    request: MPI.Request
    line: str
    transfers: list[Transfer]
    buffer: WatchedSend | DelayedReceive | None

    def release(self) -> None:
        """Hand the buffer back to the program, since the request is complete."""
        if isinstance(self.buffer, DelayedReceive):
            self.buffer.deliver()
        if self.buffer is not None:
            self.buffer.region.free()
        self.buffer = None


class FreedReceives:
    """The receives that a program has freed. Any later call may tell it that they are done."""

    _leftovers: ClassVar[list[Pending]] = []  # MPI may fill their inboxes after the program ends

    def __init__(self) -> None:
        self._pending: list[Pending] = []
        self._lock = threading.Lock()

    def take(self, request: MPI.Request, pending: Pending) -> None:
        """Keep the request, and leave the program a null handle, as Free does."""
        with self._lock:
            self._pending.append(replace(pending, request=MPI.Request(request)))
        null = MPI._addressof(MPI.REQUEST_NULL)
        ctypes.memmove(MPI._addressof(request), null, MPI._sizeof(request))

    def deliver(self) -> None:
        """Fill the buffers of those that are complete."""
        with self._lock:
            for pending in self._pending:
                if has_completed(pending.request):
                    pending.release()
            self._pending = [pending for pending in self._pending if pending.request]

    def close(self) -> None:
        """Stop delivering."""
        with self._lock:
            self._leftovers.extend(self._pending)
            self._pending = []


class Traffic:
    """Follows this rank's calls, and adds what they move from rank i to j to `nbytes[i, j]`."""

    def __init__(self, comm: MPI.Intracomm, nbytes: NDArray[np.float64]) -> None:
        self._nbytes = nbytes
        self._rank = comm.rank
        self._group = comm.group
        self._pending: dict[int, Pending] = {}  # by the id of the request
        self._freed = FreedReceives()
        self._loopback = Loopback()

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Count the messages inside the block, and raise if it misuses a request."""
        with ExitStack() as stack:
            stack.callback(self._loopback.comm.Free)
            stack.callback(self._group.Free)
            stack.callback(self._freed.close)
            stack.callback(measure_pickles, enabled=False)
            for owner in CLASSES:
                for name in [name for name in vars(owner) if not name.startswith("_")]:
                    if wrapper := self._wrapper_for(owner, name):
                        stack.enter_context(replaced(owner, name, wrapper))
            yield

        for pending in self._pending.values():
            if pending.request and not isinstance(pending.request, MPI.Prequest):
                raise RuntimeError(f"nothing waits for the request of {pending.line}: call Wait")

    def _wrapper_for(self, owner: type, name: str) -> object:
        """Return a method's replacement, or None for what needs none."""
        method = getattr(owner, name)
        if not callable(method):
            return None

        if issubclass(owner, MPI.Request):
            wrapper = self._checking(method, name)
            return staticmethod(wrapper) if inspect.ismethod(method) else wrapper

        parameters = signature(method).parameters.keys()
        has_message = parameters & MESSAGE_PARAMETERS
        has_peers = parameters & {"dest", "source", "root", "target_rank", "sendbuf", "sendobj"}
        if has_message and has_peers:
            return self._counting(method, name)
        return self._delivering(method) if method is vars(owner)[name] else None  # no classmethod

    def _delivering(self, method: Method) -> Method:
        """Return a method, such as Barrier, that also delivers the receives that were freed."""

        def call(*args: object, **kwargs: object) -> object:
            result = method(*args, **kwargs)
            self._freed.deliver()
            return result

        return call

    def _counting(self, method: Method, name: str) -> Method:
        """Return a method that also counts what it sends, and remembers its request."""
        declared = signature(method)

        def call(*args: object, **kwargs: object) -> object:
            bound = declared.bind(*args, **kwargs)
            bound.apply_defaults()
            arguments = bound.arguments
            buffer = self._prepare(name, arguments)

            with pickle_sizes() as sizes:
                result = method(*bound.args)
            self._freed.deliver()

            arguments = {**arguments, "pickle_sizes": sizes}  # measured in place of the objects
            only_receives = "source" in arguments and "dest" not in arguments
            transfers = [] if only_receives else self._transfers(args[0], name, arguments)
            if not isinstance(result, MPI.Prequest):  # which sends each time that it is started
                self._count(transfers)

            if isinstance(result, MPI.Request):
                caller = traceback.extract_stack(limit=2)[0]
                line = f"{caller.filename}:{caller.lineno}"
                self._pending[id(result)] = Pending(result, line, transfers, buffer)
            return result

        return call

    def _prepare(self, name: str, arguments: dict[str, Any]) -> WatchedSend | DelayedReceive | None:
        """Adapt the arguments of a call, and return the buffer to follow until it completes."""
        if name == "irecv" and arguments["buf"] is None:
            arguments["buf"] = IRECV_BYTES

        # For PROC_NULL, mpi4py does not look at the message.
        if name == "Irecv" and arguments["source"] != MPI.PROC_NULL:
            receive = DelayedReceive(self._loopback, arguments["buf"])
            arguments["buf"] = [receive.inbox, MPI.PACKED]
            return receive
        is_read_later = name[0] == "I" and "dest" in arguments and "replace" not in name
        if is_read_later and arguments["dest"] != MPI.PROC_NULL:
            return WatchedSend(self._loopback, message_of(arguments))
        return None

    def _checking(self, method: Method, name: str) -> Method:
        """Return a method of requests that checks their send buffers, and delivers what arrived."""

        def call(*args: Any, **kwargs: Any) -> object:
            first = args[0] if args else kwargs.get("requests")
            known = self._known(first if isinstance(first, Collection) else [first])
            for request, pending in known:
                if isinstance(pending.buffer, WatchedSend) and pending.buffer.has_changed():
                    raise BufferError(
                        f"the buffer sent at {pending.line} was changed before {name}, while MPI "
                        "may still read it: wait first, or send a copy"
                    )
                if name.lower() == "free" and isinstance(pending.buffer, DelayedReceive):
                    self._freed.take(request, self._pending.pop(id(pending.request)))
                    self._freed.deliver()
                    return None
                if name.startswith("Start"):
                    self._count(pending.transfers)

            result = method(*args, **kwargs)
            self._freed.deliver()
            for request, pending in known:
                if not request:
                    pending.release()
                    self._pending.pop(id(pending.request), None)
                elif name.lower().startswith("get_status") and is_complete(request):
                    pending.release()
            return result

        return call

    def _known(self, requests: Collection[object]) -> list[tuple[MPI.Request, Pending]]:
        """Pair the requests that the program made, or its copies of them, with their records."""
        pairs = {}
        copies = []
        for request in requests:
            if isinstance(request, MPI.Request) and request:
                if id(request) in self._pending:
                    pairs[id(request)] = request, self._pending[id(request)]
                else:
                    copies.append(request)

        # Requests that completed at once may share a handle, so each record is taken only once.
        for copy in copies:
            for key, pending in self._pending.copy().items():
                if pending.request == copy and key not in pairs:
                    pairs[key] = copy, pending
                    break
        return list(pairs.values())

    def _count(self, transfers: list[Transfer]) -> None:
        for sender, receiver, nbytes in transfers:
            if sender != receiver:
                with self._loopback.lock:  # the program may send in several threads
                    self._nbytes[sender, receiver] += nbytes + HEADER_BYTES

    def _transfers(self, comm: Any, name: str, arguments: Arguments) -> list[Transfer]:
        """Return what a call on a communicator or window moves, between ranks of the program."""
        group = comm.remote_group if getattr(comm, "is_inter", False) else comm.group
        addressed = receivers_of(comm, name.lower(), arguments, group.size)
        has_receiver = max(addressed, default=-1) >= 0
        peers = len(addressed)
        sent, fetched = self._sizes(comm, name, arguments, peers) if has_receiver else ([], [])

        transfers = []
        for sizes in sent, fetched:
            for rank, nbytes in zip(addressed, sizes, strict=False):
                is_left_out = nbytes == 0 and "recvbuf" in arguments and "dest" not in arguments
                if rank >= 0 and not is_left_out:  # neither PROC_NULL nor ROOT
                    (peer,) = group.Translate_ranks([rank], self._group)
                    sender, receiver = (self._rank, peer) if sizes is sent else (peer, self._rank)
                    transfers.append((sender, receiver, nbytes))
        group.Free()
        return transfers

    def _sizes(
        self, comm: Any, name: str, arguments: Arguments, peers: int
    ) -> tuple[list[int], list[int]]:
        """Return the bytes that a call sends to each peer, and those that it fetches from each.

        It fetches what the sender cannot count, since only the receiver knows the size.
        """
        size_of = self._loopback.size_of
        if name in ("Get", "Rget"):
            return [], [size_of(arguments["origin"])]
        if "result" in arguments:  # of an atomic operation on a window
            only_reads = "op" in arguments and arguments["op"] == MPI.NO_OP
            nbytes = size_of(arguments["result"])
            return [] if only_reads else [nbytes], [nbytes]
        if "recvcounts" in arguments and arguments["recvcounts"] is None:
            return [], [size_of(arguments["recvbuf"])] * peers
        return self._sent(comm, name, arguments, peers), []

    def _sent(self, comm: Any, name: str, arguments: Arguments, receivers: int) -> list[int]:
        """Return the bytes of a call's message that go to each of its receivers."""
        if name.islower():  # these methods pickle; a reduction also pickles its partial results
            sizes: list[int] = arguments["pickle_sizes"]
            return sizes[-receivers:] if is_divided(name) else sizes[:1] * receivers

        message = message_of(arguments)
        has_vectors = bool(re.search("(gather|scatter|alltoall)[vw]", name.lower()))
        blocks_of = partial(block_sizes, self._loopback, has_vectors=has_vectors)
        is_collective = "recvbuf" in arguments and "dest" not in arguments
        if is_collective and (message is None or message is MPI.IN_PLACE):
            message = arguments["recvbuf"]
            if "gather" in name.lower():  # each gets this rank's block
                return [blocks_of(message, comm.size)[comm.rank]] * receivers

        if "recvcounts" in arguments:  # the message's own count is their sum
            layout = layout_of(message, has_vectors=False)
            return blocks_of(layout._replace(counts=arguments["recvcounts"]), receivers)
        if "partitions" in arguments:
            return [sum(blocks_of(message, arguments["partitions"]))]
        if is_divided(name):
            return blocks_of(message, receivers)
        return [self._loopback.size_of(message)] * receivers
