"""The CPU time that an analysis may take, and what did not fit into it."""

from collections.abc import Callable
from time import thread_time

from mpiddl_extras.rules.formulas.time_limit import OutOfTime, cpu_time_limit

MIN_SECONDS = 36  # by default; with start-up and report, a command then ends within 45
SECONDS_PER_WORKER = 9


class Budget:
    """Starts to count when it is made. `show` is told each stage, and `missed` names the rest.

    Only this thread's time counts, since idle threads of a BLAS library spin.
    """

    def __init__(
        self, workers: int, seconds: float | None = None, show: Callable[[str], object] = str
    ) -> None:
        default = max(MIN_SECONDS, SECONDS_PER_WORKER * workers)
        self.seconds = seconds or default
        self.multiple_of_default = max(1, self.seconds / default)
        self.show = show
        self.missed: list[str] = []
        self._deadline = thread_time() + self.seconds

    @property
    def remaining(self) -> float:
        """The seconds that are left."""
        return self._deadline - thread_time()

    def attempt[T](self, stage: str, work: Callable[[], T]) -> T | None:
        """Return the result of `work`, or None after interrupting it if the time runs out."""
        try:
            if self.remaining <= 0:
                raise OutOfTime
            self.show(stage)
            with cpu_time_limit(self.remaining):
                return work()
        except OutOfTime:
            self.missed.append(stage)
            return None
