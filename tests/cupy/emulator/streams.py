"""Streams and events. No stream waits for another unless it is told to, as with PyTorch's."""

import threading
from collections import defaultdict, deque

import numpy as np

from tests.cupy.mock_runtime import _gpu, _record

NOT_READY = 600  # cudaErrorNotReady
LEGACY_HANDLE = 1  # the null stream under another name
PER_THREAD_HANDLE = 2  # another stream in each thread

errors: list[int] = []  # of kernels; every later synchronization returns the first
_lock = threading.RLock()


class Stream:
    """A queue of functions, of which `completed` have run."""

    def __init__(self):
        self.pending = deque()
        self.completed = 0

    @property
    def submitted(self):
        return self.completed + len(self.pending)

    def run(self, until=None):
        """Complete the first `until` functions, by default all; return CUDA's status."""
        with _lock, np.errstate(all="ignore"):
            while self.completed < (self.submitted if until is None else until):
                self.completed += 1
                self.pending.popleft()()
        return errors[0] if errors else 0


_streams: dict[tuple[int, int | threading.Thread], Stream] = defaultdict(Stream)
_events: dict[int, tuple[Stream, int]] = {}  # the stream, and its length at the record


def find(handle):
    """Return the stream `handle` of the current GPU."""
    if handle == PER_THREAD_HANDLE:
        return _streams[_gpu(), threading.current_thread()]
    return _streams[_gpu(), 0 if handle == LEGACY_HANDLE else handle]


def enqueue(handle, work):
    with _lock:
        find(handle).pending.append(work)


def run_all():
    return max([stream.run() for stream in list(_streams.values())], default=0)


def synchronize(handle, *_):
    _record("synchronize", handle)
    return find(handle).run()


def _synchronize_device(*_):
    _record("synchronize")
    return run_all()


def _record_event(event, handle, *_):
    with _lock:
        _events[event] = find(handle), find(handle).submitted


def _query_event(event, *_):
    stream, position = _events[event]
    return NOT_READY if stream.completed < position else 0


def _synchronize_event(event, *_):
    _record("synchronize")
    stream, position = _events[event]
    return stream.run(position)


def _wait_for_event(handle, event, *_):
    stream, position = _events[event]
    enqueue(handle, lambda: stream.run(position))


HANDLERS = {
    "cudaStreamSynchronize": synchronize,
    "cudaDeviceSynchronize": _synchronize_device,
    "cudaEventRecord": _record_event,
    "cudaEventQuery": _query_event,
    "cudaEventSynchronize": _synchronize_event,
    "cudaStreamWaitEvent": _wait_for_event,
}
