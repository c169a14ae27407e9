"""Compute the model that closing would give: finish the round, read the result, and undo it.

Cost    one round, or under gossip one dense all-reduce. If there is a round to finish, also a copy
        of the training state on the host
"""

from collections.abc import Callable

import torch

from mpiddl.arrays import Array
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.checkpoint.state import snapshot
from mpiddl.comm.engine import Task
from mpiddl.core import SYNCED_X_KEY
from mpiddl.replica import Exchange
from mpiddl.runtime.catch_up import catch_up, outdated_workers
from mpiddl_extras.ladder import ring_factor
from mpiddl_extras.pytorch.flat import differing
from mpiddl_extras.pytorch.local_steps.rounds import Rounds, average_over_workers, barrier

# actions of the coordinator
REMEMBER = "remember"
READ_AND_UNDO = "read the common model"


class Preview:
    """One rank's part in showing the common model; dedicated servers take it while they serve."""

    def __init__(self, rounds: Rounds, broadcast_buffers: Callable[[], Task[None]]) -> None:
        self.rounds = rounds
        self.core = rounds.core
        self.broadcast_buffers = broadcast_buffers
        self.round_bytes = 0  # sent in the rounds that were finished early and undone
        self._has_uncounted_step = False
        rounds.coordinator.tasks_by_action[REMEMBER] = self._remember
        rounds.coordinator.tasks_by_action[READ_AND_UNDO] = self._read_and_undo
        rounds.coordinator.served_when_closed |= {REMEMBER, READ_AND_UNDO}

    def show(self, has_uncounted_step: bool) -> Task[None]:
        """Put the common model into the parameters and buffers; collective on the workers."""
        self._has_uncounted_step = has_uncounted_step
        yield from self.rounds.coordinator.run_task(REMEMBER)

        # End the round early, as closing would.
        if has_uncounted_step:
            self.core.local_step += 1
        yield from self.rounds.flush()

        yield from self.rounds.coordinator.run_task(READ_AND_UNDO)

    def _remember(self) -> Task[None]:
        """Copy the state, before any rank goes on to end the round."""
        has_work = yield from run_on_all_ranks(self.rounds.comm, self._has_work_to_flush)
        self._backup = _Backup(self.rounds, is_whole=any(has_work))
        self._sent_before = self._bytes_sent()
        yield from barrier(self.core)

    def _bytes_sent(self) -> float:
        """Return this rank's bytes of all rounds; MPI's native all-reduce counts as a ring."""
        traffic = self.core.comm.traffic
        native = ring_factor(self.core.workers) * traffic.native_bytes
        return traffic.sent.bytes + native + self.rounds.exact_bytes + self.rounds.bitmap_bytes

    def _has_work_to_flush(self) -> bool:
        """Return whether this rank has steps or a load to send, or may have updates to apply."""
        if self.core.local_step or self._has_uncounted_step or self.rounds.history.marks.loaded:
            return True
        if self.core.servers_hold_pushes:
            return True
        kinds = {type(bucket.unwrapped_exchange) for bucket in self.core.buckets}
        return any(getattr(kind, "flush", None) is not Exchange.flush for kind in kinds)

    def _read_and_undo(self) -> Task[None]:
        """Give the script the common model, and take the core back to the remembered state."""
        self.round_bytes += round(self._bytes_sent() - self._sent_before)
        yield from self._form_common_model()
        yield from self.rounds.publish_common()
        yield from self.broadcast_buffers()

        self._backup.restore()
        del self._backup
        yield from barrier(self.core)

    def _form_common_model(self) -> Task[None]:
        """Make x the same on all workers, where the end of the round has not done so."""
        core = self.core
        for bucket in core.buckets:
            exchange = bucket.unwrapped_exchange
            if hasattr(exchange, "apply_latest"):  # it may have received more since its last pull
                exchange.apply_latest()

        architecture = core.variant.architecture
        if not architecture.sends_gradients:
            yield from catch_up(core, outdated_workers(core, self.rounds.coordinator.rounds))
            yield from average_over_workers(core)
        elif architecture.has_servers and core.variant.timing_dependent:
            for server in core.local_servers:
                server.apply_held_pushes()
            yield from core.read_servers(core.replica.x)


class _Backup:
    """A copy of what a preview overwrites; of all the core's state only if it `is_whole`."""

    def __init__(self, rounds: Rounds, is_whole: bool) -> None:
        self.rounds = rounds
        self.core = rounds.core
        self.is_whole = is_whole

        x = self.core.replica.x
        self._own_layers = self._layers_apart_from_synced_x()
        self._restore_own_layers = snapshot(self._own_layers, x, in_memory=True)
        self._restore_state = snapshot(self._state(), x, in_memory=True)
        self._writes = rounds.history.table()

    def restore(self) -> None:
        """Take the core back to the time of the copy."""
        core = self.core
        core.resume(self._restore_state(self._state()))
        core.replica.x[...] = core.replica.synced_x
        self._restore_own_layers(self._own_layers)
        self.rounds.history.set_table(self._writes)

        for bucket in core.buckets:
            bucket.exchange.limits_changed()

    def _state(self) -> dict[str, object]:
        state = self.core.state()
        if self.is_whole:
            return state
        keys = ["position"]
        if any(hasattr(bucket.unwrapped_exchange, "apply_latest") for bucket in self.core.buckets):
            keys.append(SYNCED_X_KEY)
        return {key: state[key] for key in keys}

    def _layers_apart_from_synced_x(self) -> list[Array]:
        """Return views of the layers of x that differ in any bit; after a round, mostly none."""
        flat = self.rounds.flat
        replica = self.core.replica
        own = [layer.view(torch.int32) for layer in flat.split(replica.x)]
        synced = [layer.view(torch.int32) for layer in flat.split(replica.synced_x)]
        return [replica.x[span] for span in flat.spans(differing(own, synced))]
