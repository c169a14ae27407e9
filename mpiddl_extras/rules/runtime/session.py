"""One rank's run of a rule in the user's own loop, and how that run ends on all ranks.

Whatever a rank does next, it first tells the others in a header: an exchange of the rule, a
collective call of the loop, or an error. So ranks that go different ways raise, and do not wait.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from traceback import clear_frames
from typing import TYPE_CHECKING, NoReturn

from mpiddl.comm.out_of_band import stall_check
from mpiddl.comm.watchdog import WARN_AFTER, Watchdog
from mpiddl.errors import ConfigurationError, MpiddlError, Timeout
from mpiddl.runtime import shutdown
from mpiddl.system.inputs.errors import file_error
from mpiddl_extras.rules.runtime.execution import LANGUAGE, MEETING, Header, Processes, advance
from mpiddl_extras.rules.runtime.suspending import SuspendingWorker

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

MAX_IDLE_ROUNDS = 1000  # in a row without a gradient; more are taken for an endless loop
ERROR_WAIT = 10.0  # seconds for which a failed rank tries to tell the others; they may be blocked


class _HeaderWatchdog(Watchdog):
    def _describe(self, tasks: Iterable[object], waited: float) -> str:
        return (
            f"rank {self.rank} has waited {waited:.1f} s for the other workers of its rule; one "
            "may have run out of data, or be in a collective call of the script"
        )


class WatchedProcesses(Processes):
    """One worker on each rank of `comm`. Long waits are reported, and end after `timeout`."""

    def __init__(self, comm: MPICommunicator, timeout: float | None) -> None:
        super().__init__(comm.size, comm)
        self._watchdog = _HeaderWatchdog(comm.rank, WARN_AFTER, timeout)

    def allgather[T](self, values: list[T]) -> list[T]:
        """Return the values of all workers, given that of this rank; collective."""
        if isinstance(values[0], Header) and values[0].error:
            self._watchdog.timeout = ERROR_WAIT
        token = stall_check.set(self._watchdog.check)
        try:
            return super().allgather(values)
        finally:
            stall_check.reset(token)


class RuleSession:
    """Runs `worker` from gradient to gradient, and owns `comm`. Any call may be collective."""

    def __init__(self, comm: MPICommunicator, worker: SuspendingWorker) -> None:
        self.comm = comm
        self.worker = worker
        self.rounds = 0  # that all workers have finished
        self.sits_out = False  # whether the current step stands for a round of the other workers
        self.is_open = True
        self.lone_error: BaseException | None = None  # of which the other ranks know nothing
        self.after_round: Callable[[], None] | None = None  # collective, and fails on all ranks

    def start_round(self, lr: float) -> None:
        """Run the rule up to its next gradient, past any rounds in which no worker takes one.

        A round in which only others do still takes a step here, so that every loop sees its end.
        """
        self.worker.lr = lr
        for _ in range(MAX_IDLE_ROUNDS):
            self.sits_out = any(header.gradients for header in self.proceed())
            if self.worker.points or self.sits_out:
                return
        cause = f"the rule takes no gradient in {MAX_IDLE_ROUNDS:,} rounds"
        self.fail(file_error(*self.worker.rule.source, cause, LANGUAGE))

    def proceed(self) -> list[Header]:
        """Run the rule up to its next gradient, or end its round and return the last headers."""
        worker = self.worker
        with self._ending_on_error():
            headers = worker.proceed()
            if len(rates := {header.lr for header in headers}) > 1:
                raise ConfigurationError(
                    f"in round {self.rounds}, the ranks have learning rates from {min(rates)} to "
                    f"{max(rates)}: step the scheduler alike on all, and give it a mean loss"
                )

        if headers:
            self.rounds += 1
            worker.log.coins.clear()  # only a replay needs these
            worker.log.samples.clear()
            worker.log.compressors.clear()
            worker.log.gradients = 0
            if self.after_round:
                with self._ending_on_error():
                    self.after_round()
        return headers

    def meet(self, call: str) -> None:
        """Wait for all ranks; raise ConfigurationError on all unless they are in this `call`."""
        self._announce(Header(MEETING, meeting=call))

    def fail(self, error: MpiddlError) -> NoReturn:
        """Raise `error`. The other ranks raise it when they next wait for this one."""
        self._announce(Header("", error=error))
        raise error

    def close(self) -> None:
        """End the rule where it is, and free the communicator."""
        self.is_open = False
        self.after_round = None  # it may refer back to this session
        self.worker.close()
        self.comm.close()
        shutdown.open_communicators.pop(self.comm, None)

    def _announce(self, header: Header) -> None:
        worker = self.worker
        stopped_at = worker.header
        worker.header = header
        with self._ending_on_error():
            advance([worker], worker.processes, self.rounds)
        worker.header = stopped_at

    @contextmanager
    def _ending_on_error(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            if isinstance(error, MpiddlError) and not isinstance(error, Timeout):  # on all ranks
                self.close()
                clear_frames(error.__traceback__)  # their headers refer back to the error
                raise

            # MPI may still write to buffers, which the error's traceback keeps alive.
            self.is_open = False
            self.lone_error = self.worker.header.error or error
            raise self.lone_error from None
