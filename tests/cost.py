"""Measures of cost that do not depend on the machine's speed."""

import sys
from collections.abc import Callable


class FakeTime:
    """A replacement for the `time` module: it advances in `sleep`, and by `tick` per reading."""

    def __init__(self, tick: float = 0.0) -> None:
        self.now, self.tick, self.slept = 0.0, tick, 0.0

    def perf_counter(self) -> float:
        self.now += self.tick
        return self.now

    thread_time = perf_counter

    def sleep(self, seconds: float) -> None:
        self.now += seconds
        self.slept += seconds


def lines_executed(work: Callable[[], object]) -> int:
    """Return how many lines of Python `work` executes.

    Limits in tests convert seconds to lines at a nominal ten million lines a second.
    """
    count, previous = 0, sys.gettrace()

    def trace(frame, event, argument):
        nonlocal count
        count += event == "line"
        return trace

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
    return count
