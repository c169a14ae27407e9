"""Show the script the common model when it may be about to save or evaluate it.

Idea    Where updates are sent, each worker holds its own model. When all workers are in one
        collective, or all evaluate, they compute the model that closing would give (preview.py).
        The parameters hold it until the next training pass, so training is not affected.
When    After a collective that is not part of every step, if it is a barrier, if it is called from
        a new place, as at the end of training, or if the script looked at the model just before it
        or after its last occurrence. A collective that only logs therefore causes one exchange.

So Hugging Face's Trainer, Lightning's `fit()` and `torch.distributed.checkpoint.save` get it. If
the variant's result does not depend on timing, so do `eval()` or `cpu()` on the wrapped module, an
evaluation of the DDP object, and `async_save`. A worker that does one of these alone keeps its own
weights, after waiting up to 20 s for the others. The workers also keep their own weights if:

- They call the collective, or evaluate, in every step. That counts from the third step in a row.
- They evaluate the bare module without `eval()`.
- The collective is within a step or before a backward pass, or takes a parameter.
- They have taken unequal numbers of steps, under a variant that does not depend on timing.

A *save* is a `state_dict()` of the model, or a `torch.save` of the module, unless it comes in every
step. A worker that saves alone gets the common model if the others wait for it (final_save.py).
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor

from mpiddl_extras.launch.exchange import LaunchedExchange
from mpiddl_extras.pytorch.flat import differing, tensor_checksum
from mpiddl_extras.pytorch.saving.training_state import COMMON_CHECKSUM, OWN_WEIGHTS, WRITES
from mpiddl_extras.pytorch.tensors import on_stream

MAX_SAVED_STATES = 4  # of those handed out since the last step, as for several optimizers
MAX_VIEWS = 16  # that are remembered between two steps, as for several moving averages


@dataclass
class Save:
    """A worker's last save."""

    step: int = -1
    site: int = 0
    is_own: bool = False  # whether it held the worker's own weights, and not the common ones
    writers: frozenset[str] = frozenset()  # the libraries that wrote a file while it held those
    is_result: bool = False  # whether it held the common weights, written or after a checkpoint
    is_reloaded: bool = False  # whether the script has loaded weights since, as to restore a backup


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

    def has_occurred(self, site: int, step: int) -> bool:
        """Return whether the script has been at `site` since `step` steps."""
        return site in self.last_steps and self.last_steps[site][1] == step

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


class _View:
    """One showing of the common model: the `own` tensors that it replaced, and what it showed."""

    def __init__(self, exchange: LaunchedExchange, has_uncounted_step: bool) -> None:
        assert exchange.rounds
        buffers = [buffer for buffer in exchange.model.buffers() if _is_plain(buffer)]
        self.tensors = exchange.flat.parameters + buffers

        writes = exchange.rounds.writes
        own = dict(enumerate(writes.stepped))  # which stays as it is until the next step
        copied = [*writes.pending(), *range(len(own), len(self.tensors))]
        own |= {index: self.tensors[index].detach().clone() for index in copied}

        exchange.show_common_model(has_uncounted_step)
        for index in copied:
            if torch.equal(own[index], self.tensors[index]):
                own[index] = self.tensors[index].data  # frees the copy
        self.own = list(own.values())

        self.shown = [tensor_checksum(tensor) for tensor in self.tensors]
        self.common_checksum = exchange.training_state.weights_checksum()
        parameters = exchange.flat.parameters
        with on_stream(exchange.flat.device):
            start = exchange.flat.views(exchange.core.replica.synced_x)
        self.unmoved = set(range(len(start))).difference(differing(parameters, start))
        self._nonzeros = [parameter.count_nonzero() for parameter in parameters]

    def is_masked(self, layer: int) -> bool:
        """Return whether `layer` has more zeros than when it was shown."""
        return bool(self.tensors[layer].count_nonzero() < self._nonzeros[layer])

    def untouched(self) -> set[int]:
        """Return the indices of the tensors that are as they were shown."""
        checksums = map(tensor_checksum, self.tensors)
        return {index for index, found in enumerate(checksums) if found == self.shown[index]}


def _is_plain(buffer: Tensor) -> bool:
    return bool(buffer.layout == torch.strided and buffer.is_contiguous())


