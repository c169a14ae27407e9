"""What a run does between two rounds: a checkpoint, a snapshot for the curve, and the callback."""

from collections.abc import Callable

from mpiddl.arrays import wait_until_computed
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.job import Progress, Run
from mpiddl.runtime.record import Recorder
lazy from mpiddl.train.resume import Checkpoints


class RoundObserver:
    """Reports on one worker's rounds, from the one at which `core` is now."""

    def __init__(
        self,
        job: Run,
        core: Core,
        recorder: Recorder,
        callback: Callable[[Progress], object] | None,
        checkpoints: Checkpoints | None,
    ) -> None:
        self.job = job
        self.core = core
        self.recorder = recorder
        self.callback = callback
        self.checkpoints = checkpoints

        self.first_round = core.clock  # above 0 after a resume
        self.start_time = core.comm.now()
        self.sent_before = core.comm.traffic.sent.bytes

        pulls_early = any(bucket.exchange.pulls_early for bucket in core.buckets)
        self.always_pulls = callback is not None or pulls_early

    def observe(self, clock: int, is_last: bool = False) -> Task[None]:
        """Report on the first `clock` rounds. This pulls all of x, but only if that is needed."""
        core = self.core
        has_trained = clock > self.first_round
        if self.checkpoints:
            yield from self.checkpoints.after_round(save=has_trained)

        if is_last:
            yield from core.pull(None, clock - 1)  # all layers, without staleness
        elif self.always_pulls or not core.updates_finite or self.recorder.is_snapshot_due(clock):
            yield from core.pull()

        if self.recorder.is_snapshot_due(clock):
            self._take_snapshot(clock)
        if self.callback is not None and has_trained:
            self.callback(self._progress(clock))

    def _take_snapshot(self, clock: int) -> None:
        """Keep the model after `clock` rounds. Its loss is computed when training has ended."""
        core = self.core
        problem = self.job.problem
        self.recorder.record_model(clock, core.replica.x, core.comm)
        if core.sync.staleness and not self.job.variant.timing_dependent:
            self.recorder.count_in_flight(clock, core.engine, core.comm)
        if core.comm.rank == 0 and hasattr(problem, "snapshot"):  # such as batch norm's statistics
            self.recorder.record_buffers(clock, problem.snapshot(0))

    def _progress(self, clock: int) -> Progress:
        comm = self.core.comm
        x = self.core.replica.x
        wait_until_computed(x)
        sent = comm.traffic.sent.bytes - self.sent_before
        seconds = comm.now() - self.start_time
        return Progress(comm.rank, clock, self.core.step, x, seconds, sent)
