"""Show the script the common model when it may be about to save or evaluate it.

Idea    Where updates are sent, each worker holds its own model. When all workers are in one
        collective, they can compute the model that closing would give: they finish the round, read
        the result, and undo the exchange. The parameters hold it until the next training pass, so
        training is not affected.
When    After a collective that is not part of every step, if it is a barrier, if it is called from
        a new place, as at the end of training, or if the script looked at the model just before it
        or after its last occurrence. A collective that only logs therefore causes one exchange.
Cost    one round, or under gossip one dense all-reduce; two copies of the model while it is shown
"""

import sys
from collections import deque
from traceback import walk_stack
from typing import Any

import torch

from mpiddl.arrays import Array
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.checkpoint.state import snapshot
from mpiddl.comm.collectives import naive_sum
from mpiddl.comm.engine import Task
from mpiddl.core import Core

REMEMBER, READ_AND_UNDO = "remember", "read the common model"  # actions of the coordinator
OWN_WEIGHTS, COMMON_CHECKSUM = "own weights", "common weights"  # keys in a stored training state
MAX_SAVED_STATES = 4  # of those handed out since the last step, as for several optimizers


def call_site() -> int:
    """Return a hash of the running calls, which tells apart the places in the script."""
    return hash(tuple((frame.f_code, line) for frame, line in walk_stack(sys._getframe())))


def average_over_workers(core: Core, x: Array) -> Task[None]:
    """Replace `x` (d,) by its mean over the workers; collective."""
    if not core.is_worker:
        x[...] = 0
    yield from naive_sum(core.comm.uncounted(), x)
    x /= core.workers


class Habits:
    """Where one worker's script calls collectives and looks at the model, by `call_site`."""

    def __init__(self) -> None:
        self.last_steps: dict[int, tuple[int, int]] = {}  # of a site's last run of adjacent steps
        self.since_step: set[int] = set()  # the collectives since the last step
        self.before_looks: set[int] = set()  # those whose last occurrence was followed by a look
        self.has_looked = False  # since the last step

    def end_step(self) -> None:
        """Forget what has happened since the last step."""
        self.since_step.clear()
        self.has_looked = False

    def _is_routine(self, site: int, step: int) -> bool:
        """Note an occurrence. Two adjacent steps may be a periodic checkpoint and the last one."""
        first, last = self.last_steps.get(site, (step, step))
        if step - last not in (0, 1):
            first = step
        self.last_steps[site] = (first, step)
        return step - first >= 2

    def look(self, site: int, step: int) -> bool:
        """Note a look at the model; return False if it is part of every step, as for an EMA."""
        if self._is_routine(site, step):
            return False
        self.before_looks |= self.since_step
        self.has_looked = True
        return True

    def expects_look(self, site: int, step: int, is_barrier: bool) -> bool:
        """Note a collective, and return whether the common model may be needed after it."""
        expected = is_barrier or site not in self.last_steps or site in self.before_looks
        if self._is_routine(site, step):
            return False
        self.before_looks.discard(site)
        self.since_step.add(site)
        return expected or self.has_looked


