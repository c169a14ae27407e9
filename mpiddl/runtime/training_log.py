"""One rank's side of `log=`: measure the workers, and collect their records on rank 0.

Idea    Every few steps a worker sends its losses and counters to rank 0. Every k-th step is probed:
        the record then includes sketches of the gradient and the model. Nobody waits for these
        messages before `close`. Rank 0 writes a row once it has a record of every running worker.
        If results depend on timing, the workers' counts of steps drift apart, so a row takes each
        worker's latest record; these are close in time. The last row of a run that diverged has
        the loss NaN.
Cost    per probe and worker: two sketches, and one uncounted message of at most 64 KB
"""

import math
import time
import warnings
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from os import PathLike
from pathlib import Path
from typing import Any

import numpy as np

from mpiddl.arrays import Array, on_host, wait_until_computed
from mpiddl.comm import Request
from mpiddl.comm.engine import Task
from mpiddl.comm.watchdog import BACKGROUND
from mpiddl.core import Core
from mpiddl.errors import ConfigurationError, Diverged
from mpiddl.optim.options import BaseOptimizerConfig
from mpiddl.runtime.log_file import LogFile, WorkerRecord
from mpiddl.runtime.sketch import Sketch
from mpiddl.system.validation import require_integer

LOG_EVERY = 50  # the default steps between probes, in a long run
# Before these steps, probes have these intervals. Each step is a multiple of the next interval.
EARLY_INTERVALS = {80: 1, 200: 2, 400: 5, 800: 10, 2000: 20}
MAX_ROWS = 5  # rows between two probes
MIN_STRIDE = 10  # steps between two rows
TAG = 16  # on the uncounted communicator
HEADER_SIZE = 10  # numbers in a message before the sketches
RUNNING, CLOSED, IDLE = range(3)  # IDLE: closed without a step, so it must not replace any row
EMPTY = np.zeros(0)


def open_log(path: object, every: object, rank: int, others: list[TrainingLog]) -> LogFile | None:
    """Validate the options `log` and `log_every`, and return the file on rank 0."""
    if every is not None:
        require_integer("log_every", every, 1)
    if path is not None and not isinstance(path, str | PathLike):
        raise ConfigurationError(f"log must be a path or None, got {path!r}: use log='run.csv'")
    if path is None or rank:
        return None
    file = LogFile(Path(path))
    if any(one.file and one.file.path == file.path for one in others):
        raise ConfigurationError(
            f"{path} is the log of another open optimizer or trainer: give each its own file"
        )
    return file


def probe_interval(steps: int) -> int:
    """Return the default steps between probes: few at first, so that a short run has enough."""
    return next((every for end, every in EARLY_INTERVALS.items() if steps < end), LOG_EVERY)


