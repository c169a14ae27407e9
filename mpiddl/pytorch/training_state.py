"""One rank's part of the training state as tensors, and how training continues from loaded parts.

every worker has its own dict and weights   the run continues bitwise, if it is deterministic
other dicts, such as copies of rank 0's     the steps and a replicated outer optimizer continue
other weights                               rank 0's become the common model, and what the
others' differ by is their next update
"""

import json
import warnings
from bisect import bisect_right
from collections import Counter
from typing import Any

import numpy as np
import torch

from mpiddl.arrays import on_host
from mpiddl.checkpoint.collective import on_all
from mpiddl.checkpoint.settings import settings_of
from mpiddl.checkpoint.state import Decoder, Encoder
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.errors import CheckpointError
from mpiddl.pytorch.algorithm import Algorithm
from mpiddl.pytorch.flat import FlatParameters
from mpiddl.runtime.replicas import checksum

IGNORED_SETTINGS = ("number of ranks", "graph", "seed", "device")  # by an outer optimizer


class TrainingState:
    """The training state of `core` as a state dict, and the loads that have yet to take effect."""

    def __init__(self, core: Core, flat: FlatParameters, algorithm: Algorithm) -> None:
        self.core, self.flat, self.algorithm = core, flat, algorithm
        variant, architecture = core.variant, core.variant.architecture
        self.compresses = str(variant.channel) != "identity"
        self.stateless = algorithm.averages_gradients and not self.compresses
        # whether the workers hold all state between two steps, and whether each counts its rounds
        self.is_complete = not (variant.timing_dependent or architecture.servers)
        self.counts_rounds = not (variant.timing_dependent or architecture.has_servers)
        self.outer = [bucket.outer for bucket in core.buckets]  # outlives `Core.release`
        self.settings = json.loads(json.dumps(settings_of(core)))
        self.loaded: dict[str, Any] | None = None
        self.has_local_state = self.warned = False
        self.old_weights: list[Any] = []  # the parameters before the model was loaded
        self.load_counts: Counter[int] = Counter()  # by id of the module

    def drain(self) -> Task[None]:
        """Complete the means of a pipelined all-reduce, which the peers start by themselves."""
        for bucket in self.core.buckets if self.is_complete else ():
            yield from bucket.exchange.drain()

    def collect(self, steps: int, closed: bool = False) -> dict[str, Any]:
        """Return this rank's state as tensors and plain data; follows `drain`."""
        if self.loaded is not None or self.stateless:
            return self.loaded or {"steps": steps}
        core, encoder = self.core, Encoder()
        tree = {"outer": encoder.encode(self.outer, "outer")}
        if not (closed or self.algorithm.averages_gradients):
            tree["anchor"] = encoder.encode(core.replica.anchor, "anchor")
        if self.is_complete and not closed:
            tree["core"] = encoder.encode(core.state(), "state")
        return {
            "steps": steps,
            "rank": core.comm.rank,
            "settings": json.dumps(self.settings),
            "weights": -1 if closed or self.old_weights else self._weights_checksum(),
            "tree": json.dumps(tree),
            "arrays": [torch.from_numpy(np.array(on_host(one))) for one in encoder.arrays],
        }

    def _weights_checksum(self) -> int:
        return checksum(np.array([checksum(layer) for layer in self.flat.arrays()]))

    def load(self, saved: dict[str, Any] | None, steps: int, has_local_state: bool) -> None:
        """Keep `saved`, if any, for `apply`; `has_local_state` refers to the optimizer."""
        self.has_local_state, self.warned = has_local_state, False
        if self.stateless or (saved and not saved["steps"] and not steps):  # nothing to restore
            return
        self.loaded = saved
        self._warn(saved or {"steps": 0})

    def before_loading(self, module: Any) -> None:
        """Note that the parameters of `module` are about to be overwritten."""
        if not self.old_weights:
            self.old_weights = [one.detach().clone() for one in self.flat.parameters]
        self.load_counts[id(module)] += 1

    def has_pending_load(self) -> bool:
        """Return whether the workers must `apply`; weights swapped out and back need nothing."""
        if self.old_weights and min(self.load_counts.values()) > 1 and not self._weights_changed():
            self.old_weights, self.load_counts = [], Counter()
        return bool(self.old_weights) or self.loaded is not None

    def discard(self) -> None:
        """Forget what was loaded."""
        self.loaded, self.old_weights, self.load_counts = None, [], Counter()

    def _weights_changed(self) -> bool:
        return not all(map(torch.equal, self.old_weights, self.flat.parameters))

    def swap_weights(self) -> None:
        """Exchange loaded weights with the previous ones, so that a round can end without them."""
        for index, previous in enumerate(self.old_weights):
            self.old_weights[index] = self.flat.parameters[index].detach().clone()
            self.flat.parameters[index].data.copy_(previous)

    def _usable_parts(self, saved: dict[str, Any]) -> list[str]:
        """Return the parts of `saved` that fit this rank, in the order of decoding."""
        stored = json.loads(saved.get("settings", "{}"))
        differing = {name for name, value in self.settings.items() if stored.get(name) != value}
        if not differing.issubset(IGNORED_SETTINGS):
            return []
        own = not differing and saved["rank"] == self.core.comm.rank
        return [part for part in json.loads(saved["tree"]) if own or part != "core"]

    def apply(self) -> Task[None]:
        """Restore what the workers have loaded; collective, with no message in flight."""
        core, saved = self.core, self.loaded
        own = {
            "steps": saved["steps"] if saved else None,
            "parts": self._usable_parts(saved) if saved else [],
            "same": bool(saved and saved.get("weights") == self._weights_checksum()),
            "changed": self._weights_changed(),
        }
        workers = (yield from on_all(core.comm.uncounted(), lambda: own))[: core.workers]
        steps = [one["steps"] for one in workers]
        if len({one is None if core.variant.timing_dependent else one for one in steps}) > 1:
            raise CheckpointError(
                f"the workers loaded optimizer states of different steps, {steps}: call "
                "load_state_dict on all workers, with state dicts that were saved together"
            )
        parts = [part for part in workers[0]["parts"] if all(part in w["parts"] for w in workers)]
        same_weights = all(one["same"] for one in workers)
        if saved:
            self._warn(saved, parts)
            self._decode(saved, parts)
        if "core" in parts and workers[0]["same"] and not same_weights:
            warnings.warn(
                "load_state_dict does not restore the other workers' own models: they do not hold "
                "the weights that were saved with their state dicts. Load each worker's weights "
                "after constructing the DistributedOptimizer, which copies rank 0's, or use "
                "save(folder) and load(folder)",
                stacklevel=1,
            )
        moved = any(one["changed"] for one in workers)
        if steps[0] is not None:
            moved = not (same_weights and "core" in parts)
        if moved and not self.algorithm.averages_gradients:
            yield from self._restart(keep_anchor=workers[0]["same"] and "anchor" in parts)
        self.discard()
        yield from on_all(core.comm.uncounted(), lambda: None)  # no rank sends before the others

    def _decode(self, saved: dict[str, Any], parts: list[str]) -> None:
        core, tree = self.core, json.loads(saved.get("tree", "{}"))
        decoder = Decoder(lambda at: saved["arrays"][at].numpy(force=True).copy(), core.replica.x)
        if "outer" in parts and (self.counts_rounds or "core" in parts):
            decoder.decode(tree["outer"], self.outer)
        if "anchor" in parts:
            decoder.decode(tree["anchor"], core.replica.anchor)
        if "core" in parts:
            core.resume(decoder.decode(tree["core"], core.state()))
        elif self.counts_rounds:
            clock, local_step = self._position(saved["steps"])
            core.resume({"position": (clock, local_step)})
            for bucket in core.buckets:
                bucket.skip(clock - 1)
                if self.algorithm.blocking_allreduce and self.compresses:
                    core.open(bucket)
        for bucket in core.buckets:
            bucket.exchange.limits_changed()

    def _position(self, steps: int) -> tuple[int, int]:
        start = self.core.sync.start
        clock = bisect_right(range(steps + 1), steps, key=start) - 1
        return clock, steps - start(clock)

    def _restart(self, keep_anchor: bool) -> Task[None]:
        """Make rank 0's anchor, or else its weights, the model that all ranks have in common."""
        core, replica = self.core, self.core.replica
        self.flat.move_into(self.flat.views(replica.x))
        model = (replica.anchor if keep_anchor else replica.x).copy()
        yield from broadcast(core.comm.uncounted(), model)
        yield from on_all(core.comm.uncounted(), lambda: None)  # the anchor may be shared memory
        replica.anchor[...] = model
        for bucket in core.buckets:
            bucket.exchange.restart()

    def _warn(self, saved: dict[str, Any], parts: list[str] | None = None) -> None:
        """Warn, once per load, about what these `parts` of `saved` do not restore."""
        parts = self._usable_parts(saved) if parts is None else parts
        if "core" in parts or self.warned:
            return
        variant, (clock, local_step) = self.core.variant, self._position(saved["steps"])
        common_model = variant.architecture.sends_gradients and not local_step
        own = "rank" not in saved or (saved["rank"] == self.core.comm.rank and not self.is_complete)
        replicated = self.counts_rounds and not variant.architecture.shares_memory
        losses = {
            "the residuals and other state of the compressor": self.compresses,
            "the state of the outer optimizer": self.algorithm.has_outer
            and not (replicated and "outer" in parts),
            "the other workers' own models and optimizer state": self.core.workers > 1
            and not (self.algorithm.averages_gradients or own)
            and (self.has_local_state or not common_model),
            "the updates that were in flight": variant.sync.staleness,
            "the position in the schedule of rounds": not self.counts_rounds
            and (local_step or variant.sync.steps(clock) != variant.sync.steps(0)),
        }
        if lost := [what for what, is_lost in losses.items() if is_lost]:
            self.warned = True
            cause = "only a state dict of each worker, loaded on that worker, is complete"
            if not parts:
                cause = "this state dict was not saved by a DistributedOptimizer like this one, or "
                cause += "was loaded before constructing it"
            elif not self.is_complete:
                cause = "a state dict does not include servers or asynchronous peers"
            warnings.warn(
                f"load_state_dict does not restore {'; '.join(lost)} for {self.algorithm.text}, "
                f"because {cause}. To continue exactly, use save(folder) and load(folder)",
                stacklevel=1,
            )
