"""What a message of mpi4py holds: a Python object, or the part of a buffer that it names.

A buffer may come with a count, a displacement and any datatype. Only MPI knows which bytes those
mean, so the grader reads and writes them by a message from a rank to itself.
"""

import gc
import io
import pickle
import pickletools
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, NamedTuple

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

Bytes = NDArray[np.uint8]
TypeSpec = MPI.Datatype | str | None  # None for the type of the buffer's entries

NUMBER_BYTES = 8  # of a Python number, however it is pickled
NUMBERS = "int", "int_or_bool", "bool", "float"  # as pickletools names them

_PICKLE_SIZES: ContextVar[list[int] | None] = ContextVar("pickle_sizes", default=None)

# Bound at import, since mpi4py's methods are wrapped while a program runs.
_SEND_INIT = MPI.Comm.Send_init
_RECV_INIT = MPI.Comm.Recv_init
_SEND = MPI.Comm.Send
_MPROBE = MPI.Comm.Mprobe
_MRECV = MPI.Message.Recv
_START = MPI.Prequest.Start
_WAIT = MPI.Request.Wait
_FREE = MPI.Request.Free


def held_bytes(data: bytes) -> int:
    """Return the bytes of the numbers, strings and buffers in a pickle."""
    nbytes = 0
    for opcode, value, _ in pickletools.genops(data):
        if isinstance(value, str | bytes | bytearray):
            nbytes += len(value)
        elif opcode.stack_after and opcode.stack_after[0].name in NUMBERS:
            nbytes += NUMBER_BYTES
    return nbytes


class ObjectSizer(pickle.Pickler):
    """Pickles an object into `data`, which holds `nbytes` besides its arrays' shapes and types."""

    def __init__(self, message: object, protocol: int | None = None) -> None:
        file = io.BytesIO()
        super().__init__(file, protocol)
        self._arrays: list[NDArray[Any] | np.generic] = []
        self.dump(message)
        self.data = file.getvalue()

        entry_bytes = sum(array.nbytes for array in self._arrays)
        description_bytes = held_bytes(pickle.dumps(self._arrays, protocol)) - entry_bytes
        self.nbytes = held_bytes(self.data) - description_bytes

    def reducer_override(self, part: object) -> Any:
        """Note NumPy's own arrays and scalars. A subclass may pickle anything."""
        is_numpys = type(part).__module__ == "numpy"
        if is_numpys and isinstance(part, np.ndarray | np.generic) and not part.dtype.hasobject:
            self._arrays.append(part)
        return NotImplemented


class MeasuredDumps:
    """Stands for mpi4py's serializer, since pickling an object again may give something else."""

    def __init__(self, dumps: Callable[..., bytes]) -> None:
        self.dumps = dumps

    def __call__(self, *args: Any, **kwargs: Any) -> bytes:
        """Serialize an object, and note its size if a call is being measured."""
        sizes = _PICKLE_SIZES.get()
        if sizes is None:
            return self.dumps(*args, **kwargs)

        with pickle_sizes():  # what the object pickles itself is no message
            if self.dumps is pickle.dumps and not kwargs:
                sizer = ObjectSizer(*args)
                sizes.append(sizer.nbytes)
                return sizer.data
            data = self.dumps(*args, **kwargs)

        sizes.append(len(data))
        if data[:1] == pickle.PROTO:  # the program's own serializer may write pickles too
            with suppress(ValueError):
                sizes[-1] = held_bytes(data)
        return data


def measure_pickles(*, enabled: bool) -> None:
    """Wrap or unwrap mpi4py's serializer, which a program may replace at any time."""
    referents = gc.get_referents(MPI.pickle)  # it has no attributes for these
    dumps, loads = (each for each in referents if callable(each) and each is not MPI.Pickle)
    if isinstance(dumps, MeasuredDumps) != enabled:
        dumps = MeasuredDumps(dumps) if enabled else dumps.dumps
        MPI.Pickle.__init__(MPI.pickle, dumps, loads, MPI.pickle.PROTOCOL, MPI.pickle.THRESHOLD)


