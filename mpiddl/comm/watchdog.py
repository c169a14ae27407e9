"""Stall detection: report what a rank waits for, and optionally give up."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterable
from math import inf
from numbers import Real

from mpiddl.comm import Request
from mpiddl.errors import ConfigurationError, Timeout

BACKGROUND = "background"  # the name of tasks that always wait, and are left out of reports
WARN_AFTER = 60.0  # default seconds before the first report
LISTED = 6  # tasks per report


class Watchdog:
    """Watches one rank's engine while none of its tasks can run.

    `warn_after` is the time in seconds before the first report on standard error; the interval then
    doubles. `timeout` is the time in seconds before `Timeout` is raised.
    """

    def __init__(self, rank: int, warn_after: float | None, timeout: float | None) -> None:
        self.rank = rank
        self.warn_after = _seconds("warn_after", warn_after)
        self.timeout = _seconds("timeout", timeout)
        self.began, self.next_report = 0.0, inf

    def check(self, tasks: Iterable[Request], restart: bool) -> None:
        """Report the waiting `tasks` if it is time; `restart` is true if one ran recently."""
        if restart:
            self.began, self.next_report = time.monotonic(), self.warn_after
        waited = time.monotonic() - self.began
        if waited >= self.timeout:
            raise Timeout(
                f"{self._describe(tasks, waited)}. Check that the ranks named are running and make "
                f"the same calls, or raise timeout={self.timeout:g}"
            )
        if waited >= self.next_report:
            self.next_report = 2 * waited
            sys.stderr.write(f"mpiddl: {self._describe(tasks, waited)}\n")
            sys.stderr.flush()

    def _describe(self, tasks: Iterable[Request], waited: float) -> str:
        waits = sorted({str(task) for task in tasks if task.label != BACKGROUND})
        if len(waits) > LISTED:
            waits[LISTED:] = [f"and {len(waits) - LISTED} more"]
        return f"rank {self.rank} has made no progress for {waited:.1f} s: {'; '.join(waits)}"


def _seconds(name: str, value: object) -> float:
    if value is None:
        return inf
    if isinstance(value, bool) or not isinstance(value, Real) or not float(value) > 0:
        raise ConfigurationError(
            f"{name} must be a positive number of seconds or None, got {value!r}: use {name}=600"
        )
    return float(value)
