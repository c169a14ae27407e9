"""Progress of a proof, whose length is not known beforehand."""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event, Thread

from mpiddl.system.inputs.errors import escaped

INTERVAL = 10  # seconds; a proof with the default options ends before its first line


@contextmanager
def heartbeat(task: str) -> Iterator[None]:
    """While the block runs, print `task` and its seconds to stderr at every INTERVAL."""
    start = time.monotonic()
    is_done = Event()

    def report() -> None:
        while not is_done.wait(INTERVAL):
            print(escaped(f"  [{task}: {time.monotonic() - start:.0f} s]"), file=sys.stderr)

    thread = Thread(target=report, daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_done.set()
        thread.join()
