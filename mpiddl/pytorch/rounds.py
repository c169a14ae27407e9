"""The rounds of a variant that sends updates, in which only the optimizer's steps are updates.

Under synchronous all-reduce, a round begins with an all-reduce of a few numbers. If a worker has
something to report, the workers compare their layers, and treat each as follows:

    written alike on all workers   the round starts from the written values; nothing more is sent
    written differently            averaged exactly, without compression or the outer optimizer
    changed by no worker           stays as it is; unchanged.py does the same for single entries

Other architectures keep copies of the model on servers or peers. There, a round with a write
restarts all ranks from the exact mean of the workers, unless it averages exactly anyway. An
asynchronous variant that alters no update sends a write with the update if not all workers wrote.
"""

import warnings
from collections.abc import Iterable
from math import sqrt
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from mpiddl.architecture.skew import SkewWatch
from mpiddl.arrays import Array, all_finite
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.comm.collectives import halving_doubling, recursive_doubling
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import CheckpointError, Diverged
from mpiddl.pytorch import residuals
from mpiddl.pytorch.algorithm import Algorithm
from mpiddl.pytorch.flat import FlatParameters, differing
from mpiddl.pytorch.unchanged import UnchangedEntries
from mpiddl.pytorch.writes import LOADED, WRITTEN, Loads, Writes
from mpiddl.recipes.ladder import ring_factor
from mpiddl.runtime.coordinator import NO_WRITE, WRITE, Coordinator, unshared_write
from mpiddl.runtime.replicas import checksum

TAG = 4  # on the uncounted communicator
RATE_TOLERANCE = 0.01  # of the standard deviation of the workers' learning rates, over their mean
MAX_MISSED_WRITES = 8  # asynchronous workers may come to the same write some rounds apart
COSTLY_ROUNDS = 8  # in a row with an exact average, after which the user is told of the bytes


class Report(NamedTuple):
    """The layers that were special on one worker in a round."""

    written: list[int]
    replaced: list[int]
    loaded: list[int]
    set_aside: list[int]
    idle: list[int]


def exact_mean(core: Core, x: Array) -> Task[None]:
    """Replace `x` (b,) by the workers' mean; an entry that they share stays bitwise. Collective."""
    comm = core.comm.uncounted()
    reference = 0
    if core.workers < comm.size or core.workers.bit_count() > 1:  # equal terms could be rounded
        reference = yield from broadcast(comm, x.copy(), 0, TAG)
        x -= reference if core.is_worker else x
    yield from halving_doubling.allreduce(comm, x, TAG)
    x /= core.workers
    x += reference


def barrier(core: Core) -> Task[None]:
    """Wait for all ranks, so that none sends before all have finished with their state."""
    yield from run_on_all_ranks(core.comm.uncounted(), lambda: None)


