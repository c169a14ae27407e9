"""Collective error handling: all ranks exit with one message and one exit code.

Under plain `mpirun -np 4 python train.py`, a rank that raises or calls `sys.exit` leaves the others
hanging. On leaving `guard`, the ranks exchange their outcomes (normal, SystemExit, interrupt,
mpiddl error or crash) without busy-waiting. A rank that finished normally waits indefinitely; any
other waits `GRACE_PERIOD` seconds.

    all ranks arrive   the lowest rank with the worst outcome reports it; all use its exit code
    timeout            the rank reports its error and its number, and aborts the job

Exit codes: 2 for a ConfigurationError, as for bad usage; 1 for other errors; 130 when interrupted.
"""

import atexit
import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import ContextDecorator
from enum import IntEnum
from math import inf
from types import TracebackType
from typing import NamedTuple, NoReturn
lazy import traceback

import numpy as np
from mpi4py import MPI

from mpiddl.comm.out_of_band import wait_with_backoff
from mpiddl.errors import ConfigurationError, MpiddlError, PeerFailed
from mpiddl.system.launcher import (
    error_message,
    exit_code,
    library_name,
    mismatch_error,
)

OUTPUT_DELAY = 0.3  # seconds for the launcher to forward output
GRACE_PERIOD = 2.0  # seconds that a failed rank waits for the others


class Outcome(IntEnum):
    """The outcome of the guarded block on one rank, in order of severity."""

    SUCCESS = 0
    SYSTEM_EXIT = 1
    INTERRUPTED = 2
    MPIDDL_ERROR = 3
    CRASHED = 4


def duplicate(comm: MPI.Intracomm) -> MPI.Intracomm:
    """Return a duplicate of `comm` whose errors raise; collective, waits without spinning."""
    if not MPI.Is_initialized() or MPI.Is_finalized():
        raise ConfigurationError("MPI is not running: call MPI.Init() before, MPI.Finalize() after")
    if MPI.Query_thread() < MPI.THREAD_SERIALIZED and not MPI.Is_thread_main():
        raise ConfigurationError(
            "only the thread that initialised MPI may use mpiddl: set MPI4PY_RC_THREAD_LEVEL="
            "serialized, or call from that thread"
        )
    if comm == MPI.COMM_NULL:
        raise ConfigurationError(
            "this communicator is closed, or this rank is in none of its groups (MPI.COMM_NULL): "
            "create a new one, or call only from member ranks"
        )

    copy, request = comm.Idup()
    wait_with_backoff(request)
    copy.Set_errhandler(MPI.ERRORS_RETURN)
    return copy


def check_launcher(size: int) -> None:
    """Check that the launcher and the MPI library report the same number of ranks.

    `size` is the size of MPI.COMM_WORLD. Raises ConfigurationError if they differ, as when MPICH's
    mpirun starts a program that uses Open MPI's library: every process is then rank 0 of 1.
    """
    if message := mismatch_error(size, library_name(MPI.Get_library_version())):
        raise ConfigurationError(message)


