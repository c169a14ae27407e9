"""Tell what an optimizer's step changed from what the script wrote into the weights.

A script may clamp, mask or load weights between two steps. Such a *write* is no part of the update.
To find writes, even those through `.data`, the core's x holds a copy of the parameters:

    the script runs
    `take`      wherever the parameters differ from x, note a write in `history`; x <- parameters
    the optimizer steps
    `record`    x <- parameters, without a note, so this change is part of the update

Until it is taken, a write is *pending* and may be undone. Weights that are swapped out and back
between two steps thus leave no trace. rounds.py makes the workers agree on what was taken.

A *load*, such as `load_state_dict`, is a write that may change nothing on the worker that saved the
weights. So loads.py also counts the calls.

Cost    per step, a copy of the model and a comparison; `launch` adds one in the backward pass. A
        GPU is not waited for: there, every layer is taken, whether or not it was written.
"""

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer
from torch.utils.hooks import RemovableHandle

from mpiddl.arrays import namespace
from mpiddl.core import Core
from mpiddl.devices import device_of
from mpiddl_extras.pytorch import internals, residuals
from mpiddl_extras.pytorch.flat import FlatParameters, differing
from mpiddl_extras.pytorch.local_steps.loads import Loads
from mpiddl_extras.pytorch.local_steps.write_history import TakenWrites, WriteHistory
from mpiddl_extras.pytorch.tensors import as_array, on_stream


class Writes:
    """The script's writes to the parameters of `flat`.

    If `moves_start`, a written entry starts its round anew: synced_x takes its value too.
    """

    def __init__(self, flat: FlatParameters, core: Core, loads: Loads, moves_start: bool) -> None:
        self.flat = flat
        self.core = core
        self.loads = loads
        self.moves_start = moves_start
        self.stepped = flat.views(core.replica.x)  # the weights without the pending writes
        self.history = WriteHistory(flat)

        # These are set only during a step.
        self._inspect_update: Callable[[], None] | None = None
        self._first_post_hook: RemovableHandle | None = None

    # --- Copying the parameters into x ---

    def record(self) -> None:
        """Copy the parameters into x, as the optimizer's work."""
        self.flat.copy_to(self.stepped)

    def take(self) -> None:
        """Copy the parameters into x, as the script's work: all pending writes join the round."""
        loaded = self.loaded()
        if self.loads.counts:
            self._take_load_calls()

        # To find the written layers on a GPU, the host would have to wait for it.
        is_on_host = device_of(self.core.replica.x) is None
        layers = self.pending() if is_on_host else range(len(self.stepped))
        self.take_layers(sorted({*layers, *loaded}), loaded)

    def take_layers(self, layers: list[int], loaded: set[int]) -> None:
        """Take the pending writes of `layers`, of which some were `loaded`."""
        if not layers:
            return

        # A rollback right after a round changes no entry of the layers that the round left unmoved.
        # The history infers it from the other layers, where a mask would have written only zeros.
        is_round_start = self.core.local_step == 0
        may_hide_rollback = is_round_start and self.history.known_marks.unmoved

        counts = []
        has_nonzeros = {}
        with on_stream(self.flat.device):
            for layer in layers:
                written = self.entries(layer)
                counts.append(written.count_nonzero())
                if may_hide_rollback:
                    has_nonzeros[layer] = self.nonzero(layer, written).any()

                self.stepped[layer].copy_(self.flat.parameters[layer].data)
                if self.moves_start:
                    self._restart_entries(layer, written)

        self.history.add(TakenWrites(layers, torch.stack(counts), loaded, has_nonzeros))

    def _restart_entries(self, layer: int, entries: Tensor) -> None:
        """Let `entries` start the round at their new values, with no update and no residual."""
        replica = self.core.replica
        span = self.flat.layout.span(layer)
        xp = namespace(replica.x)
        mask = xp.asarray(as_array(entries.flatten()))
        xp.copyto(replica.synced_x[span], replica.x[span], where=mask)
        residuals.clear_entries(self.core, layer, mask, with_moments=False)

    def _take_load_calls(self) -> None:
        """Note in the history which layers the script has loaded, whatever their values."""
        # A swap is a pair of loads. An asynchronous worker ignores it, since it would otherwise
        # wait long for the others' answer.
        is_swap = not self.loads.unpaired()
        if not (is_swap and self.core.variant.timing_dependent):
            self.history.known_marks.load_calls.update(self.loads.counts)
        self.loads.counts.clear()

    # --- Around a step, whose closure and post-hooks are the script's code too ---

    def before_step(self, optimizer: Optimizer, inspect_update: Callable[[], None]) -> None:
        """Take the pending writes. `inspect_update` is called before the step is recorded."""
        self.take()
        self._inspect_update = inspect_update

        # If the optimizer has post-hooks, record the step before they can write.
        if self._first_post_hook:  # left by a step that raised
            self._first_post_hook.remove()
        self._first_post_hook = internals.before_post_hooks(optimizer, self._record_step)

    def run_closure(self, closure: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        """Record the step so far, call its `closure`, and take what that has written."""
        self.record()
        result = closure(*arguments, **options)
        self.take()
        return result

    def after_step(self) -> None:
        """Record the step or, if a post-hook has done so, take what the later ones have written."""
        if self._first_post_hook is None:
            self._record_step()
        else:
            self._first_post_hook.remove()
            self._first_post_hook = None
            self.take()
        self._inspect_update = None  # it would keep alive an optimizer that the script drops

    def _record_step(self) -> None:
        if self._inspect_update:
            self._inspect_update()
        self.record()

    # --- Looking at the pending writes ---

    def pending(self) -> list[int]:
        """Return the layers with writes that have not been taken."""
        self.flat.require_shapes()
        return differing(self.flat.parameters, self.stepped)

    def by_hand(self) -> set[int]:
        """Return the layers with pending writes other than loads."""
        return set(self.pending()) - self.loads.counts.keys()

    def loaded(self) -> set[int]:
        """Return the layers that hold loaded weights, unless the loads may have ended a swap."""
        changed = self.loads.changed()
        if changed:  # saves a comparison of the whole model in most steps
            changed.intersection_update(self.pending())
        return changed | self.loads.confirmed()

    def entries(self, layer: int) -> Tensor:
        """Return which entries of `layer` have a pending write."""
        stepped = self.stepped[layer]
        weights = self.flat.parameters[layer].data.to(stepped.device)
        return weights != stepped.to(weights.dtype)

    def nonzero(self, layer: int, entries: Tensor) -> Tensor:
        """Return which of the `entries` of `layer` now have a value other than zero."""
        return entries & (self.flat.parameters[layer].data.to(entries.device) != 0)

    # --- Checkpoints ---

    def state_dict(self, pending: list[int]) -> dict[str, Any]:
        """Return the state, given the `pending` layers; it is empty without recent writes."""
        stepped = {layer: self.stepped[layer].to("cpu", copy=True) for layer in pending}
        table = torch.from_numpy(self.history.table(self.loaded(), self.loads.counts))
        return {"stepped": stepped, "table": table} if stepped or table.any() else {}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from `state`, given that the parameters hold the weights saved beside it."""
        self.record()
        self.history.set_table(state["table"].numpy(force=True) if state else None)
        for layer, stepped in state.get("stepped", {}).items():
            self.stepped[layer].copy_(stepped)
