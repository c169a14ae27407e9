"""Defer termination signals until a checkpoint is written."""

from __future__ import annotations

import signal
import threading
import time
from typing import Any

__all__ = ["Signals"]

DEFERRED = (signal.SIGTERM, signal.SIGINT, signal.SIGUSR1, signal.SIGUSR2)
REPEATED_AFTER = 1.0  # seconds; a terminal and a launcher may both deliver one Ctrl-C


class Signals:
    """Records the first termination signal in `received`. A later Ctrl-C interrupts at once."""

    def __init__(self) -> None:
        self.received, self._when = 0, 0.0
        self._previous: dict[int, Any] = {}

    def install(self) -> None:
        """Install the handlers, unless that has been done or this is not the main thread."""
        if not self._previous and threading.current_thread() is threading.main_thread():
            self._previous = {number: signal.signal(number, self._handle) for number in DEFERRED}

    def restore(self) -> None:
        """Reinstall the previous handlers."""
        if threading.current_thread() is threading.main_thread():
            for number, handler in self._previous.items():
                signal.signal(number, signal.SIG_DFL if handler is None else handler)
            self._previous = {}

    def _handle(self, number: int, frame: object) -> None:
        if not self.received:
            self.received, self._when = number, time.monotonic()
        elif number == signal.SIGINT and time.monotonic() - self._when > REPEATED_AFTER:
            raise KeyboardInterrupt
