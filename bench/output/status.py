"""What a long call is working on, in a terminal, a notebook or a log."""

import sys
import time

from mpiddl.system.inputs.errors import escaped

LOG_INTERVAL = 5.0  # seconds between lines where one cannot be overwritten


class Status:
    """Call it with each new activity. Leaving its `with` block erases the line.

    Without `overwrites` it logs whole lines, as where several ranks share a terminal.
    """

    def __init__(self, subject: str, overwrites: bool = True) -> None:
        self._subject = subject
        in_notebook = hasattr(sys.stdout, "pub_thread")  # as the streams of a Jupyter kernel have
        self._file = sys.stdout if in_notebook else sys.stderr
        self._overwrites = overwrites and (in_notebook or self._file.isatty())
        self._start = time.monotonic()
        self._logged_at = self._start
        self._width = 0

    def __call__(self, activity: str) -> None:
        """Show `activity` and the time so far."""
        now = time.monotonic()
        text = escaped(f"[{now - self._start:.0f} s] {self._subject}: {activity}")
        if self._overwrites:
            print(f"\r{text:{self._width}}", end="", file=self._file, flush=True)
            self._width = len(text)
        elif now > self._logged_at + LOG_INTERVAL:
            print(text, file=self._file, flush=True)
            self._logged_at = now

    def __enter__(self) -> Status:
        return self

    def __exit__(self, *exception: object) -> None:
        if self._width:
            print(f"\r{'':{self._width}}\r", end="", file=self._file, flush=True)