class Rounds:
    """Exchanges the updates of `flat` through `core`, and gives the script the result."""

    def __init__(
        self, flat: FlatParameters, algorithm: Algorithm, coordinator: Coordinator, loads: Loads
    ) -> None:
        self.flat = flat
        self.algorithm = algorithm
        self.coordinator = coordinator
        self.core = coordinator.core
        self.writes = Writes(flat, self.core, loads, moves_start=algorithm.blocking_allreduce)
        self.in_flight = False  # whether the core is between the states of two rounds
        self.extra_bytes = 0  # of exact averages, and of the bitmaps of unchanged entries
        self.rates_differ = False
        self.dropped_gradients = 0  # in this round, by steps that were skipped and not counted
        self.alarm = False  # once it is set on one worker, a round of all-reduce sets it on all
        self._kept: dict[int, Tensor | None] = {}  # the entries set aside; None for a whole layer
        self._constrained: set[int] = set()  # those of these layers whose write has been taken
        self._pinned: dict[int, Array] = {}  # the layers that the current round must not move
        self._unchanged = UnchangedEntries(flat, self.core, algorithm)
        self._costly_rounds = 0
        self._missed_writes = 0
        self._wrote_alone = False
        self._skew = SkewWatch(self.core.buckets, self.core.sync, self.core.comm)
        coordinator.tasks_by_action[WRITE] = self.restart

    def end_step(self, rate: float | None, is_late: bool) -> Task[None]:
        """Count a step at the learning `rate`; if it `is_late`, the script has run since."""
        if self.core.ends_round:
            self._kept.clear()
            if is_late:
                self._set_writes_aside(averages=True, is_late=True)
            yield from self._begin_round(rate)
            with self.writes.marking_unmoved():
                yield from self.core.take_step()
                yield from self._skew.after_round()
                self._end_round()
        else:
            self.core.end_step()
        self.writes.end_step()

    def flush(self) -> Task[None]:
        """Complete an unfinished round and apply the pending ones."""
        core = self.core
        self._kept.clear()
        self._set_writes_aside(core.local_step > 0 or not core.variant.architecture.sends_gradients)
        if core.local_step:
            yield from self._begin_round(None)
        else:
            self._require_finite()
        yield from core.flush()
        self._end_round()

    def publish(self) -> None:
        """Copy x into the parameters, except where writes were set aside."""
        for layer, parameter in enumerate(self.flat.parameters):
            model = self.writes.stepped[layer]
            if layer not in self._kept:
                parameter.data.copy_(model)
            elif (entries := self._kept[layer]) is not None:
                written = parameter.data.to(model) + 0.0  # one kind of zero on all workers
                parameter.data.copy_(torch.where(entries, written, model))

    def restart(self, with_moments: bool = True) -> Task[None]:
        """Continue from the mean of the workers' x; collective, with no message in flight."""
        core = self.core
        yield from self._average(slice(None))
        residuals.clear_all(core, with_moments)
        for bucket in core.buckets:
            bucket.exchange.restart()
        self.writes.marks[...] = False
        yield from barrier(core)

    def compare_rates(self, count: float, total: float, squares: float) -> None:
        """Warn once if the `count` learning rates with this sum and sum of squares differ."""
        if self.rates_differ or not total:
            return
        spread = sqrt(max(count * squares / total**2 - 1, 0))
        if spread > RATE_TOLERANCE:
            self.rates_differ = True
            warnings.warn(
                f"the workers' learning rates differ by {spread:.0%} of their mean. Under "
                f"{self.algorithm.text} each has its own model and gradients: all-reduce the "
                "validation loss that a scheduler reads, and step the scheduler also when a step "
                "is skipped",
                stacklevel=1,
            )

    def _compare_drops(self, total: float, squares: float) -> None:
        """Warn if the workers' `dropped_gradients`, with this sum and sum of squares, differ."""
        self.dropped_gradients = 0
        if self.core.workers * squares != total**2:
            warnings.warn(
                "only some workers have dropped a gradient without calling step(). If they skipped "
                f"a step, their rounds of {self.algorithm.text} now end a batch later: to skip a "
                "bad gradient, call zero_grad() and then step()",
                stacklevel=1,
            )

    def _set_writes_aside(self, averages: bool, is_late: bool = False) -> None:
        """Keep the pending writes out of the round, since the script may yet undo them.

        A constraint is part of training, and is taken if the round `averages` the workers' x. If
        the round `is_late`, others have ended it before they wrote. Then only a dense one is taken,
        since setting it aside would keep the round's result from its layer.
        """
        writes = self.writes
        self._kept = dict.fromkeys(writes.loaded())
        self._constrained.clear()
        for layer in set(writes.pending()) - self._kept.keys():
            entries = writes.entries(layer)
            kept = writes.with_earlier_zeros(layer, entries) if is_late else entries
            if not writes.is_constraint(layer, entries):
                self._kept[layer] = None if writes.covers_layer(layer, entries) else kept
                continue
            is_taken = averages and (not is_late or writes.is_dense(layer, entries))
            if is_taken:
                self._constrained.add(layer)
            if writes.moves_start or not is_taken:
                self._kept[layer] = kept
        writes.take_layers(sorted(self._constrained), loaded=set())

    def _require_finite(self) -> None:
        if not all_finite(self.core.replica.x):
            raise Diverged(
                f"{self.algorithm.text}: rank {self.core.comm.rank} has non-finite parameters in "
                f"step {self.core.step}; a smaller learning rate may help"
            )

    def _begin_round(self, rate: float | None) -> Task[None]:
        core = self.core
        name = getattr(core.variant.architecture, "name", "")
        self.flat.undo_rounding(core.replica.x, core.replica.synced_x, name in ("easgd", "dynamic"))
        self._require_finite()
        bytes_before = self.extra_bytes
        if self.algorithm.blocking_allreduce:
            yield from self._compare(rate)
        elif self.writes.marks[WRITTEN].any() and not self.algorithm.averages_exactly:
            yield from self._share_write()
        else:
            yield from self._answer_waiting_writers()
        self.in_flight = True
        self.writes.marks[...] = False
        self._count_cost(self.extra_bytes - bytes_before)
        self.extra_bytes += yield from self._unchanged.before_round()

    def _share_write(self) -> Task[None]:
        """Restart with the other workers; if they do not write, the update may carry the write."""
        can_send = self.algorithm.is_lossless and self.core.variant.timing_dependent
        has_loaded = self.writes.marks[LOADED].any()
        self.in_flight = True
        yield from self.coordinator.run_task(WRITE, optional=can_send and not has_loaded)
        self._missed_writes = 0
        if self.writes.marks[WRITTEN].any() and not self._wrote_alone:  # a restart clears the marks
            self._wrote_alone = True
            warnings.warn(
                f"rank {self.core.comm.rank} changed weights outside the optimizer's step() when "
                f"others did not, so {self.algorithm.text} sends the change with its update. That "
                "suits a clamp; to set exact values, call load_state_dict() on all workers",
                stacklevel=1,
            )

    def _answer_waiting_writers(self) -> Task[None]:
        """If this worker trains on and on while others wait for its write, free them or raise."""
        stops = self.coordinator.stops
        writers = [
            rank
            for rank, stop in stops.items()
            if stop.action == WRITE and stop.rounds < self.core.clock
        ]
        self._missed_writes = self._missed_writes + 1 if writers else 0
        if self._missed_writes <= MAX_MISSED_WRITES:
            return
        for rank in writers:
            if not stops[rank].optional:
                raise unshared_write(rank, self.core.comm.rank)
        self.in_flight = True
        yield from self.coordinator.run_task(NO_WRITE, optional=True)
        self._missed_writes = 0

    def _end_round(self) -> None:
        replica = self.core.replica
        for layer, values in self._pinned.items():
            span = self.flat.layout.span(layer)
            replica.x[span] = replica.synced_x[span] = values
        residuals.clear_layers(self.core, self._pinned)
        self._pinned = {}
        self._unchanged.after_round()
        self.publish()
        self.in_flight = False

    def _count_cost(self, nbytes: int) -> None:
        is_costly = nbytes > self.core.replica.x.nbytes / 100  # as much as a sparse round sends
        self._costly_rounds = self._costly_rounds + 1 if is_costly else 0
        if self._costly_rounds == COSTLY_ROUNDS:
            warnings.warn(
                "the script changes weights outside the optimizer's step() in every round, so "
                f"they are averaged without compression or outer optimizer, in {nbytes:,} bytes. "
                "If the change is part of the update, as weight decay is, make it in step()",
                stacklevel=1,
            )

    def _own_report(self) -> Report:
        idle: set[int] = set()
        if not self.algorithm.averages_exactly:
            start = self.flat.views(self.core.replica.synced_x)
            idle = set(range(len(start))).difference(differing(self.writes.stepped, start))
        written, replaced, loaded, _ = (np.flatnonzero(row).tolist() for row in self.writes.marks)
        return Report(written, replaced, loaded, sorted(self._kept), sorted(idle))

    def _compare(self, rate: float | None) -> Task[None]:
        """Begin a round of synchronous all-reduce; collective."""
        core = self.core
        comm = core.comm.uncounted()
        core.rounds_started = core.clock + 1  # so that a worker that has closed is noticed
        own = self._own_report()
        flags = [bool(own.written or own.set_aside), bool(own.idle), self.alarm]
        drops = [self.dropped_gradients, self.dropped_gradients**2]
        rates = [0.0, 0.0, 0.0] if rate is None else [1.0, rate, rate**2]
        sums = np.array([*flags, *drops, *rates], np.float64)
        yield from recursive_doubling.allreduce(comm, sums, TAG)
        self.in_flight = True
        writers, idlers, alarms, dropped, dropped_squares, *rates = sums.tolist()
        self.alarm = alarms > 0
        self.compare_rates(*rates)
        self._compare_drops(dropped, dropped_squares)
        if writers or idlers == core.workers:
            reports = yield from run_on_all_ranks(comm, lambda: own)
            yield from self._reconcile([Report(*report) for report in reports])

    def _reconcile(self, reports: list[Report]) -> Task[None]:
        """Give all workers one synced_x again, and protect the layers that must not move."""
        core, flat = self.core, self.flat
        start = core.replica.synced_x
        _require_common_load(reports)
        written = sorted({layer for report in reports for layer in report.written})
        for span in flat.spans(written):
            start[span] += 0.0  # a mask leaves zeros of either sign
        checksums = (checksum(start[flat.layout.span(layer)]) for layer in written)
        unequal = yield from self._unequal(written, checksums)
        set_aside = sorted({layer for report in reports for layer in report.set_aside})
        own_layers = yield from self._unequal(set_aside, map(flat.checksum, set_aside))
        for layer in unequal & self._constrained:
            self._kept.pop(layer, None)
        self._kept |= dict.fromkeys(set(set_aside) - own_layers)  # common as they are
        for span in flat.spans(unequal):
            yield from self._average(span)
        if self.algorithm.averages_exactly:
            return
        replaced = {layer for report in reports for layer in report.replaced}
        fixed = unequal | set.intersection(*(set(report.idle) for report in reports))
        residuals.clear_layers(core, replaced | fixed)
        self._pinned = {layer: start[flat.layout.span(layer)].copy() for layer in fixed}
        for bucket in core.buckets if core.variant.channel.has_reference else ():
            if not replaced.isdisjoint(bucket.bucket.layers):
                core.open_exchange(bucket)

    def _unequal(self, layers: list[int], checksums: Iterable[int]) -> Task[set[int]]:
        """Return those of `layers` whose `checksums` differ between workers; collective."""
        if not layers:
            return set()
        rows = yield from run_on_all_ranks(self.core.comm.uncounted(), lambda: list(checksums))
        return {layer for layer, *found in zip(layers, *rows, strict=True) if len(set(found)) > 1}

    def _average(self, span: slice) -> Task[None]:
        core = self.core
        x = core.replica.x[span]
        yield from exact_mean(core, x)
        core.replica.synced_x[span] = x  # in shared memory, all ranks write the same values
        self.extra_bytes += round(ring_factor(core.workers) * x.nbytes)


def _require_common_load(reports: list[Report]) -> None:
    loaders = [rank for rank, own in enumerate(reports) if set(own.loaded) & set(own.replaced)]
    others = [rank for rank, own in enumerate(reports) if not (own.loaded or own.written)]
    if loaders and others:
        raise CheckpointError(
            f"rank {loaders[0]} called load_state_dict(), but rank {others[0]} kept its weights: "
            "load them on all workers, after the same step"
        )
