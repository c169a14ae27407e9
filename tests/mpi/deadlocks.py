"""Provoke deadlocks without waiting long, and without ending the tests' job."""

import threading

import mpiddl
from mpiddl.runtime import deadlock, shutdown


def check_at_once(monkeypatch) -> list[mpiddl.Deadlock]:
    """Make every wait count as long; return the errors that would have ended the job."""
    for constant in ("CHECK_INTERVAL", "DELAY", "SETTLING_TIME"):
        monkeypatch.setattr(deadlock, constant, 0)

    all_threads = threading.enumerate
    of_earlier_tests = set(all_threads()) - {threading.main_thread()}
    monkeypatch.setattr(threading, "enumerate", lambda: list(set(all_threads()) - of_earlier_tests))

    errors = []
    monkeypatch.setattr(shutdown, "end_job", lambda error, comm=None: errors.append(error))
    return errors


def error_of_rank_0(comm, session, overrun) -> str:
    """Return the Deadlock that `overrun` raises on rank 0, while the others are in an allreduce."""
    message = ""
    try:
        with session:
            try:
                overrun()
            except mpiddl.Deadlock as error:
                message = str(error)
            mpiddl.allreduce(0.0, comm, collective="auto")  # rank 0 frees the others
            raise InterruptedError
    except InterruptedError:
        return comm.allgather(message)[0]
