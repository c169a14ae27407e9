"""What the script's other threads might call, judged by the modules that they are running."""

import site
import sys
import sysconfig
import threading
import traceback
from collections.abc import Callable, Mapping
from pathlib import Path
from types import FrameType
from typing import TypeAlias

ModuleGlobals: TypeAlias = Mapping[str, object]


def on_main_thread() -> bool:
    """Return whether the caller runs in the main thread."""
    return threading.current_thread() is threading.main_thread()


def other_thread_may_call_mpiddl() -> bool:
    """Return whether a thread other than the main one might call mpiddl."""
    return _has_other_thread(_uses_mpiddl)


def other_thread_may_call_mpi() -> bool:
    """Return whether a thread other than the main one might use the script's communicators."""
    return _has_other_thread(_may_hold_communicator)


def _has_other_thread(is_relevant: Callable[[ModuleGlobals], bool]) -> bool:
    """Return whether a second thread has work; a daemon counts only inside a relevant module."""
    for thread in threading.enumerate():
        if thread is threading.main_thread():
            continue

        innermost = sys._current_frames().get(thread.ident or 0)
        if innermost and _is_idle_pool_worker(innermost):
            continue  # only a thread that counts can give it work

        frames = traceback.walk_stack(innermost) if innermost else ()
        if not thread.daemon or any(is_relevant(frame.f_globals) for frame, _ in frames):
            return True
    return False


def _is_idle_pool_worker(innermost: FrameType) -> bool:
    """Return whether this frame is of a `ThreadPoolExecutor` that waits on an empty queue."""
    if innermost.f_globals.get("__name__") != "concurrent.futures.thread":
        return False

    queue = innermost.f_locals.get("work_queue")
    return queue is not None and queue.empty() and innermost.f_locals.get("work_item") is None


def _uses_mpiddl(module: ModuleGlobals) -> bool:
    return module.get("__name__") == "__main__" or "mpiddl" in module


def _may_hold_communicator(module: ModuleGlobals) -> bool:
    """Return whether `module` is the user's own, or a library that imports mpiddl or MPI."""
    if str(module.get("__name__")).startswith("mpiddl."):
        return False  # our threads use only our duplicates
    if _uses_mpiddl(module) or "MPI" in module:
        return True

    file = module.get("__file__")  # generated code has none
    libraries = [sysconfig.get_path("stdlib"), site.getusersitepackages(), *site.getsitepackages()]
    return isinstance(file, str) and not any(map(Path(file).is_relative_to, libraries))
