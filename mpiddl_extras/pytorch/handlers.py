"""Hold the script's signal handlers back while the training state is between two whole states.

Python runs a handler between any two instructions. One that saves or exits within a step or an
exchange would find half of it done, so it runs when that ends. The other ranks may never come,
having exited from their own handlers; so a rank that waits runs its handlers after `PATIENCE`.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType

from mpiddl.checkpoint import signals

PATIENCE = 10.0  # seconds; a third of what Slurm and torchrun leave after SIGTERM
SIGNALS = (*signals.DEFERRED_SIGNALS, signal.SIGALRM, signal.SIGHUP, signal.SIGXCPU)

_holders: set[object] = set()
_handlers: dict[int, Callable[[int, FrameType | None], object]] = {}  # the script's, while held
_received: dict[int, float] = {}  # when each signal arrived


def on_main_thread() -> bool:
    """Return whether this is the thread that trains, rather than one that saves or logs."""
    return threading.current_thread() is threading.main_thread()


def _record(number: int, frame: FrameType | None) -> None:
    _received.setdefault(number, time.monotonic())


def hold(holder: object) -> None:
    """Hold the handlers back until `holder` releases them."""
    if not on_main_thread():
        return
    for number in () if _holders else SIGNALS:
        handler = signal.getsignal(number)
        if callable(handler) and handler is not signal.default_int_handler:
            if getattr(handler, "__module__", "") != signals.__name__:  # which defers by itself
                _handlers[number] = handler
                signal.signal(number, _record)
    _holders.add(holder)


def release(holder: object) -> None:
    """End the hold of `holder`, if any; after the last one, run the handlers that are due."""
    if holder in _holders and on_main_thread():
        _holders.remove(holder)
        if not _holders:
            _reinstall()
            run_pending()


def _reinstall() -> None:
    while _handlers:
        number, handler = _handlers.popitem()
        if signal.getsignal(number) is _record:
            signal.signal(number, handler)


@contextmanager
def held() -> Iterator[None]:
    """Hold the handlers back within the block."""
    holder = object()
    hold(holder)
    try:
        yield
    finally:
        release(holder)


def are_held() -> bool:
    """Return whether a step or an exchange is under way, which a handler can only interrupt."""
    return bool(_holders)


def are_pending(seconds: float = 0.0) -> bool:
    """Return whether a handler has been held back for at least `seconds`."""
    arrivals = list(_received.values())
    return bool(arrivals) and time.monotonic() - min(arrivals) >= seconds and on_main_thread()


def run_pending(seconds: float = 0.0) -> None:
    """Run the handlers that have been held back for at least `seconds`."""
    while are_pending(seconds):
        number = next(iter(_received))
        del _received[number]
        handler = _handlers.get(number) or signal.getsignal(number)
        if callable(handler):
            handler(number, sys._getframe())


def run_overdue() -> None:
    """Run the handlers that cannot wait any longer for the other ranks."""
    run_pending(PATIENCE)


os.register_at_fork(after_in_child=_reinstall)
