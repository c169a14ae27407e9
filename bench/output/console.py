"""Rank 0's console and the progress bar.

A rank cannot detect a terminal from its own output: MPICH always gives it a pipe, and Open MPI a
pseudo-terminal. Rank 0 therefore inspects the launcher's output. A terminal gets a live bar;
otherwise, or with TERM=dumb or NO_COLOR, progress is logged as plain lines. The bar never hides the
cursor, so nothing needs restoring after Ctrl-C. Only rank 0 calls `open_console`, which imports
rich; the other ranks use `Progress(None)`.
"""

import os
import shutil
import signal
import stat
import sys
import time
from contextlib import suppress
from functools import partial
from itertools import takewhile
from pathlib import Path
from threading import Event, Lock, Thread
from typing import TextIO

lazy from rich.console import Console
lazy from rich.control import Control
lazy from rich.segment import ControlType
lazy from rich.text import Text

# Process names as in /proc, truncated to 15 characters.
LAUNCHERS = {
    *("hydra_pmi_proxy", "hydra_bstrap_pr", "mpirun", "mpiexec", "mpiexec.hydra"),
    *("prterun", "prte", "prted", "orterun", "orted"),
}
DEFAULT_WIDTH = 100  # columns if the output is not a terminal
BAR_WIDTH = 30  # columns
REDRAW_SECONDS = 0.1  # minimum interval
MAX_SILENCE = 15.0  # seconds between the first dots of a line in a log
SILENT_SHARE = 0.15  # of the wait so far, between later dots; those of a day then fit on the line


def _ancestors() -> list[tuple[int, str]]:
    """Return the pid and name of this process and of its ancestors, from /proc."""
    ancestors: list[tuple[int, str]] = []
    pid = os.getpid()
    while pid > 1:
        name, _, rest = Path(f"/proc/{pid}/stat").read_text("utf-8", "replace").rpartition(")")
        ancestors.append((pid, name.partition("(")[2]))
        pid = int(rest.split()[1])
    return ancestors


def launcher_stdout() -> str:
    """Return the path of the outermost launcher's standard output.

    Falls back to this process's output if there is no launcher, an intermediate shell redirected
    the output, or /proc is unavailable.
    """
    own_stdout = "/dev/stdout"
    try:
        ancestors = _ancestors()
        first = next(i for i, (_, name) in enumerate(ancestors) if name in LAUNCHERS)
        inherited = os.readlink(f"/proc/{ancestors[first - 1][0]}/fd/1")
        if os.readlink("/proc/self/fd/1") != inherited or stat.S_ISREG(os.fstat(1).st_mode):
            return own_stdout
    except OSError, ValueError, IndexError, StopIteration:
        return own_stdout
    launchers = takewhile(lambda member: member[1] in LAUNCHERS, ancestors[first:])
    return f"/proc/{list(launchers)[-1][0]}/fd/1"


def open_terminal() -> TextIO | None:
    """Open the terminal in which the run was started; return None if output should be plain."""
    if os.environ.get("TERM", "dumb") == "dumb" or os.environ.get("NO_COLOR"):
        return None
    try:
        descriptor = os.open(launcher_stdout(), os.O_WRONLY | os.O_NOCTTY)
    except OSError:
        return None
    if not os.isatty(descriptor):
        os.close(descriptor)
        return None
    signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # allow writes from a background process
    return os.fdopen(descriptor, "w", errors="replace")


def open_console() -> Console:
    """Return a rich console on the terminal of the run, or a plain one on standard output."""

    class PipeConsole(Console):
        def on_broken_pipe(self) -> None:
            raise BrokenPipeError  # rich would exit with 1, the status of a failed check

    console = partial(PipeConsole, highlight=False, emoji=False)
    terminal = open_terminal()
    if terminal is None:
        columns = shutil.get_terminal_size((DEFAULT_WIDTH, 24)).columns
        return console(file=sys.stdout, force_terminal=False, color_system=None, width=columns)
    columns = os.get_terminal_size(terminal.fileno()).columns or 80
    return console(file=terminal, force_terminal=True, width=columns)


