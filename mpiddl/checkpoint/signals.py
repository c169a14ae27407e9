"""Defer termination signals until a checkpoint is written.

Launchers signal a rank's whole process group, which includes the workers of a data loader. These
must outlive a preemption signal, or the rank fails before it saves. Forked workers are
protected here, and all others in system/child_processes.py.
"""

import os
import signal
import threading
import time
from typing import Any

DEFERRED_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2)
PREEMPTION_SIGNALS = (signal.SIGUSR1, signal.SIGUSR2)
DEBOUNCE_SECONDS = 1.0  # a terminal and a launcher may both deliver one Ctrl-C

_listeners: list[Signals] = []
_protectors: set[Signals] = set()
_previous: dict[int, Any] = {}  # the handlers from before the first listener


class Signals:
    """Records the first termination signal in `received`. A later Ctrl-C interrupts at once."""

    def __init__(self) -> None:
        self.received = 0
        self.received_at = 0.0

    @property
    def installed(self) -> bool:
        """Whether signals are being recorded."""
        return self in _listeners

    def protect_children(self) -> None:
        """Make the processes that are forked from now on ignore preemption signals."""
        _protectors.add(self)

    def install(self) -> None:
        """Start recording, unless this is not the main thread."""
        if not self.installed and threading.current_thread() is threading.main_thread():
            self.protect_children()
            _listeners.append(self)
            if not _previous:
                for number in DEFERRED_SIGNALS:
                    _previous[number] = signal.signal(number, _handle_signal)

    def restore(self) -> None:
        """Stop recording; the last listener reinstalls the previous handlers."""
        _protectors.discard(self)
        if self.installed and threading.current_thread() is threading.main_thread():
            _listeners.remove(self)
            if not _listeners:
                _reset()

    def deliver(self) -> None:
        """After `restore`, pass on a request to terminate that came too late for a checkpoint."""
        if self.received in (signal.SIGTERM, signal.SIGINT) and not _listeners:
            signal.raise_signal(self.received)


def _handle_signal(number: int, frame: object) -> None:
    for listener in _listeners:
        if not listener.received:
            listener.received = number
            listener.received_at = time.monotonic()
        elif number == signal.SIGINT and time.monotonic() - listener.received_at > DEBOUNCE_SECONDS:
            raise KeyboardInterrupt


def _reset() -> None:
    _listeners.clear()
    while _previous:
        number, handler = _previous.popitem()
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def _reset_in_child() -> None:
    """Let a parent terminate its forked workers, but let them outlive a preemption signal."""
    _reset()
    if _protectors:
        for number in PREEMPTION_SIGNALS:
            signal.signal(number, signal.SIG_IGN)


os.register_at_fork(after_in_child=_reset_in_child)
