"""Servers and gossip in groups: G consecutive ranks average exactly, and then act as one worker.

Source  Jiang et al., "A unified architecture for accelerating distributed DNN training in
        heterogeneous GPU/CPU clusters" (BytePS), OSDI 2020, for the sum within a host
Idea    As in grouped.py, a group sums its updates on its leader. The leader runs the architecture's
        ordinary exchange as one of n / G workers, and returns the result to its group. All of that
        happens in the background, where no task may write the model. So this exchange works on a
        private copy, which is set anew in every round.
Cost    within a group, 2 (G-1) dense messages; between the groups, the messages of n / G workers.
        A leader holds one more copy of the bucket, or two with an inner optimizer.
Quality Up to rounding, the result is that of n / G workers whose updates are the groups' means.

Update  mpiddl/architecture/grouped_exchange.py::GroupedServerExchange.apply takes the new model;
        mpiddl/architecture/grouped_exchange.py::GroupedGossipExchange.apply steps to the mixed one
"""

from collections.abc import Callable, Generator
from copy import copy
from dataclasses import dataclass, replace
from math import nan
from typing import ClassVar

from mpiddl.architecture import Architecture, ExchangeContext
from mpiddl.architecture.grouped import within_group
from mpiddl.arrays import Array, all_finite, namespace
from mpiddl.comm import Communicator, Request
from mpiddl.comm.collectives import tree
from mpiddl.comm.collectives.blocks import require_groups
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.collectives.subgroup import subgroup_with_hosts
from mpiddl.comm.engine import Task, Wait
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import RecorderProtocol
from mpiddl.optim import apply_optimizer
from mpiddl.replica import BucketState, Exchange
from mpiddl.synchronization import Synchronization
lazy from mpiddl.architecture.server_messages import Server
lazy from mpiddl.architecture.worker import ServerExchange


