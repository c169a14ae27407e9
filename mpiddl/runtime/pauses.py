"""Pause sessions while their worker waits in another collective call of mpiddl.

Other workers may have more steps to take before they come to that call. Under a staleness bound or
a quorum, those steps would wait for this worker, which waits for them.
"""

import threading
from collections.abc import Collection, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Protocol

from mpiddl.comm.engine import Handle, Task
from mpiddl.errors import MpiddlError
from mpiddl.runtime.coordinator import WAIT, Coordinator
from mpiddl.runtime.driver import Driver
from mpiddl.system.traits import ArchitectureTraits


class Session(Protocol):
    """What a pause needs of a `mpiddl.runtime.session.Session`."""

    _driver: Driver
    _coordinator: Coordinator
    _allows_pauses: bool
    _thread: threading.Thread
    _worker_ranks: frozenset[int]  # in COMM_WORLD


@contextmanager
def paused(sessions: Iterable[Session], ranks: Collection[int], action: str) -> Iterator[None]:
    """Enclose a collective call of the `ranks` of COMM_WORLD; its end waits for all of them."""
    pauses = {}
    for session in sessions:
        if session._thread is not threading.current_thread():  # that one may hold the lock for long
            continue
        driver = session._driver
        with driver.lock:
            if _needs_pause(session, ranks):
                task = driver.call(session._coordinator.pause, action)
                pauses[session] = driver.call(driver.engine.start, task, "a pause")
    yield

    for session, pause in pauses.items():
        driver = session._driver
        try:
            driver.wait_untimed(_wait_for(pause), "a collective call")
        except MpiddlError as error:
            if error is not session._coordinator.failure:  # which the session's next call raises
                raise


def meet(sessions: Iterable[Session], ranks: Collection[int]) -> None:
    """Pause until all workers of `sessions` have come to a collective call of `ranks`."""
    with paused(sessions, ranks, WAIT):
        pass


@contextmanager
def excused(sessions: Iterable[Session], ranks: Collection[int]) -> Iterator[None]:
    """Enclose a collective call in which rounds with backup workers close without this worker.

    The slow workers have skipped rounds, so they need further ones even for equally many steps.
    Unlike a pause, this waits for nobody: a dedicated server may not be in `serve` yet.
    """
    with ExitStack() as on_return:
        for session in sessions:
            core = session._coordinator.core
            is_own = core.is_worker and session._thread is threading.current_thread()
            backups = ArchitectureTraits(core.variant.architecture).backup
            if is_own and backups:
                _announce_limit(session, ranks, core.clock)
                planned_rounds = core.recorder.worker_rounds[core.comm.rank]
                on_return.callback(_announce_limit, session, ranks, planned_rounds)
        yield


def _announce_limit(session: Session, ranks: Collection[int], rounds: int) -> None:
    """Tell all ranks to wait for no more than so many `rounds` of this worker."""
    with session._driver.lock:
        if _needs_pause(session, ranks):
            session._driver.call(session._coordinator.announce, "limit", rounds)


def _needs_pause(session: Session, ranks: Collection[int]) -> bool:
    is_training = session._driver.error is None and not session._coordinator.finished
    # One of its tasks may run the user's code, such as a `state_dict` during a save.
    tasks = (handle.task for handle in session._driver.engine.unfinished)
    is_within_task = any(getattr(task, "gi_running", False) for task in tasks)
    return (
        session._allows_pauses
        and is_training
        and not is_within_task
        and session._worker_ranks.issubset(ranks)
    )


def _wait_for(pause: Handle[None]) -> Task[None]:
    yield lambda: pause.done