class TrainingLog:
    """Probes a worker every `every` steps, else by `probe_interval`; only rank 0 has a `file`.

    `bytes_sent` returns the worker's total, `model` the sketch of its model of so many `entries`,
    and `undelivered` the column of that name. In a step with `row_due`, the caller must call
    `send`: with the gradient if `probe_due` is also set.
    """

    def __init__(
        self,
        core: Core,
        file: LogFile | None,
        every: int | None,
        bytes_sent: Callable[[], int],
        model: Callable[[Sketch], Array],
        undelivered: Callable[[], float | None],
        entries: int,
    ) -> None:
        self.core = core
        self.file = file
        self.comm = core.comm.uncounted()
        self.every = every
        self.sketch = Sketch(core.replica.x, entries)
        self.row_due = False
        self.probe_due = False

        self._bytes_sent = bytes_sent
        self._model = model
        self._undelivered = undelivered
        self._losses: list[Any] = []
        self._started = time.perf_counter()
        self._reply_offset = 0
        self._steps = 0
        self._first_step: int | None = None  # since construction or `load_state_dict`

        self._collector = file and _Collector(core, file, self.sketch.size)
        if file and core.workers == 1 and not core.has_manual_rounds:
            warnings.warn(
                f"the gradient columns of {file.path} stay empty, since telling the gradient from "
                "its noise takes at least two workers",
                stacklevel=1,
            )

    def add_loss(self, loss: Any) -> None:
        """Include the scalar `loss` in the next row's mean."""
        if not isinstance(loss, int | float):
            if math.prod(getattr(loss, "shape", (0,))) != 1:
                found = f"shape {tuple(loss.shape)}" if hasattr(loss, "shape") else repr(loss)
                raise ConfigurationError(f"the loss must be one number, got {found}: pass its mean")
            on_gpu = getattr(loss, "is_cuda", False)  # reading it now would wait for the GPU
            loss = loss.detach().clone() if on_gpu else loss.item()
        self._losses.append(loss)

    def begin_step(self, steps: int) -> None:
        """Note that the worker has taken `steps` steps, and measure its state if a row is due."""
        self._steps = steps
        every = self.every or probe_interval(steps)
        stride = max(MIN_STRIDE, math.ceil(every / MAX_ROWS))
        self.probe_due = steps % every == 0
        self.row_due = steps % every % stride == 0
        if self._first_step is None:
            self._first_step = steps
        if self.row_due:
            self._measure(steps)

    def _measure(self, steps: int) -> None:
        sent = self._sent()
        share = self._undelivered()
        self._counters = steps, self._seconds(), sent, math.nan if share is None else share
        with np.errstate(over="ignore", invalid="ignore"):
            self._model_sketch = on_host(self._model(self.sketch)) if self.probe_due else EMPTY

    def _sent(self) -> float:
        native = self.core.comm.traffic.native_bytes  # MPI's own all-reduce hides its messages
        return math.nan if native else self._bytes_sent() + self._reply_bytes()

    def _seconds(self) -> float:
        wait_until_computed(self.core.replica.x)
        return time.perf_counter() - self._started

    def _reply_bytes(self) -> int:
        """Return the bytes from dedicated servers, which no worker counts as sent."""
        received = self.core.comm.traffic.received_from
        servers = range(self.core.workers, self.comm.size)
        return self._reply_offset + sum(received[k].bytes for k in servers if k in received)

    def send(self, gradient: Array | None, lr: float | None, status: int = RUNNING) -> None:
        """Complete the record that is due with the sketch of the step's `gradient`, if any."""
        losses = self._losses
        self._losses = []
        model = self._model_sketch
        gradient = EMPTY if gradient is None else on_host(gradient)
        header = [*self._counters, math.nan if lr is None else float(lr), sum(map(float, losses))]
        header += [len(losses), model.size, gradient.size, status]
        message = np.concatenate([header, model, gradient], dtype=np.float64)
        if self._collector:
            self._collector.add(0, message)
        else:
            self.comm.isend(message, 0, TAG)
        self.core.engine.poll()

    def hand_over(self, steps: int) -> dict[str, Any]:
        """Return the state for a log that continues this one, which then writes no last row."""
        self._first_step = steps
        return self.state_dict()

    def note_failure(self, error: BaseException, has_nan_weights: Callable[[], bool]) -> None:
        """End the file as diverged if `error`, the latest loss or the model says so."""
        if self.file is None:
            return
        with suppress(Exception):  # a device that has failed must not hide `error`
            self.file.flush()
            has_finite_loss = all(map(math.isfinite, self._losses[-1:]))
            if isinstance(error, Diverged) or not has_finite_loss or has_nan_weights():
                seconds = time.perf_counter() - self._started
                self.file.end_diverged(self._steps, seconds, self._sent(), self.core.workers)

    def close(self, steps: int) -> None:
        """Send the last record, which has no gradient."""
        self.probe_due = False
        self._measure(steps)
        self.send(None, None, IDLE if steps == self._first_step else CLOSED)

    def finish(self) -> Task[None]:
        """Write the remaining rows, after all workers have closed and the tasks were cancelled."""
        if self._collector:
            for worker in range(1, self.core.workers):
                yield from self._collector.listen(worker)
            self._collector.file.close()

    def state_dict(self) -> dict[str, Any]:
        """Return what the next rows need from the steps so far."""
        seconds = self._seconds()
        losses = [*map(float, self._losses)]
        return {"seconds": seconds, "replies": self._reply_bytes(), "losses": losses}

    def load_state_dict(self, state: dict[str, Any] | None) -> None:
        """Continue from `state`, which is None if the saved run had no log."""
        state = state or {"seconds": 0.0, "replies": 0, "losses": []}
        self._started = time.perf_counter() - state["seconds"]
        self._losses = [*state["losses"]]
        self._reply_offset += state["replies"] - self._reply_bytes()
        self._first_step = None