class guard(ContextDecorator):
    """Context manager or decorator that terminates all ranks if one fails.

    Collective on entry and on normal exit; `python -m mpi4py` is not needed. After a failure on any
    rank, all ranks raise SystemExit or the job is aborted. With `reraise`, the exceptions propagate
    instead if every rank raised. `comm`, by default COMM_WORLD, is duplicated.

    The others get `exit_grace` more seconds, in which they may save, if a rank calls `sys.exit`
    or the program handles SIGTERM.

    >>> with mpiddl.guard():
    ...     weights = np.linalg.solve(np.eye(2), np.ones(2))  # if one rank raises here,
    ...     print(mpiddl.allreduce(weights))  # the others do not wait here forever
    [1. 1.]
    """

    def __init__(
        self, comm: MPI.Intracomm | None = None, *, reraise: bool = False, exit_grace: float = 0.0
    ) -> None:
        self._exit_grace = exit_grace
        self._comm = comm
        self._reraise = reraise

    def __enter__(self) -> None:
        self._guard_comm = duplicate(MPI.COMM_WORLD if self._comm is None else self._comm)
        try:
            check_launcher(MPI.COMM_WORLD.size)
        except ConfigurationError as error:
            self.__exit__(type(error), error, None)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self._exchange_outcomes(error)
        except KeyboardInterrupt:
            _abort(130)

    def _exchange_outcomes(self, error: BaseException | None) -> None:
        rank = self._guard_comm.rank
        size = self._guard_comm.size
        outcome, code = _outcome(error)
        is_consequence = bool(self._exit_grace) and isinstance(error, PeerFailed)
        local = np.array(_RankExit(rank, outcome, code, is_consequence), dtype=np.int64)
        outcomes = np.empty((size, local.size), dtype=np.int64)
        request = self._guard_comm.Iallgather(local, outcomes)

        # Wait for the other ranks, or end the job without them.
        limit = inf if outcome is Outcome.SUCCESS else GRACE_PERIOD
        if is_consequence:  # the rank that left first decides when the job ends
            limit += self._exit_grace + GRACE_PERIOD
        elif outcome is Outcome.SYSTEM_EXIT or callable(signal.getsignal(signal.SIGTERM)):
            limit += self._exit_grace
        if not wait_with_backoff(request, limit):
            if isinstance(error, SystemExit):
                error = SystemExit(f"mpiddl: rank {rank} of {size} exited early: {error.code or 0}")
            _report(error, f" on rank {rank} of {size}")
            _abort(code or 1)

        # Of equally bad causes, `max` takes the first, which is the lowest rank's.
        exits = [_RankExit(*row) for row in outcomes.tolist()]
        causes = [one for one in exits if one.code and not one.is_consequence]
        worst = max(causes or exits, key=lambda one: (one.outcome, one.code))
        have_all_raised = all(one.outcome != Outcome.SUCCESS for one in exits)
        if worst.outcome == Outcome.SUCCESS or (self._reraise and have_all_raised):
            self._guard_comm.Free()
            return

        has_crashed = worst.outcome == Outcome.CRASHED
        if rank == worst.rank:
            _report(error, f" on rank {rank} of {size}" if has_crashed else "")

        # Open MPI kills the job at the first nonzero exit, so wait until the message is printed.
        wait_with_backoff(self._guard_comm.Ibarrier(), GRACE_PERIOD)
        if has_crashed:
            time.sleep(0 if rank == worst.rank else GRACE_PERIOD)
            _abort(worst.code)
        raise SystemExit(worst.code) from None


def before_finalize(function: Callable[[], None]) -> None:
    """Call `function` at the start of MPI.Finalize(), while MPI is still usable."""
    MPI.COMM_SELF.Set_attr(MPI.Comm.Create_keyval(delete_fn=lambda *_: function()), None)


def abort_at_exit(error: MpiddlError) -> None:
    """Abort in place of MPI_Finalize, which would wait for ranks that know nothing of `error`."""

    def abort() -> None:
        _report(error, "")
        _abort(exit_code(error))

    atexit.register(abort)
    before_finalize(abort)


def _abort(code: int) -> NoReturn:
    """Abort the job and never return; MPI_Abort may return, as it only signals the launcher."""
    MPI.COMM_WORLD.Abort(code)
    time.sleep(GRACE_PERIOD)
    os._exit(code)


class _RankExit(NamedTuple):
    """How one rank has left the guard."""

    rank: int
    outcome: int
    code: int
    is_consequence: int  # 1 if another rank's failure has caused it


def _outcome(error: BaseException | None) -> tuple[Outcome, int]:
    if error is None:
        return Outcome.SUCCESS, 0
    if isinstance(error, SystemExit):
        if error.code is None:
            return Outcome.SYSTEM_EXIT, 0
        return Outcome.SYSTEM_EXIT, error.code & 0xFF if isinstance(error.code, int) else 1
    if isinstance(error, KeyboardInterrupt):
        return Outcome.INTERRUPTED, exit_code(error)
    if isinstance(error, MpiddlError):
        return Outcome.MPIDDL_ERROR, exit_code(error)
    return Outcome.CRASHED, 1


def _report(error: BaseException | None, where: str) -> None:
    """Print the reason for termination in a single call, including the exception's notes."""
    if isinstance(error, SystemExit):
        text = error.code if isinstance(error.code, str) else ""
    elif isinstance(error, KeyboardInterrupt | MpiddlError):
        text = error_message(error, where)
    else:
        assert error is not None
        text = f"mpiddl: failed{where}\n" + "".join(traceback.format_exception(error)).rstrip()
    sys.stdout.flush()
    if text:
        print(text, file=sys.stderr, flush=True)
        time.sleep(OUTPUT_DELAY)  # an abort may kill the launcher's pipes before it has read them
