"""Find what a repeated call leaves behind while the cycle collector is off."""

import gc
import os
import threading
import tracemalloc
from collections import Counter
from functools import partial

import numpy as np
from mpi4py import MPI

from tests.sampling import sweep

REPETITIONS = sweep(quick=2, full=25)  # in each of two intervals
WARM_UP = 2  # calls that fill caches
# More than the process has ever used at a time, since MPI hands out its freed handles first.
FREE_COMMUNICATORS = 100
FREE_REQUESTS = 20_000
# The standard library's JSON encoder and `ast.literal_eval` leave small cycles of their own.
COUNTED_PACKAGES = "mpiddl", "mpiddl_extras", "mpi4py", "torch"


def _highest_handle(create, free, count):
    """Return a number that rises with each handle that stays in use; MPI reuses the others."""
    handles = [create() for _ in range(count)]
    highest = max(handle.py2f() for handle in handles)
    for handle in reversed(handles):
        free(handle)
    return highest


def _holdings():
    held = Counter()
    for kind, count in Counter(map(type, gc.get_objects())).items():
        if str(kind.__module__).startswith(COUNTED_PACKAGES):
            held[kind.__qualname__] += count

    arrays = tracemalloc.DomainFilter(True, np.lib.tracemalloc_domain)
    held["arrays"] = len(tracemalloc.take_snapshot().filter_traces([arrays]).traces)
    held["files"] = len(os.listdir("/dev/fd"))
    held["threads"] = threading.active_count()

    # A window has a communicator of its own.
    held["communicators"] = _highest_handle(MPI.COMM_SELF.Dup, MPI.Comm.Free, FREE_COMMUNICATORS)

    # Open MPI numbers a request only when asked to, so a leaked one shows under MPICH alone.
    new_request = partial(MPI.COMM_SELF.Recv_init, bytearray())
    held["requests"] = _highest_handle(new_request, MPI.Request.Free, FREE_REQUESTS)
    return held


def _holdings_after(call, times):
    for _ in range(times):
        call()
    return _holdings()


def leaks(call):
    """Return the kinds of objects, files and handles of which each `call()` leaves one or more.

    An ending thread or a message in flight may still hold some objects of the last call. So a kind
    must grow in two intervals.
    """
    gc.disable()
    tracemalloc.start()
    try:
        first = _holdings_after(call, WARM_UP)
        second = _holdings_after(call, REPETITIONS)
        third = _holdings_after(call, REPETITIONS)
    finally:
        tracemalloc.stop()
        gc.enable()
    least_growth = (second - first) & (third - second)
    return {kind for kind, count in least_growth.items() if count >= REPETITIONS}