class CommonModel:
    """The common model of a `DDPSession`. While it is shown, `own` holds the worker's weights."""

    def __init__(self, session: Any) -> None:
        self.session = session
        self.core: Core = session._core
        self.state = session._state_dicts.state
        self.parameters = session._flat.parameters
        self.habits = Habits()
        self.own: list[Any] = []
        self.times_shown = 0
        self.last_save = (-1, 0, False)  # its step, its site and whether the model was local
        self._common: list[Any] = []
        self._checksums = (0, 0)  # of the own and the common weights
        self._saved_states: deque[dict[str, Any]] = deque(maxlen=MAX_SAVED_STATES)
        session._coordinator.tasks_by_action[REMEMBER] = self._remember
        session._coordinator.tasks_by_action[READ_AND_UNDO] = self._read_and_undo

    def differs(self) -> bool:
        """Return whether closing now could change the workers' own models."""
        variant = self.core.variant
        if self.session._averages_gradients:
            return False
        if variant.timing_dependent or not variant.architecture.sends_gradients:
            return True
        return bool(variant.sync.staleness or self.core.local_step or self.session.stepped_ids)

    def is_hidden(self) -> bool:
        """Return whether the parameters hold a trained model other than the common one."""
        is_loaded = self.state.old_weights or self.state.pending_load
        return bool(self.session.steps and not (self.own or is_loaded) and self.differs())

    def end_step(self) -> None:
        """Forget what has happened since the last step."""
        self.habits.end_step()
        self._saved_states.clear()

    def note_save(self) -> None:
        """Note that the script takes the model's state dict."""
        site = call_site()
        step, last_site, _ = self.last_save
        if self.habits.look(site, self.session.steps):
            self.last_save = (self.session.steps, site, self.is_hidden())
        elif site == last_site and step < self.session.steps:
            self.last_save = (-1, 0, False)

    def show(self) -> None:
        """Put the common model into the parameters; collective on the workers."""
        session = self.session
        self.hide()
        own = [parameter.detach().clone() for parameter in self.parameters]
        own_checksum = self.state.weights_checksum()
        with session._public_call("a collective"):
            session._driver.wait(self._compute(), "the common model")
        for parameter, common in zip(self.parameters, self._common, strict=True):
            parameter.data.copy_(common)
        self.own = own
        self.times_shown += 1
        self._checksums = (own_checksum, self.state.weights_checksum())
        while self._saved_states:  # the model's state dict beside it refers to the parameters
            self.add_own_weights(self._saved_states.pop())

    def _compute(self) -> Task[None]:
        yield from self.session._coordinator.run_task(REMEMBER)
        self.core.local_step += bool(self.session.stepped_ids)  # a step that has yet to be counted
        yield from self.session._flush()
        yield from self.session._coordinator.run_task(READ_AND_UNDO)

    def _remember(self) -> Task[None]:
        self._undo = snapshot(self.core.state(), self.core.replica.x)
        yield from self._barrier()

    def _read_and_undo(self) -> Task[None]:
        core = self.core
        architecture = core.variant.architecture
        for bucket in core.buckets:
            exchange = getattr(bucket.exchange, "exchange", bucket.exchange)  # under a credit
            if hasattr(exchange, "apply_latest"):
                exchange.apply_latest()
        x = core.replica.x.copy()
        if not architecture.sends_gradients:
            yield from average_over_workers(core, x)
        elif architecture.has_servers and core.variant.timing_dependent:
            yield from core.read_servers(x)
        self._common = self.session._flat.views(x) if core.is_worker else []
        core.resume(self._undo(core.state()))
        del self._undo
        for bucket in core.buckets:
            bucket.exchange.limits_changed()
        yield from self._barrier()

    def _barrier(self) -> Task[None]:
        """Keep every rank from sending until all have finished with their state."""
        yield from run_on_all_ranks(self.core.comm.uncounted(), lambda: None)

    def hide(self) -> None:
        """Give the worker its own weights back, except for those that the script has changed."""
        if not self.own:
            return
        if self.state.has_pending_load() and self.state.old_weights:
            self.state.old_weights = self.own
        else:
            for parameter, own, common in zip(self.parameters, self.own, self._common, strict=True):
                unchanged = parameter.data == common.to(parameter)
                parameter.data.copy_(torch.where(unchanged, own.to(parameter), parameter.data))
        self.own = []
        self._common = []

    def add_own_weights(self, saved: dict[str, Any]) -> None:
        """Let the training state `saved` be resumed beside the common model's state dict."""
        if not self.own:
            self._saved_states.append(saved)
        elif saved.get("weights") in self._checksums:
            saved["weights"], saved[COMMON_CHECKSUM] = self._checksums
            saved[OWN_WEIGHTS] = self.own

    def resume_training(self) -> None:
        """Return to the worker's own weights, which may be in a state dict that was loaded."""
        self.hide()
        loaded = self.state.pending_load
        if loaded and OWN_WEIGHTS in loaded:
            self.state.pending_load = loaded = dict(loaded)
            own_weights = loaded.pop(OWN_WEIGHTS)
            if loaded[COMMON_CHECKSUM] == self.state.weights_checksum():
                for parameter, own in zip(self.parameters, own_weights, strict=True):
                    parameter.data.copy_(own)
