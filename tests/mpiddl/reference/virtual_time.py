"""Stand-ins for the clock and for a thread that sleeps, with which a program's times are exact."""

from types import SimpleNamespace

clock = SimpleNamespace(now=0.0)


def perf_counter():
    return clock.now


def sleep(seconds):
    clock.now += seconds


class SleepingThread:
    """An executor that takes its sleeps one after another."""

    def __init__(self):
        self.free_at = 0.0

    def submit(self, function, *arguments):
        assert function is sleep, "MPI calls and kernels belong to the main thread"
        (seconds,) = arguments
        end = max(self.free_at, clock.now) + seconds
        self.free_at = end
        return SimpleNamespace(result=lambda: sleep(max(0.0, end - clock.now)))
