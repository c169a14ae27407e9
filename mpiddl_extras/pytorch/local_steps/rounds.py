"""The rounds of a variant that sends updates, in which only the optimizer's steps are updates.

A round begins by dealing with what the script has written into the weights (writes.py). The core
then exchanges the updates, and the result is copied into the parameters.

Under synchronous all-reduce, the workers first add up a `Summary`. If one has something to report,
they compare their layers:

    written alike on all workers   the round starts from the written values; nothing more is sent
    written differently            averaged exactly, without compression or the outer optimizer
    changed by no worker           stays as it is; unchanged.py does the same for single entries

Other variants keep copies of the model on servers or peers, or have messages in flight. There, a
worker that has written asks the others whether they have too:

    all have written               all ranks restart from the exact mean of the workers
    only some have                 the write is sent with the update; for a load, that is an error
"""

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from mpiddl.architecture.allreduce import group_size
from mpiddl.arrays import Array, all_finite
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.comm.collectives import halving_doubling, recursive_doubling
from mpiddl.comm.collectives.chain import balanced_broadcast
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import Diverged
from mpiddl.runtime.coordinator import NO_WRITE, WRITE, Coordinator, unshared_load
from mpiddl.runtime.replicas import checksum
from mpiddl.system.traits import ArchitectureTraits, ChannelTraits
from mpiddl_extras.ladder import ring_factor
from mpiddl_extras.pytorch import residuals
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.flat import FlatParameters, differing
from mpiddl_extras.pytorch.local_steps.delivery import DeliveryWatch
from mpiddl_extras.pytorch.local_steps.loads import Loads
from mpiddl_extras.pytorch.local_steps.round_warnings import RoundWarnings
from mpiddl_extras.pytorch.local_steps.set_aside import SetAside
from mpiddl_extras.pytorch.local_steps.shared_updates import UpdateCheck
from mpiddl_extras.pytorch.local_steps.skew import SkewWatch
from mpiddl_extras.pytorch.local_steps.writes import Writes
from mpiddl_extras.pytorch.unchanged import UnchangedEntries

TAG = 4  # on the uncounted communicator
MAX_MISSED_WRITES = 8  # asynchronous workers may come to the same write some rounds apart


class Summary(NamedTuple):
    """What the workers add up at the start of each round of synchronous all-reduce."""

    writers: float  # workers with a write
    idlers: float  # workers that have left a layer unchanged
    alarms: float
    drops: float  # of gradients
    drop_squares: float
    steppers: float  # workers that have taken the last step
    rates: float  # their learning rates
    rate_squares: float


class Report(NamedTuple):
    """What one worker tells the others of its layers, if the summary shows a need."""

    written: list[int]
    replaced: list[int]
    set_aside: list[int]
    idle: list[int]
    has_new_weights: bool  # from a load
    has_called_load: bool


def exact_mean(core: Core, x: Array) -> Task[None]:
    """Replace `x` (b,) by the workers' mean; an entry that they share stays bitwise. Collective."""
    comm = core.comm.uncounted()
    reference: Array = 0
    if core.workers < comm.size or core.workers.bit_count() > 1:  # equal terms could be rounded
        reference = x.copy()
        yield from balanced_broadcast(comm, reference, root=0)
        x -= reference if core.is_worker else x
    yield from halving_doubling.allreduce(comm, x, TAG)
    x /= core.workers
    x += reference


def average_over_workers(core: Core) -> Task[None]:
    """Replace the core's x by its mean over the workers; collective."""
    x = core.replica.x
    if not core.is_worker:
        x[...] = 0
    yield from core.sum_models(x)
    x /= core.workers


def barrier(core: Core) -> Task[None]:
    """Wait for all ranks, so that none sends before all have finished with their state."""
    yield from run_on_all_ranks(core.comm.uncounted(), lambda: None)