def require_whole_rounds(
    architecture: Architecture, sync: Synchronization, workers: int, group: int
) -> None:
    """Raise ConfigurationError unless `workers` can take part in each round as groups."""
    if group > 1 and architecture.timing_dependent(sync):
        raise ConfigurationError(
            f"a group waits for all of its ranks in every round, which {sync} / {architecture} "
            f"does not: omit group={group}, or use bsp or local:H without backup workers"
        )

    if workers % group and architecture.servers:
        enough = (workers // group + 1) * group + architecture.servers
        raise ConfigurationError(
            f"{architecture} has {workers} workers beside its servers, which do not divide into "
            f"groups of {group}: run on {enough} ranks, or omit the group size"
        )
    require_groups(workers, group)


class GroupedExchange(Exchange):
    """One bucket on one rank of a group. A leader calls `open_exchange` once.

    `update` (b,) holds this rank's update, and then the group's mean on the leader. `result` (b,)
    is what the leader sends back, and a subclass defines how to `apply` it.
    """

    transient: ClassVar[tuple[str, ...]] = ("bucket", "context", "members", "round", "clock")
    transient += ("update", "result")

    def __init__(
        self,
        context: ExchangeContext,
        group: int,
        open_exchange: Callable[[ExchangeContext], Exchange],
    ) -> None:
        bucket = context.bucket
        self.bucket = bucket
        self.context = context  # on a leader, that of `across_groups`
        self.members = within_group(context.comm, group)
        self.round: Request = Request(done=True)
        self.clock = -1  # the last round sent

        # Unless the bucket owns its update, a problem may still read that as its gradient.
        self.update = bucket.delta if bucket.owns_update else bucket.delta.copy()
        self.result = self.update
        self.across_groups: Exchange | None = None
        if self.members.rank == 0:
            self.context = replace(between_groups(context, group), bucket=self._private_bucket())
            self.result = self.context.bucket.synced_x
            self.across_groups = open_exchange(self.context)

    def _private_bucket(self) -> BucketState:
        """Return the bucket of the worker that this group is to the others."""
        private = copy(self.bucket)
        private.g = self.update
        private.delta = self.update
        private.keeps_update = True
        private.synced_x = self.bucket.synced_x.copy()
        private.x = private.synced_x if self.bucket.inner is None else private.synced_x.copy()
        return private

    def push(self, clock: int, is_finite: bool, /) -> None:
        """Start the round. An update that is not finite shows in its group's mean."""
        if not self.bucket.owns_update:
            self.update[...] = self.bucket.delta
        self.clock = clock
        self.round = self.context.engine.start(self._run_round(), f"group's round {clock}")

    def _run_round(self) -> Task[None]:
        yield from tree.reduce(self.members, self.update)
        if self.across_groups:
            self.update /= self.members.size
            is_finite = all_finite(self.update)
            if not is_finite:
                self.update[...] = nan

            self.prepare_push()
            self.across_groups.push(self.clock, is_finite)
            yield from self.across_groups.pull(self.clock)
        yield from broadcast(self.members, self.result)

    def prepare_push(self) -> None:
        """Set the private model to what it would be, had one worker made the mean update."""
        private = self.context.bucket
        private.synced_x[...] = self.bucket.synced_x
        if private.inner is not None:
            namespace(private.x).subtract(private.synced_x, self.update, out=private.x)

    def wait_for_push(self) -> Generator[Wait]:
        """Wait until this rank has the result, and has passed it on."""
        yield self.round

    def pull(self, through_round: int, /) -> Generator[Wait]:
        """Wait for the result of the round, and apply it."""
        yield self.round
        self.apply(self.result)
        self.bucket.x[...] = self.bucket.synced_x

    def apply(self, result: Array) -> None:
        """Update `synced_x` with the leader's `result` (b,)."""
        raise NotImplementedError

    def copy_model(self) -> None:
        """On a leader, set the private model to `synced_x`."""
        private = self.context.bucket
        private.synced_x[...] = self.bucket.synced_x
        private.x[...] = self.bucket.synced_x

    def restart(self) -> None:
        """Restart the leader's exchange from `synced_x`."""
        if self.across_groups:
            self.copy_model()
            self.across_groups.restart()

    def limits_changed(self) -> None:
        """Notify the leader's exchange."""
        if self.across_groups:
            self.across_groups.limits_changed()

    def close(self) -> Generator[Wait]:
        """Close the leader's exchange."""
        if self.across_groups:
            yield from self.across_groups.close()


class GroupedServerExchange(GroupedExchange):
    """A group that is one worker of parameter servers. The result is their model."""

    across_groups: ServerExchange | None

    @property
    def servers(self) -> list[Server]:
        """The servers on this rank; only a leader has any."""
        return self.across_groups.servers if self.across_groups else []

    def prepare_push(self) -> None:
        """Do nothing: only the update is sent, and the reply replaces the private model."""

    def apply(self, result: Array) -> None:
        """Take the servers' model."""
        self.bucket.synced_x[...] = result


class GroupedGossipExchange(GroupedExchange):
    """A group that is one node of a graph. The result is the step that leads to the mixed model.

    Every rank gives that step to its own outer optimizer, whose state its local steps may read.
    """

    def _private_bucket(self) -> BucketState:
        private = super()._private_bucket()
        private.outer = _StoreStep()
        return private

    def apply(self, result: Array) -> None:
        """Take the step."""
        apply_optimizer(self.bucket.outer, self.bucket.synced_x, result, self.clock)


@dataclass(frozen=True)
class _StoreStep:
    """An outer optimizer that overwrites x with the step, instead of taking it."""

    def apply(self, x: Array, direction: Array, t: int) -> None:
        x[...] = direction


def between_groups(context: ExchangeContext, group: int) -> ExchangeContext:
    """Return the context of a leader or a dedicated server, in which the leaders are the workers.

    No worker of a group may finish early, so the limits of their rounds never change.
    """
    if group == 1:
        return context

    workers = len(context.round_limits)
    ranks = [*range(0, workers, group), *range(workers, context.comm.size)]
    comm = subgroup_with_hosts(context.comm, ranks)
    return replace(
        context,
        comm=comm,
        key=context.key._replace(sender=comm.rank, senders=workers // group),
        recorder=_GroupRecorder(context.recorder, group),
        round_limits=context.round_limits[::group],
    )


class _GroupRecorder:
    """A recorder that counts a leader's push as those of its whole group."""

    def __init__(self, recorder: RecorderProtocol, group: int) -> None:
        self._recorder = recorder
        self._group = group
        self.worker_rounds = recorder.worker_rounds[::group]
        self.replay_order = recorder.replay_order
        self.event_log = recorder.event_log

    def record_shard(self, pushes: int, span: slice, x: Array, comm: Communicator) -> None:
        self._recorder.record_shard(self._group * pushes, span, x, comm)