class CommonModel:
    """The common model of a session, whose current exchange `exchange()` returns."""

    def __init__(self, exchange: Callable[[], LaunchedExchange]) -> None:
        self.exchange = exchange
        self.habits = Habits()
        self.times_shown = 0
        self.last_save = Save()
        self.step_of_optimizer_state = -1  # when the script last took an optimizer's state dict
        self._views: list[_View] = []  # the script may swap an earlier one back in
        self._saved_states: deque[dict[str, Any]] = deque(maxlen=MAX_SAVED_STATES)

    def is_shown(self) -> bool:
        """Return whether the parameters hold the common model as it was shown."""
        checksums = [view.common_checksum for view in self._views]
        return bool(checksums) and self.exchange().training_state.weights_checksum() in checksums

    def end_step(self) -> None:
        """Forget what has happened since the last step."""
        self.hide()
        self.habits.end_step()
        self._saved_states.clear()

    def note_save(self, site: int, differs: bool) -> bool:
        """Note a save of a model that maybe `differs` by worker; return whether it is its own."""
        steps = self.exchange().steps
        state = self.exchange().training_state
        if self.habits.look(site, steps):
            is_replaced = self._views or state.pending_load or state.loads.counts
            is_own = differs and not is_replaced
            writers = self.last_save.writers if is_own and self.has_saved_own() else frozenset()
            is_result = bool(self._views) and self._has_written_result()
            self.last_save = Save(steps, site, is_own, writers, is_result)
            return is_own
        if site == self.last_save.site and self.last_save.step < steps:
            self.last_save = Save()
        return False

    def _has_written_result(self) -> bool:
        """Return whether the common model or a checkpoint was written since the last step."""
        save = self.last_save
        has_checkpoint = bool(save.writers) and self.step_of_optimizer_state == save.step
        return save.step == self.exchange().steps and (save.is_result or has_checkpoint)

    def note_write(self, library: str) -> None:
        """Note a write by `library`. A state dict refers to the parameters as they are now."""
        if self._views:
            self.last_save.is_result = not self.last_save.is_own
        elif self.has_saved_own():
            self.last_save.writers |= {library}

    def note_load(self, values: dict[Tensor, object], assign: bool) -> None:
        """Note that the script loads weights."""
        self.last_save.is_reloaded = True

    def has_saved_own(self) -> bool:
        """Return whether the last save held this worker's own weights, and no step has followed."""
        return self.last_save.is_own and self.last_save.step == self.exchange().steps

    def show(self, has_uncounted_step: bool) -> None:
        """Put the common model into the parameters; collective on the workers."""
        self._restore_own()
        del self._views[: 1 - MAX_VIEWS]
        self._views.append(_View(self.exchange(), has_uncounted_step))
        self.times_shown += 1
        while self._saved_states:  # the model's state dict beside it refers to the parameters
            self._store_own(self._saved_states.pop())

    def hide(self) -> None:
        """Give the worker its own weights back, except in layers that the script has written."""
        self._restore_own()
        self._views = []

    def _hidden(self) -> dict[int, tuple[Tensor, Tensor]]:
        """Return the tensors that still show the common model and their own values, by index."""
        exchange = self.exchange()
        if not self._views or exchange.training_state.pending_load:
            return {}
        layers = set(range(len(exchange.flat.parameters)))
        view = max(reversed(self._views), key=lambda view: len(view.untouched()))
        loads = exchange.training_state.loads
        untouched = view.untouched() - loads.confirmed()
        if exchange.flat.are_most(layers - untouched):  # the others only happen to be equal
            return {}
        if not all(map(view.is_masked, layers - untouched - loads.counts.keys())):
            untouched -= view.unmoved  # a rollback of these cannot be seen
        return {index: (view.tensors[index], view.own[index]) for index in untouched}

    def _restore_own(self) -> None:
        loads = self.exchange().training_state.loads
        for index, (tensor, own) in self._hidden().items():
            if not torch.equal(tensor, own.to(tensor)):
                tensor.data.copy_(own)
                loads.forget([index])

    def add_own_weights(self, saved: dict[str, Any]) -> None:
        """Let the training state `saved` be resumed beside the common model's state dict."""
        self.step_of_optimizer_state = self.exchange().steps
        if not self.exchange().training_state.workers_hold_state:
            return  # such a variant always resumes from the weights of the model's state dict
        if not self._store_own(saved) or not self.is_shown():
            self._saved_states.append(saved)

    def _store_own(self, saved: dict[str, Any]) -> bool:
        """Add the weights from which training would go on, if they belong to `saved`."""
        state = self.exchange().training_state
        hidden = self._hidden()
        if not (hidden and state.rounds):
            return False

        own = []
        for layer, parameter in enumerate(state.flat.parameters):
            weights = hidden[layer][1] if layer in hidden else parameter.data
            own.append(weights.to(parameter))
        checksums = state.weights_checksum(own), state.weights_checksum()
        if saved.get("weights") not in checksums:
            return False

        writes = state.rounds.writes
        saved["weights"], saved[COMMON_CHECKSUM] = checksums
        saved[WRITES] = writes.state_dict(differing(own, writes.stepped))
        saved[OWN_WEIGHTS] = [weights.clone() for weights in own]  # after freeing the old writes
        return True