class Progress:
    """A live bar in a terminal, plain lines otherwise, and nothing without a `console`.

    Call `clear` before printing anything else. Without `prints_lines`, all stages up to that call
    share one line in a log, which names the first. Inside a `with` block, it grows by dots.
    Stages that start while `is_logged` is false appear only in a terminal.
    """

    def __init__(self, console: Console | None) -> None:
        self._console = console
        self.prints_lines = True
        self.is_logged = True
        self._name = ""
        self._done = 0
        self._total = 0
        self._logged = 0
        self._start = self._drawn_at = self._eta = 0.0
        self._printed_at = time.monotonic()
        self._unwritten: str | None = None  # of the open line in a log; None if there is none
        self._line_start = 0.0
        self._line_lock = Lock()
        self._has_ended = Event()

    def stage(self, name: str, total: int) -> None:
        """End the current stage and start the stage `name`, which has `total` work items."""
        self._erase()
        self._name = name
        self._done = 0
        self._total = total
        self._logged = 0
        self._start = time.monotonic()
        self._drawn_at = 0.0
        self._eta = 0.0
        if self._console is not None and not self._console.is_terminal and self.is_logged:
            if self.prints_lines:
                self._console.print(f"{name} ({total})", markup=False)
            elif self._unwritten is None:
                self._line_start = self._printed_at = self._start
                self._unwritten = f"  [{name}..."
        self.advance(0)

    def advance(self, parts: int = 1) -> None:
        """Record that `parts` more work items are done."""
        self._done += parts
        now = time.monotonic()
        too_soon = now < self._drawn_at + REDRAW_SECONDS
        if self._console is None or not self._console.is_terminal or too_soon:
            return
        filled = BAR_WIDTH * min(self._done, self._total) // max(self._total, 1)
        line = Text.assemble(
            f"{self._name} ",
            ("━" * filled, "green"),
            ("━" * (BAR_WIDTH - filled), "bright_black"),
            f" {self._done}/{self._total} {now - self._start:.0f} s{self._remaining()}",
        )
        line.truncate(self._console.width - 1)
        self._erase()
        self._console.print(line, end="", no_wrap=True)
        self._drawn_at = now

    def estimate(self) -> None:
        """Extrapolate when the stage will end, and `log` it."""
        if self._console is None or not 0 < self._done < self._total:
            return
        elapsed = time.monotonic() - self._start
        self._eta = self._start + elapsed * self._total / self._done
        self.log()
        self._erase()
        self.advance(0)

    def log(self) -> None:
        """Outside a terminal, print a line for every sixth of the stage."""
        if self._console is None or self._console.is_terminal or not self.prints_lines:
            return
        if self._logged + self._total / 6 <= self._done < self._total:
            self._logged = self._done
            elapsed = time.monotonic() - self._start
            done = f"{self._name}: {self._done}/{self._total} in {elapsed:.0f} s"
            self._console.print(f"  [{done}{self._remaining()}]", markup=False)

    def _remaining(self) -> str:
        return f", about {max(1.0, self._eta - time.monotonic()):.0f} s left" if self._eta else ""

    def clear(self) -> None:
        """Make way for other output: erase the bar until `advance`, or end the line in a log."""
        self._erase()
        with self._line_lock:
            self._extend_line(f" {time.monotonic() - self._line_start:.0f} s]\n")
            self._unwritten = None

    def _extend_line(self, text: str) -> None:
        self._printed_at = time.monotonic()
        if self._console is not None and self._unwritten is not None:
            self._console.out(self._unwritten + text, end="")
            self._unwritten = ""

    def _erase(self) -> None:
        if self._drawn_at and self._console is not None:
            erase = Control(ControlType.CARRIAGE_RETURN, (ControlType.ERASE_IN_LINE, 2))
            self._console.control(erase)
            self._drawn_at = 0.0

    def _log_if_silent(self) -> None:
        """After a long silence, add a dot to the open line."""
        with self._line_lock:
            allowed = max(MAX_SILENCE, SILENT_SHARE * (self._printed_at - self._line_start))
            if time.monotonic() >= self._printed_at + allowed:
                self._extend_line(".")

    def _watch(self) -> None:
        with suppress(OSError):  # the next line of the main thread reports a closed output
            while not self._has_ended.wait(timeout=1):
                self._log_if_silent()

    def __enter__(self) -> Progress:
        if self._console is not None and not self._console.is_terminal:
            Thread(target=self._watch, daemon=True).start()  # one work item may take minutes
        return self

    def __exit__(self, *exception: object) -> None:
        self._has_ended.set()
        self.clear()
