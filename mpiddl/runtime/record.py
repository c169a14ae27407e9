"""Training curves, evaluated after the run from local snapshots.

A snapshot copies x and reads two counters without communicating, so measurement never synchronizes
the ranks. Messages of the final evaluation are excluded from the traffic counts. Large snapshots
are kept on disk and evaluated one at a time.

With a parameter server, the curve evaluates the global model: each shard is recorded once it has
received the number of pushes that corresponds to a round. Otherwise it evaluates the mean of the
workers' models after that round or, for asynchronous workers, at the time when they have completed
that many rounds on average.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from math import inf, isfinite, nan
from operator import add, sub
from typing import Any, NamedTuple

import numpy as np

from mpiddl.arrays import Array
from mpiddl.checkpoint.state import Decoder, Encoder
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import total
from mpiddl.comm.engine import Engine, Task
from mpiddl.comm.watchdog import BACKGROUND
from mpiddl.event_log import SNAPSHOT_LOG, EventLog, ReplayOrder
from mpiddl.problems import Problem
from mpiddl.runtime.snapshots import Journal, Snapshots, Tables, release_free_memory

BATCH_ENTRIES = 1 << 19  # entries of the snapshots that are averaged in one collective

COLUMNS = (
    "clock",  # communication rounds so far
    "step",  # gradients per worker so far
    "seconds",  # real or simulated: on rank 0, or of the last server or asynchronous snapshot
    "bytes",  # sent so far, summed over all ranks
    "messages",  # sent so far, summed over all ranks
    "loss",  # f(x), where x is the global model or the mean of the workers' models
    "grad_norm2",  # |grad f(x)|^2
    "consensus2",  # mean over workers of |x_i - x|^2
    "distance2",  # |x - x*|^2; NaN if x* is unknown
    "accuracy",  # test accuracy; NaN without held-out samples
)


@dataclass(frozen=True)
class Curve:
    """A training curve: one row per snapshot and one column per name in COLUMNS.

    ``curve["loss"]`` returns a column; "round" is another name for "clock".
    """

    rows: tuple[tuple[float, ...], ...]

    def __getitem__(self, column: str) -> np.ndarray[Any, np.dtype[np.float64]]:
        column = "clock" if column == "round" else column
        if column not in COLUMNS:
            raise KeyError(f"unknown column {column!r}; available: {', '.join(COLUMNS)}")
        index = COLUMNS.index(column)
        return np.array([row[index] for row in self.rows], dtype=np.float64)

    def as_dict(self) -> dict[str, list[float | None]]:
        """Return the columns as lists, with None for non-finite values."""
        return {
            name: [value if isfinite(value) else None for value in column]
            for name, column in zip(COLUMNS, zip(*self.rows, strict=True), strict=True)
        }


def measure(problem: Problem, x: Array) -> tuple[float, float, float, float]:
    """Return loss, |grad f|^2, |x - x*|^2 and accuracy on held-out samples at x (d,)."""
    gradient = problem.full_gradient(x)
    norm2 = float(gradient @ gradient)
    del gradient
    error = nan if problem.optimum is None else x - problem.optimum
    return (
        float(problem.loss(x)),
        norm2,
        float(np.dot(error, error)),
        float(getattr(problem, "test_accuracy", lambda x: nan)(x)),
    )


class Mark(NamedTuple):
    """The time of a snapshot and the traffic this rank had sent by then."""

    seconds: float
    bytes: int
    messages: int


ZERO_MARK = Mark(0.0, 0, 0)


def _now(comm: Communicator) -> Mark:
    return Mark(comm.now(), comm.traffic.sent.bytes, comm.traffic.sent.messages)


def due_clocks(every: int, clocks: int) -> tuple[int, ...]:
    """Return the snapshot rounds: the multiples of `every`, and the last round."""
    return tuple(sorted({*range(0, clocks, every), clocks}))


def latest(clock: int, kept: Mapping[int, Any], nothing: Any) -> Any:
    """Return the latest entry of `kept` at or before round `clock`, or the default `nothing`."""
    if clock in kept:
        return kept[clock]
    known = [one for one in kept if one <= clock]
    return kept[max(known)] if known else nothing


def max_over_ranks(comm: Communicator, own: Sequence[float] | Array) -> Task[Array]:
    """Return the elementwise maximum over all ranks of the times `own` (snapshots,)."""
    times = np.zeros((comm.size, len(own)))
    times[comm.rank] = own
    yield from total(comm, times.reshape(-1))
    found: Array = times.max(axis=0)
    return found


class Recorder:
    """The snapshots and the event log of one rank.

    If `enabled`, a snapshot is taken every `every` rounds and after the last. `clocks` holds each
    worker's number of rounds; higher ranks are dedicated servers. `snapshots` are by default stored
    in memory and a temporary file.
    """

    def __init__(
        self,
        every: int,
        clocks: Sequence[int],
        rank: int,
        has_servers: bool = False,
        replay_order: ReplayOrder | None = None,
        snapshots: Snapshots | None = None,
        enabled: bool = True,
    ) -> None:
        self.clocks, self.has_servers, self.replay_order = tuple(clocks), has_servers, replay_order
        self.event_log = EventLog()
        self.snapshots, self.enabled = snapshots or Snapshots(), enabled
        self.own_clocks = self.clocks[rank] if rank < len(self.clocks) else -1
        self._schedule(due_clocks(every, max(self.clocks)) if enabled else ())
        # by round; arrays are given by their index in `snapshots`
        self._models: dict[int, int] = {}
        self._shards: defaultdict[int, list[tuple[int, int, int]]] = defaultdict(list)
        self._buffers: dict[int, tuple[Any, list[int]]] = {}
        self._marks: dict[int, Mark] = {}
        self._shard_times: dict[int, float] = {}
        self._journal = Journal(self.snapshots)
        self._origin = ZERO_MARK  # the zero of saved marks, on this process's clock and counters

    def _schedule(self, due: Sequence[int]) -> None:
        self.due_clocks, self._is_due = tuple(due), frozenset(due).__contains__
        counts = Counter(self.clocks).items()
        self._clock_of = {sum(workers * min(c, own) for own, workers in counts): c for c in due}

    def due(self, clock: int) -> bool:
        """Return whether this worker takes a snapshot at the start of round `clock`."""
        return self._is_due(clock) or (clock == self.own_clocks and self.enabled)

    def take(self, clock: int, x: Array, comm: Communicator) -> None:
        """Record x (d,) and this worker's traffic at the start of round `clock`."""
        self._models[clock] = self.snapshots.put(x)
        if clock != self.own_clocks or clock not in self._marks:  # else its server has counted
            self._marks[clock] = _now(comm)
        if clock == self.own_clocks:
            self._marks[self.due_clocks[-1]] = _now(comm)  # this rank may still send as a server

    def count_in_flight(self, clock: int, engine: Engine, comm: Communicator) -> None:
        """Add to the snapshot of round `clock` what the rounds in flight have yet to send.

        It then counts whole rounds, however far a pipeline has got.
        """
        for handle in engine.alive:
            if handle.label != BACKGROUND and not getattr(handle.task, "gi_running", False):
                handle.task = self._count_traffic(handle.task, clock, comm)

    def _count_traffic(self, task: Task[Any], clock: int, comm: Communicator) -> Task[Any]:
        while True:
            before = _now(comm)
            try:
                wait = next(task)
            except StopIteration as stop:
                return stop.value
            finally:
                _, *sent = map(sub, _now(comm), before)
                self._marks[clock] = Mark(*map(add, self._marks[clock], (0.0, *sent)))
            yield wait

    def take_buffers(self, clock: int, buffers: Any) -> None:
        """Record the result of `problem.snapshot`: the state besides x that the loss depends on."""
        encoder = Encoder()
        tree = encoder.encode(buffers, "snapshot", objects=False)
        self._buffers[clock] = tree, [self.snapshots.put(array) for array in encoder.arrays]

    def record_shard(self, pushes: int, span: slice, x: Array, comm: Communicator) -> None:
        """Record a server's shard x (b,) if a snapshot is due after `pushes` pushes."""
        clock = self._clock_of.get(pushes)
        if clock is not None:
            self._shards[clock].append((span.start, span.stop, self.snapshots.put(x)))
            self._shard_times[clock] = comm.now()
            if clock >= self.own_clocks:  # no worker on this rank will count later replies
                self._marks[clock] = _now(comm)

    def settle(self, comm: Communicator, x: Array | None) -> None:
        """Update the final traffic counts to include replies sent after this rank's last round.

        If given, x (d,) is recorded again, since those exchanges may have changed it.
        """
        clock, sent = self.due_clocks[-1], comm.traffic.sent
        if clock in self._marks:  # absent on a server without shards
            self._marks[clock] = Mark(self._marks[clock].seconds, sent.bytes, sent.messages)
        if x is not None:
            self._models[clock] = self.snapshots.put(x)

    def collect(self, comm: Communicator) -> dict[str, Any]:
        """Save the records so far, and return what a checkpoint needs to find them."""
        now = tuple(map(sub, _now(comm), self._origin))
        return {"journal": self._journal.append(self._tables()), "now": now}

    def _tables(self) -> Tables:
        origin = self._origin
        return {
            "due": {0: self.due_clocks},
            "snapshots": self.snapshots.collect(),
            "models": self._models,
            "pieces": {clock: tuple(pieces) for clock, pieces in self._shards.items()},
            "buffers": self._buffers,
            "marks": {clock: tuple(map(sub, mark, origin)) for clock, mark in self._marks.items()},
            "held": {at: seconds - origin.seconds for at, seconds in self._shard_times.items()},
            "events": self.event_log.rows,
        }

    def _saved_tables(self, state: dict[str, Any]) -> Tables:
        if "journal" in state:
            return self._journal.read(state["journal"])
        # Checkpoints of version 0.2 hold the tables themselves.
        return state | {"due": {0: state["due"]}, "events": state["events"].tolist()}

    def validate(self, state: dict[str, Any]) -> None:
        """Raise CheckpointError unless the records to which `state` refers are intact."""
        self.snapshots.validate(self._saved_tables(state)["snapshots"])

    def restore(self, state: dict[str, Any], clock: int, comm: Communicator) -> None:
        """Continue from `collect`; the stored snapshot rounds apply up to round `clock`."""
        saved = self._saved_tables(state)
        origin = self._origin = Mark(*map(sub, _now(comm), state.get("now", ZERO_MARK)))
        past = [due for due in saved["due"][0] if due <= clock]
        self._schedule(past + [due for due in self.due_clocks if due > clock])
        self.snapshots.restore(saved["snapshots"])
        self._models, self._buffers = saved["models"], saved["buffers"]
        self._shards = defaultdict(list, saved["pieces"])
        self._marks = {at: Mark(*map(add, mark, origin)) for at, mark in saved["marks"].items()}
        self._shard_times = {at: seconds + origin.seconds for at, seconds in saved["held"].items()}
        self.event_log.rows = saved["events"]
        if "journal" in state:  # the next record replaces the schedule
            self._journal.resume(state["journal"], self._tables() | {"due": {}})

    def evaluate(
        self, problem: Problem, comm: Communicator, start: Callable[[int], int], asynchronous: bool
    ) -> Task[Curve | None]:
        """Evaluate all snapshots and return the curve on rank 0; collective.

        `comm` is an uncounted communicator. Sums use rank order, so MPI and the simulator agree.
        `start` maps a round to the number of steps before it. `asynchronous` sets whether workers
        can be in different rounds at the same time.
        """
        chosen = (yield from self._snapshot_rounds(comm)) if asynchronous else self.due_clocks
        marks = [latest(clock, self._marks, ZERO_MARK) for clock in chosen]
        before = latest(0, self._marks, ZERO_MARK)  # earlier runs may have used this communicator
        sent = np.array([np.subtract(mark[1:], before[1:]) for mark in marks], np.float64)
        yield from total(comm, sent.reshape(-1))
        seconds = np.array([mark.seconds for mark in marks])
        if self.has_servers:
            own = [self._shard_times.get(clock, -inf) for clock in self.due_clocks]
            seconds = yield from max_over_ranks(comm, own)
        elif asynchronous:
            seconds = yield from max_over_ranks(comm, seconds)
        metrics: list[tuple[float, ...]] = []
        group = max(1, BATCH_ENTRIES // max(problem.layout.size, 1))
        for first in range(0, len(chosen), group):
            if group == 1:
                release_free_memory()
            rows = slice(first, first + group)
            metrics += yield from self._metrics(problem, comm, self.due_clocks[rows], chosen[rows])
        if comm.rank != 0:
            return None
        points = zip(self.due_clocks, seconds - seconds[0], sent, metrics, strict=True)
        return Curve(
            tuple(
                tuple(map(float, (clock, start(clock), since, *traffic, *measured)))
                for clock, since, traffic, measured in points
            )
        )

    def _metrics(
        self, problem: Problem, comm: Communicator, due: Sequence[int], chosen: Sequence[int]
    ) -> Task[list[tuple[float, ...]]]:
        """Return the last five columns at the rounds `due` on rank 0; collective.

        `chosen` are the rounds of this worker's snapshots at those points.
        """
        models, consensus2 = np.zeros((len(due), problem.layout.size)), np.zeros(len(due))
        for model, clock, own in zip(models, due, chosen, strict=True):
            if not self.has_servers:
                model[...] = self._own_model(own)
            for begin, end, index in self._shards.get(clock, ()):
                model[begin:end] = self.snapshots.get(index)
        yield from total(comm, models.reshape(-1))
        if not self.has_servers:
            models /= len(self.clocks)
        if self.own_clocks >= 0:
            for row, own in enumerate(chosen):
                consensus2[row] = _distance2(self._own_model(own), models[row]) / len(self.clocks)
        yield from total(comm, consensus2)
        metrics: list[tuple[float, ...]] = []
        for row, own in enumerate(chosen if comm.rank == 0 else ()):
            if models.size > BATCH_ENTRIES:
                release_free_memory()
            with self._restored(problem, own):
                loss, gradient, distance, accuracy = measure(problem, models[row])
            metrics.append((loss, gradient, consensus2[row], distance, accuracy))
        return metrics

    def _own_model(self, clock: int) -> Array:
        return self.snapshots.get(latest(clock, self._models, None))

    def _restored(self, problem: Any, clock: int) -> Any:
        """Return a context in which `problem` has its buffers of round `clock`."""
        if not self._buffers:
            return nullcontext()
        tree, indices = latest(clock, self._buffers, None)
        decoder = Decoder(lambda index: self.snapshots.get(indices[index]), np.empty(0))
        return problem.restored(decoder.decode(tree))

    def _snapshot_rounds(self, comm: Communicator) -> Task[tuple[int, ...]]:
        """Return the round of this worker's latest snapshot at each point of the curve.

        The point for round c is when, judging by the snapshots, the workers' total number of rounds
        is what it would be had each reached round c or finished. The selection is logged, and
        follows the replay order if there is one.
        """
        if self.replay_order is not None:
            chosen = [int(clock) for clock in self.replay_order.get((SNAPSHOT_LOG, comm.rank), ())]
        else:
            chosen = yield from self._rounds_by_time(comm)
        for due, clock in zip(self.due_clocks, chosen, strict=True):
            self.event_log.record(SNAPSHOT_LOG, comm.rank, clock, comm.rank, due)
        return tuple(chosen)

    def _rounds_by_time(self, comm: Communicator) -> Task[list[int]]:
        """Return the last snapshot round this worker had completed at each point of the curve.

        All workers have started at the first point. Ties in time are ordered by round.
        """
        marks = np.zeros((len(self.clocks), len(self.due_clocks)))
        counts = np.minimum.outer(self.clocks, self.due_clocks)
        marks[comm.rank] = [self._marks[int(clock)].seconds for clock in counts[comm.rank]]
        yield from total(comm, marks.reshape(-1))
        due = np.broadcast_to(self.due_clocks, marks.shape)
        order = np.lexsort((due.reshape(-1), marks.reshape(-1)))
        position = np.argsort(order).reshape(marks.shape)
        completed = np.cumsum(np.diff(counts, axis=1, prepend=0).reshape(-1)[order])
        until = np.searchsorted(completed, counts.sum(axis=0)).clip(position[:, 0].max())
        until[-1] = completed.size - 1  # the last point includes all snapshots
        return [due[comm.rank, position[comm.rank] <= at][-1] for at in until]


def _distance2(x: Array, y: Array) -> float:
    """Return |x - y|^2, with a single temporary vector."""
    difference = x - y
    return float(np.square(difference, out=difference).sum())