class RoundLog(TrainingLog):
    """The log of rounds that the script ends: its `step` counts them, and each has a row.

    It takes no probes, since the workers have no step in common.
    """

    def begin_step(self, steps: int) -> None:
        """Measure the worker's counters if a round begins."""
        if self.core.local_step:
            return
        self._steps = self.core.clock
        if self._first_step is None:
            self._first_step = self._steps
        self._measure(self._steps)

    def end_round(self, shares: Sequence[float]) -> None:
        """Send the record of the current round, in which the workers have these `shares`."""
        if self.file:
            self.file.round_shares[self._steps] = shares
        if self._losses:  # so that a worker counts by its share, however many steps it took
            self._losses = [sum(map(float, self._losses)) / len(self._losses)]
        inner = self.core.variant.optimizers.inner
        lr = inner.rate_at(self._steps) if isinstance(inner, BaseOptimizerConfig) else None
        self.send(None, lr)

    def close(self, steps: int) -> None:
        """Send the last record, with the counters after all rounds."""
        super().close(self.core.clock)


class _Collector:
    """Receives the records on rank 0 and groups them into rows."""

    def __init__(self, core: Core, file: LogFile, size: int) -> None:
        self.file = file
        file.shares = core.shares
        self.size = size
        self.comm = core.comm.uncounted()
        self.latest_only = core.variant.timing_dependent

        architecture = core.variant.architecture
        has_one_model = architecture.has_servers or architecture.global_mean
        file.has_shared_model = self.latest_only and has_one_model and architecture.sends_gradients

        self.queues: list[deque[WorkerRecord]] = [deque() for _ in range(core.workers)]
        self.running = set(range(core.workers))
        self.receives: dict[int, tuple[Request, Array]] = {}  # they outlive a cancelled task
        for worker in range(1, core.workers):
            core.engine.start(self.listen(worker), BACKGROUND)

    def listen(self, worker: int) -> Task[None]:
        while worker in self.running:
            if worker not in self.receives:
                buffer = np.empty(HEADER_SIZE + 2 * self.size)
                self.receives[worker] = self.comm.irecv(buffer, worker, TAG), buffer
            yield self.receives[worker][0]
            self.add(worker, self.receives.pop(worker)[1])

    def add(self, worker: int, message: Array) -> None:
        header = message[:HEADER_SIZE].tolist()
        step, seconds, sent, share, lr, total, count, x_size, g_size, status = header
        queue = self.queues[worker]
        end = HEADER_SIZE + int(x_size)
        probe = (message[HEADER_SIZE:end], message[end : end + int(g_size)]) if x_size else None

        if self.latest_only and queue and status == RUNNING:
            old = queue.pop()
            total = total + old.losses[0]
            count = count + old.losses[1]
            probe = probe or old.probe

        if status != IDLE:
            record = WorkerRecord(
                step=int(step),
                seconds=seconds,
                bytes=None if math.isnan(sent) else int(sent),
                lr=None if math.isnan(lr) else lr,
                losses=(total, int(count)),
                probe=probe,
                undelivered=None if math.isnan(share) else share,
            )
            queue.append(record)
        if status != RUNNING:
            self.running.remove(worker)

        while any(self.queues) and all(self.queues[one] for one in self.running):
            records = {one: queue.popleft() for one, queue in enumerate(self.queues) if queue}
            self.file.add(records, mean_step=self.latest_only)
