"""A limit on the CPU time of a block of Python code.

Signals reach only the main thread, and an MPI rank must not fork. So a watchdog thread raises the
exception in the thread that runs the block.
"""

import ctypes
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager

POLL_SECONDS = 0.05


class OutOfTime(BaseException):
    """The limit has passed. Like KeyboardInterrupt, this gets through `except Exception`."""


@contextmanager
def cpu_time_limit(seconds: float) -> Iterator[None]:
    """Raise OutOfTime in the block once it has used `seconds` of CPU time."""
    thread = threading.get_ident()
    clock = time.CLOCK_PROCESS_CPUTIME_ID
    if hasattr(time, "pthread_getcpuclockid"):  # macOS lacks it
        clock = time.pthread_getcpuclockid(thread)
    deadline = time.clock_gettime(clock) + seconds
    finished = threading.Event()

    def watch() -> None:
        while not finished.wait(POLL_SECONDS):
            if time.clock_gettime(clock) > deadline:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(
                    ctypes.c_ulong(thread), ctypes.py_object(OutOfTime)
                )
                return

    watchdog = threading.Thread(target=watch, daemon=True)
    watchdog.start()
    try:
        yield
    finally:
        finished.set()
        watchdog.join()  # a late exception arrives here, still inside the caller's `with`
