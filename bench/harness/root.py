"""The communicator of a command, and file access, which only rank 0 performs."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from bench.output.files import check_folder, why_unwritable
from bench.output.ownership import Results, locked
from mpiddl.errors import ConfigurationError

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


_SINGLE_PROCESS = ContextVar("single_process", default=False)


class _SingleProcess:
    """The part of `MPICommunicator` that serial commands and simulations use, for one rank."""

    rank = 0
    size = 1
    library = "MPI"
    thread_level = "not used"

    def allgather(self, obj: object) -> list[Any]:
        return [obj]

    gather = allgather

    def scatter[T](self, objects: list[T]) -> T:
        return objects[0]

    def uncounted(self) -> _SingleProcess:
        return self


@contextmanager
def single_process() -> Iterator[None]:
    """Make `communicator` avoid MPI within this block."""
    token = _SINGLE_PROCESS.set(True)
    try:
        yield
    finally:
        _SINGLE_PROCESS.reset(token)


def communicator() -> AbstractContextManager[MPICommunicator]:
    """Open the communicator of all ranks, or of this process in `single_process`; collective."""
    if _SINGLE_PROCESS.get():
        return nullcontext(cast("MPICommunicator", _SingleProcess()))
    from mpiddl.comm.mpi import MPICommunicator  # deferred: initializes MPI

    return MPICommunicator()


def from_root[T](comm: MPICommunicator, function: Callable[[], T]) -> T:
    """Call `function` on rank 0 and return its result on all ranks; collective.

    A ConfigurationError that it raises is raised on every rank.
    """
    answer: Any = None
    if comm.rank == 0:
        try:
            answer = function(), None
        except ConfigurationError as error:
            answer = None, str(error)
    value, message = comm.allgather(answer)[0]
    if message is not None:
        raise ConfigurationError(message)
    return cast(T, value)


def require_writable(comm: MPICommunicator, file: Path | None) -> None:
    """Raise ConfigurationError on all ranks if rank 0 cannot write `file`; collective."""

    def probe() -> None:
        if file is not None and (reason := why_unwritable(file.parent, file.name)):
            raise ConfigurationError(reason)

    from_root(comm, probe)


def require_folder(comm: MPICommunicator, out: Path | None, results: Results) -> None:
    """Raise ConfigurationError on all ranks unless rank 0 may write its `results`; collective."""
    if out is not None:
        from_root(comm, partial(check_folder, out, results))


@contextmanager
def exclusive_folder(comm: MPICommunicator, out: Path | None) -> Iterator[None]:
    """Keep other runs out of `out`, or raise ConfigurationError on all ranks; collective."""
    with ExitStack() as held:
        if out is not None:
            from_root(comm, lambda: held.enter_context(locked(out)))
        yield
