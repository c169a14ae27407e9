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

REPETITIONS = sweep(quick=4, full=50)
WARM_UP = 2  # calls that fill caches
FREE_HANDLES = 100  # more than the calls use at a time
# The standard library's JSON encoder and `ast.literal_eval` leave small cycles of their own.
COUNTED_PACKAGES = "mpiddl", "mpi4py", "torch"


def _highest_handle(create, free):
    """Return a number that rises with each handle that stays in use; MPI reuses the others."""
    handles = [create() for _ in range(FREE_HANDLES)]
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
    held["communicators"] = _highest_handle(MPI.COMM_SELF.Dup, MPI.Comm.Free)

    # Open MPI numbers a request only when asked to, so a leaked one shows under MPICH alone.
    new_request = partial(MPI.COMM_SELF.Recv_init, bytearray())
    held["requests"] = _highest_handle(new_request, MPI.Request.Free)
    return held


def leaks(call):
    """Return the kinds of objects, files and handles of which each `call()` leaves one or more."""
    gc.disable()
    tracemalloc.start()
    try:
        for _ in range(WARM_UP):
            call()
        before = _holdings()
        for _ in range(REPETITIONS):
            call()
        growth = _holdings() - before
    finally:
        tracemalloc.stop()
        gc.enable()
    # Messages in flight and ending threads make the counts vary a little.
    return {kind for kind, count in growth.items() if count >= REPETITIONS}
