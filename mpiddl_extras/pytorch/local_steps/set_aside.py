"""Keep pending writes out of a round that ends while the script is between two steps.

That happens on closing, for the common model, and on a worker that has skipped the round's last
step. The script may yet undo its writes, so the round is computed without them, and its result
does not overwrite them. Only a constraint, such as a mask, is part of training and enters it.

A worker that skips a round's last step may apply its mask before it learns that the round has
ended. Entries that were already zero then show no write. If the mask adds any zeros to a layer, all
of that layer's zeros are kept. Otherwise the mask is invisible, and the round can move the masked
entries until the script applies it again.
"""

import torch
from torch import Tensor

from mpiddl_extras.pytorch.local_steps.write_history import REMEMBERED_STEPS, USUAL_STEPS
from mpiddl_extras.pytorch.local_steps.writes import Writes

# Weight decay and a swap of weights both give most of a layer new, nonzero values, so such a write
# gets a stricter test. It is a constraint only if it has followed all REMEMBERED_STEPS (USUAL_STEPS
# if the layer is a scalar), and moves the layer by less than this fraction of its norm.
MAX_DECAY = 0.5


class SetAside:
    """The pending `writes` that the result of the current round must leave in the parameters."""

    def __init__(self, writes: Writes) -> None:
        self.writes = writes
        self.flat = writes.flat
        self.kept: dict[int, Tensor | None] = {}  # the entries by layer; None for all
        self.constrained: set[int] = set()  # the layers whose write has entered the round
        self.loaded: set[int] = set()  # the layers that hold loaded weights
        self._reloaded: set[int] = set()  # those into which this worker has loaded its own weights

    def collect(self, averages: bool, is_late: bool = False) -> None:
        """Set the pending writes aside, and take the constraints if the round `averages` x.

        If the round `is_late`, others have ended it before they wrote. Then only a dense constraint
        is taken, since setting it aside would keep the round's result from its layer.
        """
        writes = self.writes
        pending = set(writes.pending())
        self.loaded = writes.loaded()
        self._reloaded = writes.loads.counts.keys() - pending - self.loaded
        self.kept = dict.fromkeys(self.loaded)
        self.constrained.clear()

        for layer in pending - self.loaded:
            entries = writes.entries(layer)
            kept = self._with_earlier_zeros(layer, entries) if is_late else entries
            if not self._is_constraint(layer, entries):
                self.kept[layer] = None if self._covers_layer(layer, entries) else kept
                continue

            is_taken = averages and (not is_late or self._is_dense(layer, entries))
            if is_taken:
                self.constrained.add(layer)
            if writes.moves_start or not is_taken:
                self.kept[layer] = kept

        writes.take_layers(sorted(self.constrained), loaded=set())

    def keep_reloaded(self) -> None:
        """Keep the worker's own weights where it has loaded them, until `release_swaps`."""
        self.kept |= dict.fromkeys(self._reloaded)

    def release_swaps(self, loaded_anywhere: set[int]) -> None:
        """Forget the loads of the layers in which no worker has new weights; they were swaps."""
        loads = self.writes.loads
        for layer in self._reloaded - loaded_anywhere:
            self.kept.pop(layer, None)
        loads.forget(loads.counts.keys() - loaded_anywhere)

    def publish(self) -> None:
        """Copy x into the parameters, except where writes are kept."""
        for layer, parameter in enumerate(self.flat.parameters):
            model = self.writes.stepped[layer]
            if layer not in self.kept:
                parameter.data.copy_(model)
            elif (entries := self.kept[layer]) is not None:
                written = parameter.data.to(model) + 0.0  # one kind of zero on all workers
                parameter.data.copy_(torch.where(entries, written, model))

    def _is_constraint(self, layer: int, entries: Tensor) -> bool:
        """Return whether the write of `entries` resembles those after the last steps."""
        history = self.writes.history
        count = int(entries.sum())
        if not self._is_dense(layer, entries):
            return history.is_usual(layer, count)
        # By its count, a swap after some loads would pass for weight decay.
        stepped = self.writes.stepped[layer]
        distance = torch.dist(self.flat.parameters[layer].data.to(stepped), stepped)
        steps = REMEMBERED_STEPS if count > 1 else USUAL_STEPS  # any clamp of a scalar is dense
        return history.is_usual(layer, count, steps) and bool(distance < MAX_DECAY * stepped.norm())

    def _is_dense(self, layer: int, entries: Tensor) -> bool:
        """Return whether the write of `entries` gives most of `layer` values other than zero."""
        return bool(2 * self.writes.nonzero(layer, entries).sum() > entries.numel())

    def _with_earlier_zeros(self, layer: int, entries: Tensor) -> Tensor:
        """Add all zeros to the `entries` of a mask; after a skipped step, it cannot change them."""
        if self.writes.nonzero(layer, entries).any():
            return entries
        return entries | (self.writes.stepped[layer] == 0)

    def _covers_layer(self, layer: int, entries: Tensor) -> bool:
        """Return whether `entries` look like a copy into all of `layer`, unlike a mask or a row."""
        dtype = self.flat.parameters[layer].dtype
        start = self.flat.view(self.writes.core.replica.synced_x, layer).to(dtype)
        trained = self.writes.stepped[layer].to(dtype) != start
        if trained.any() and not (trained & ~entries).any():
            return True
        return self._is_dense(layer, entries)