class Rounds:
    """Exchanges the updates of `flat` through `core`, and gives the script the result.

    If it `refuses`, an optimizer that shares its updates is an error rather than a finding.
    """

    def __init__(
        self,
        flat: FlatParameters,
        algorithm: Algorithm,
        coordinator: Coordinator,
        loads: Loads,
        refuses: bool,
    ) -> None:
        self.flat = flat
        self.algorithm = algorithm
        self.coordinator = coordinator
        self.core = coordinator.core
        self.comm = self.core.comm.uncounted()

        self.writes = Writes(flat, self.core, loads, moves_start=algorithm.blocking_allreduce)
        self.history = self.writes.history
        self.set_aside = SetAside(self.writes)
        self.update_check = UpdateCheck(self.writes, coordinator, refuses)
        self.warnings = RoundWarnings(algorithm, self.core)

        self.in_flight = False  # whether the core is between the states of two rounds
        self.exact_bytes = 0  # sent for exact averages
        self.bitmap_bytes = 0  # sent to agree on unchanged entries
        self.dropped_gradients = 0  # in this round, by steps that were skipped and not counted
        self.alarm = False  # once it is set on one worker, a round of all-reduce sets it on all
        self._last_rate: tuple[int, float | None] = 0, None  # the last round, and its rate
        self._pinned: dict[int, Array] = {}  # the layers that the current round must not move
        self._missed_writes = 0  # the rounds for which another worker has waited with a write

        self._unchanged = UnchangedEntries(flat, self.core, algorithm)
        group = group_size(algorithm.variant.architecture)
        self._skew = SkewWatch(self.core.buckets, self.core.sync, self.core.comm, group)
        decay = ChannelTraits(algorithm.variant.channel).decay
        self._delivery = DeliveryWatch(self.core.buckets, flat.layout, decay, algorithm.text)
        coordinator.tasks_by_action[WRITE] = self._restart_after_writes

    def end_step(self, rate: float | None, is_late: bool) -> Task[None]:
        """Count a step at the learning `rate`; if it `is_late`, the script has run since."""
        core = self.core
        self.set_aside.kept.clear()

        if core.ends_round:
            if is_late:
                self.set_aside.collect(averages=True, is_late=True)
            self._last_rate = core.clock, rate
            yield from self._run_round(rate)
        else:
            has_loaded = self.history.known_marks.load_calls
            if has_loaded and core.variant.timing_dependent and not is_late:
                yield from self._share_writes()  # the others' rounds may end after other steps
                self._end_round()
            core.end_step()

        self.history.end_step()

    def flush(self) -> Task[None]:
        """Complete an unfinished round and apply the pending ones; `publish_common` follows."""
        core = self.core
        averages = core.local_step > 0 or not core.variant.architecture.sends_gradients
        self.set_aside.collect(averages)
        if core.local_step:
            yield from self._begin_round(None)
        else:
            self._require_finite()
            if self.history.marks.loaded and not self.algorithm.blocking_allreduce:
                yield from self._share_writes()
        yield from core.flush()
        self.set_aside.keep_reloaded()
        self._end_round()

    def publish_common(self) -> Task[None]:
        """Copy x into the parameters, but keep what the workers have loaded; collective.

        Variants without a `Summary` can compare their learning rates only here.
        """
        own = list(self.set_aside.loaded), *self._last_rate
        rows = yield from run_on_all_ranks(self.comm, lambda: own)
        rates = [rate for _, clock, rate in rows if clock == rows[0][1] and rate is not None]
        self.warnings.compare_rates(len(rates), sum(rates), sum(rate**2 for rate in rates))
        self.set_aside.release_swaps({layer for loaded, _, _ in rows for layer in loaded})
        self.set_aside.publish()

    def restart(self, with_moments: bool = True, is_load: bool = True) -> Task[None]:
        """Continue from the mean of the workers' x; collective, with no message in flight."""
        yield from self._average(slice(None))
        residuals.clear_all(self.core, with_moments)
        for bucket in self.core.buckets:
            bucket.exchange.restart()
        if is_load:  # after another write, the held updates still belong to this model
            for server in self.core.local_servers:
                server.drop_held_pushes()
        self.history.clear_marks()
        yield from barrier(self.core)

    def _run_round(self, rate: float | None) -> Task[None]:
        yield from self._begin_round(rate)
        if self.algorithm.blocking_allreduce and self.comm.rank == 0:
            self._delivery.before_round(self.core.clock)
        leaves_residuals = self.writes.moves_start and self.core.variant.channel.has_residual
        before = self._sums_of_bits() if leaves_residuals else None
        yield from self.core.take_step()
        yield from self._skew.after_round()
        self._end_round()
        if before is not None:
            is_unmoved = (self._sums_of_bits() == before).tolist()
            self.history.marks.unmoved.update(np.flatnonzero(is_unmoved).tolist())

    def _sums_of_bits(self) -> Tensor:
        """Return a checksum of each layer of synced_x, without waiting for the device."""
        layers = self.flat.split(self.core.replica.synced_x)
        return torch.stack([layer.view(torch.int32).sum(dtype=torch.int32) for layer in layers])

    def _require_finite(self) -> None:
        if not all_finite(self.core.replica.x):
            raise Diverged(
                f"{self.algorithm.text}: rank {self.core.comm.rank} has non-finite parameters in "
                f"step {self.core.step}; a smaller learning rate may help"
            )

    def _begin_round(self, rate: float | None) -> Task[None]:
        replica = self.core.replica
        name = ArchitectureTraits(self.core.variant.architecture).name
        self.flat.undo_rounding(replica.x, replica.synced_x, name in ("easgd", "dynamic"))

        self._require_finite()
        yield from self.update_check.before_round()

        bytes_before = self.exact_bytes
        if self.algorithm.blocking_allreduce:
            yield from self._add_summaries(rate)
        else:
            yield from self._share_writes()
        self.history.clear_marks()
        if self.exact_bytes > bytes_before:
            self.warnings.count_exact_round(self.exact_bytes)

        self.bitmap_bytes += yield from self._unchanged.before_round()

    def _end_round(self) -> None:
        replica = self.core.replica
        for layer, values in self._pinned.items():
            span = self.flat.layout.span(layer)
            replica.x[span] = replica.synced_x[span] = values
        residuals.clear_layers(self.core, self._pinned)
        self._pinned = {}
        self._unchanged.after_round()
        self.set_aside.publish()
        self.in_flight = False

    def _average(self, span: slice) -> Task[None]:
        core = self.core
        x = core.replica.x[span]
        yield from exact_mean(core, x)
        core.replica.synced_x[span] = x  # in shared memory, all ranks write the same values
        self.exact_bytes += round(ring_factor(core.workers) * x.nbytes)

    # Servers, gossip and staleness

    def _share_writes(self) -> Task[None]:
        """Restart if all workers have written; otherwise leave the write to the update."""
        marks = self.history.marks
        has_written = bool(marks.written) and not self.algorithm.averages_exactly
        self.in_flight = True
        if not (has_written or marks.load_calls):
            yield from self._answer_writers()
            return
        yield from self._request_restart(is_load=marks.has_new_weights)
        marks.load_calls.clear()
        if has_written and marks.written:  # a restart would have cleared them
            self.warnings.report_lone_write()

    def _request_restart(self, is_load: bool) -> Task[None]:
        """Run the task of `WRITE` if all workers call this; if not, raise if it `is_load`."""
        if self.core.variant.timing_dependent:  # the others must be able to go on meanwhile
            yield from self.coordinator.run_task(WRITE, optional=not is_load)
            self._missed_writes = 0
        else:
            absent = yield from self.coordinator.run_if_all_request(WRITE)
            if absent and is_load:
                raise unshared_load(self.comm.rank, absent[0])

    def _answer_writers(self) -> Task[None]:
        """Count a round without a write; after many, free the workers that wait for one."""
        stops = self.coordinator.stops
        writers = [
            worker
            for worker, stop in stops.items()
            if stop.action == WRITE and stop.rounds < self.core.clock
        ]
        self._missed_writes = self._missed_writes + 1 if writers else 0
        if self._missed_writes <= MAX_MISSED_WRITES:
            return

        for worker in writers:
            if not stops[worker].optional:
                raise unshared_load(worker, self.comm.rank)
        yield from self.coordinator.run_task(NO_WRITE, optional=True)
        self._missed_writes = 0

    def _restart_after_writes(self) -> Task[None]:
        """The task of all ranks once each worker has written, or at least called a load."""
        marks = self.history.marks
        own = bool(marks.written), marks.has_new_weights
        rows = yield from run_on_all_ranks(self.comm, lambda: own)
        writers, loaders = zip(*rows[: self.core.workers], strict=True)
        if (all(writers) or any(loaders)) and not self.algorithm.averages_exactly:
            yield from self.restart(is_load=any(loaders))

    # Synchronous all-reduce

    def _add_summaries(self, rate: float | None) -> Task[None]:
        """Exchange what the workers know of the round, and act on it; collective."""
        core = self.core
        core.rounds_started = core.clock + 1  # so that a worker that has closed is noticed

        report = self._own_report()
        own = Summary(
            writers=bool(report.written or report.set_aside),
            idlers=bool(report.idle),
            alarms=self.alarm,
            drops=self.dropped_gradients,
            drop_squares=self.dropped_gradients**2,
            steppers=rate is not None,
            rates=rate or 0.0,
            rate_squares=(rate or 0.0) ** 2,
        )
        sums = np.array(own, np.float64)
        yield from recursive_doubling.allreduce(self.comm, sums, TAG)
        total = Summary(*sums.tolist())

        self.in_flight = True
        self.alarm = total.alarms > 0
        self.dropped_gradients = 0
        self.warnings.compare_rates(total.steppers, total.rates, total.rate_squares)
        self.warnings.compare_drops(total.drops, total.drop_squares)

        if total.writers or total.idlers == core.workers:
            rows = yield from run_on_all_ranks(self.comm, lambda: report)
            yield from self._reconcile([Report(*row) for row in rows])

    def _own_report(self) -> Report:
        marks = self.history.marks
        idle: set[int] = set()
        if not self.algorithm.averages_exactly:
            start = self.flat.views(self.core.replica.synced_x)
            idle = set(range(len(start))).difference(differing(self.writes.stepped, start))
        return Report(
            written=list(marks.written),
            replaced=list(marks.replaced),
            set_aside=list(self.set_aside.kept),
            idle=list(idle),
            has_new_weights=marks.has_new_weights,
            has_called_load=bool(marks.load_calls or marks.loaded),
        )

    def _reconcile(self, reports: list[Report]) -> Task[None]:
        """Give all workers one synced_x again, and protect the layers that must not move."""
        core = self.core
        start = core.replica.synced_x
        span_of = self.flat.layout.span
        _require_common_load(reports)

        written = sorted({layer for report in reports for layer in report.written})
        for span in self.flat.spans(written):
            start[span] += 0.0  # a mask leaves zeros of either sign
        checksums = (checksum(start[span_of(layer)]) for layer in written)
        unequal = yield from self._unequal(written, checksums)
        for span in self.flat.spans(unequal):
            yield from self._average(span)

        set_aside = sorted({layer for report in reports for layer in report.set_aside})
        own_layers = yield from self._unequal(set_aside, map(self.flat.checksum, set_aside))
        for layer in unequal & self.set_aside.constrained:
            self.set_aside.kept.pop(layer, None)
        self.set_aside.kept |= dict.fromkeys(set(set_aside) - own_layers)  # common as they are

        if self.algorithm.averages_exactly:
            return
        replaced = {layer for report in reports for layer in report.replaced}
        pinned = unequal | set.intersection(*(set(report.idle) for report in reports))
        residuals.clear_layers(core, replaced | pinned)
        self._pinned = {layer: start[span_of(layer)].copy() for layer in pinned}
        for bucket in core.buckets if core.variant.channel.has_reference else ():
            if not replaced.isdisjoint(bucket.bucket.layers):
                core.open_exchange(bucket)

    def _unequal(self, layers: list[int], checksums: Iterable[int]) -> Task[set[int]]:
        """Return those of `layers` whose `checksums` differ between workers; collective."""
        if not layers:
            return set()
        rows = yield from run_on_all_ranks(self.comm, lambda: list(checksums))
        return {layer for layer, *found in zip(layers, *rows, strict=True) if len(set(found)) > 1}


def _require_common_load(reports: list[Report]) -> None:
    """Raise if one worker has loaded weights, and another has neither called a load nor written."""
    loaders = [rank for rank, report in enumerate(reports) if report.has_new_weights]
    for rank, report in enumerate(reports):
        if loaders and not (report.has_called_load or report.written):
            raise unshared_load(loaders[0], rank)