@contextmanager
def pickle_sizes() -> Iterator[list[int]]:
    """Yield a list that gets the size of each object that mpi4py pickles in this thread."""
    measure_pickles(enabled=True)
    sizes: list[int] = []
    token = _PICKLE_SIZES.set(sizes)
    try:
        yield sizes
    finally:
        _PICKLE_SIZES.reset(token)


class Loopback:
    """A communicator on which one rank sends to itself, in one thread at a time."""

    def __init__(self) -> None:
        self.comm = MPI.COMM_SELF.Dup()
        self.lock = threading.Lock()

    def size_of(self, message: object) -> int:
        """Return the bytes that MPI sends for a buffer, with any count and datatype."""
        region = Region(self, message)
        nbytes = len(region.read())
        region.free()
        return nbytes


class Region:
    """The memory that a message names at the time of a call.

    Persistent requests hold it, since the program may then free its datatype or reuse its list.
    """

    def __init__(self, loopback: Loopback, message: Any, *, writable: bool = False) -> None:
        self._loopback = loopback
        self._receive = _RECV_INIT(loopback.comm, message, 0) if writable else None
        self._send = _SEND_INIT(loopback.comm, message, 0)

    def read(self) -> Bytes:
        """Return its bytes, in the order in which MPI sends them."""
        status = MPI.Status()
        with self._loopback.lock:
            _START(self._send)
            message = _MPROBE(self._loopback.comm, status=status)
            content = np.empty(status.Get_count(), np.uint8)
            _MRECV(message, [content, MPI.PACKED])
            _WAIT(self._send)
        return content

    def write(self, content: Bytes) -> None:
        """Replace the bytes that `read` returns, and no others."""
        assert self._receive is not None
        with self._loopback.lock:
            _START(self._receive)
            _SEND(self._loopback.comm, [content, MPI.PACKED], 0)
            _WAIT(self._receive)

    def free(self) -> None:
        """Let go of the memory."""
        _FREE(self._send)
        if self._receive is not None:
            _FREE(self._receive)


class Layout(NamedTuple):
    """The message of a collective, with None for what it leaves out."""

    buffer: object
    counts: Any  # for each block, or one for all
    displacements: Any
    datatypes: TypeSpec | Sequence[MPI.Datatype]


def layout_of(message: Any, *, has_vectors: bool) -> Layout:
    """Read a message as mpi4py does. `has_vectors` is for calls such as Scatterv and Alltoallw."""
    if not isinstance(message, list | tuple):
        return Layout(message, None, None, None)
    if len(message) == len(Layout._fields):
        return Layout(*message)

    buffer, second, *rest = message
    match second:
        case MPI.Datatype() | str() | [MPI.Datatype(), *_]:
            return Layout(buffer, None, None, message[1])

    has_type_per_block = bool(rest) and not isinstance(rest[0], TypeSpec)  # as in Alltoallw
    is_pair = has_type_per_block or isinstance(second, tuple if has_vectors else (tuple, list))
    counts, displacements = second if is_pair else (second, None)
    return Layout(buffer, counts, displacements, rest[0] if rest else None)


def block_sizes(
    loopback: Loopback, message: object, blocks: int, *, has_vectors: bool
) -> list[int]:
    """Return the bytes of each block of a message that a call divides, as Scatter does."""
    buffer, counts, displacements, datatypes = layout_of(message, has_vectors=has_vectors)
    if not isinstance(datatypes, TypeSpec):  # each block has its own
        counts = [1] * blocks if counts is None else counts
        return [int(count) * each.size for count, each in zip(counts, datatypes, strict=True)]

    def entry_bytes() -> int:
        if isinstance(datatypes, MPI.Datatype):
            return datatypes.size
        return loopback.size_of([buffer, 1, datatypes])

    if counts is None:  # the whole buffer, of which the first blocks may get one entry more
        total = loopback.size_of([buffer, None, None if has_vectors else displacements, datatypes])
        entries = total // entry_bytes() if total else 0
        counts = [len(range(block, entries, blocks)) for block in range(blocks)]

    size = entry_bytes() if np.any(counts) else 0  # an empty buffer has no entry to measure
    return [int(count) * size for count in np.resize(counts, blocks)]
