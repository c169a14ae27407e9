"""What becomes of open sessions when the script ends or finalizes MPI.

uncaught exception  The job is aborted, before Python waits for other threads: they may never end.
normal exit         Sessions are closed after the other threads have ended, which may be training.
MPI.Finalize()      Sessions are closed first, which also ends their progress threads.
"""

import atexit
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Any

from mpiddl.errors import ConfigurationError, MpiddlError

ABORT_DELAY = 1.0  # seconds for the other ranks to print their errors before the job is aborted

# A failed session stays here until all its ranks have left it, since MPI may still use its buffers.
open_sessions: list[Any] = []
# Those of rules, which serve no peers between their calls; each with what closes its optimizer.
open_communicators: dict[Any, Callable[[], None]] = {}
# The closed communicator of a failed session, by size. Its exception may yet end only some ranks.
_failed_communicators: dict[int, Any] = {}


def register(session: Any) -> None:
    """Add `session` to `open_sessions`."""
    open_sessions.append(session)
    _close_at_exit()


def register_communicator(comm: Any, close: Callable[[], None]) -> None:
    """Add `comm` to `open_communicators`."""
    open_communicators[comm] = close
    _close_at_exit()


def forget_failed(session: Any) -> None:
    """Remove a failed `session` that has been freed; an uncaught exception still ends the job."""
    open_sessions.remove(session)
    _failed_communicators[session.size] = session._comm


def _close_at_exit() -> None:
    _install_handlers()
    atexit.unregister(_close_all)  # run before the exit handlers registered so far
    atexit.register(_close_all)


@cache
def _install_handlers() -> None:
    from mpiddl.comm.guard import before_finalize  # lazy import: it initializes MPI

    before_finalize(_close_all)
    os.register_at_fork(after_in_child=open_sessions.clear)  # a child's exit does not end training
    os.register_at_fork(after_in_child=open_communicators.clear)
    os.register_at_fork(after_in_child=_failed_communicators.clear)
    with suppress(RuntimeError):  # the main thread has already ended
        import concurrent.futures.thread  # noqa: F401 (its handler joins threads, so must be older)

        threading._register_atexit(_abort_after_exception)  # type: ignore[attr-defined]


def _abort_after_exception() -> None:
    error = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
    for session in open_sessions:
        if error is not None and (advice := session._advice(error)):  # outside a `with` block
            sys.stderr.write(f"mpiddl: {advice}\n")
        if error is None and isinstance(session._driver.error, SystemExit):
            error = session._driver.error
    if error is not None:
        _abort(error)


def _close_all() -> None:
    _abort_after_exception()
    for session in open_sessions:
        if session._can_be_freed() and session._comm.running:
            with session._driver.lock:
                session._departures.announce_exit(str(session._coordinator.failure))

    handled = sys.exception()  # as in `finally: MPI.Finalize()`
    closers = [one.close for one in open_sessions if one._comm.running]
    closers += [close for comm, close in open_communicators.items() if comm.running]
    for close in closers:
        try:
            with suppress(SystemExit):  # stopped by a signal, with the checkpoint saved
                close()
        except MpiddlError as error:
            if handled is not None:
                traceback.print_exception(handled)
            end_job(error)


def end_job(error: MpiddlError, comm: Any = None) -> None:
    """Print `error`, and end the job if `comm` or a session has several ranks."""
    sys.stderr.write(f"mpiddl: error: {error}\n")  # at once, so that ranks' lines do not mix
    if comm is not None:
        _abort_ranks(comm, error)
    _abort(error)


def _abort(error: BaseException) -> None:
    """End the job, so that no rank hangs; a single rank is left to exit by itself."""
    for session in [one for one in open_sessions if one._comm.running]:
        session._abandon(error)
        _abort_ranks(session._comm, error)
    for comm in (*open_communicators, *_failed_communicators.values()):
        _abort_ranks(comm, error)


def _abort_ranks(comm: Any, error: BaseException) -> None:
    if comm.running and comm.size > 1:
        sys.stdout.flush()
        time.sleep(ABORT_DELAY)
        code = 2 if isinstance(error, ConfigurationError) else getattr(error, "code", 1)
        comm.abort(code if isinstance(code, int) and 0 < code < 256 else 1)
