"""One rank's part of the training state as tensors, and how training continues from loaded parts.

If every worker loads its own state dict and weights, a deterministic run continues bitwise. With
other state dicts, such as copies of rank 0's, only the step count and a replicated outer optimizer
continue. With other weights, rank 0's become the common model, and each worker's difference from
them is its next update.
"""

import json
import warnings
from bisect import bisect_right
from collections import Counter
from typing import Any

import numpy as np
import torch

from mpiddl.arrays import on_host
from mpiddl.checkpoint.collective import run_on_all_ranks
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
SYNCED_X = "anchor"  # a stored key


class TrainingState:
    """The training state of `core` as a state dict, and the loads that have yet to take effect."""

    def __init__(self, core: Core, flat: FlatParameters, algorithm: Algorithm) -> None:
        self.core, self.flat, self.algorithm = core, flat, algorithm
        variant, architecture = core.variant, core.variant.architecture
        self.compresses = str(variant.channel) != "identity"
        self.stateless = algorithm.averages_gradients and not self.compresses
        self.workers_hold_state = not (variant.timing_dependent or architecture.servers)
        self.can_infer_round = not (variant.timing_dependent or architecture.has_servers)
        self.outer = [bucket.outer for bucket in core.buckets]  # outlives `Core.release`
        self.settings = json.loads(json.dumps(settings_of(core)))
        self.variant_name = algorithm.text  # in warnings
        self.remedy = "To continue exactly, use save(folder) and load(folder)"
        self.pending_load: dict[str, Any] | None = None
        self.has_local_state = self.has_warned = False
        self.old_weights: list[Any] = []  # from before the model was loaded
        self.load_counts: Counter[int] = Counter()  # by id of the module

    def drain(self) -> Task[None]:
        """Complete the means of a pipelined all-reduce, which the peers start by themselves."""
        for bucket in self.core.buckets if self.workers_hold_state else ():
            yield from bucket.exchange.drain()

    def to_state_dict(self, steps: int, closed: bool = False) -> dict[str, Any]:
        """Return this rank's state as tensors and plain data; follows `drain`."""
        if self.pending_load is not None or self.stateless:
            return self.pending_load or {"steps": steps}
        core, encoder = self.core, Encoder()
        tree = {"outer": encoder.encode(self.outer, "outer")}
        if not (closed or self.algorithm.averages_gradients):
            tree[SYNCED_X] = encoder.encode(core.replica.synced_x, SYNCED_X)
        if self.workers_hold_state and not closed:
            tree["core"] = encoder.encode(core.state(), "state")
        return {
            "steps": steps,
            "rank": core.comm.rank,
            "settings": json.dumps(self.settings),
            "weights": -1 if closed or self.old_weights else self.weights_checksum(),
            "tree": json.dumps(tree),
            "arrays": [torch.from_numpy(np.array(on_host(one))) for one in encoder.arrays],
        }

    def weights_checksum(self) -> int:
        """Return a checksum of the trained parameters."""
        return checksum(np.array([checksum(layer) for layer in self.flat.parameter_bytes()]))

    def load(self, saved: dict[str, Any] | None, steps: int, has_local_state: bool) -> None:
        """Keep `saved`, if any, for `apply_loads`; `has_local_state` refers to the optimizer."""
        self.has_local_state, self.has_warned = has_local_state, False
        if self.stateless or (saved and not saved["steps"] and not steps):  # nothing to restore
            return
        self.pending_load = saved
        self._warn(saved or {"steps": 0})

    def before_loading(self, module: Any) -> None:
        """Note that the parameters of `module` are about to be overwritten."""
        if not self.old_weights:
            self.old_weights = [one.detach().clone() for one in self.flat.parameters]
        self.load_counts[id(module)] += 1

    def has_pending_load(self) -> bool:
        """Return whether `apply_loads` is needed; it is not for weights swapped out and back."""
        if self.old_weights and min(self.load_counts.values()) > 1 and not self._weights_changed():
            self.old_weights, self.load_counts = [], Counter()
        return bool(self.old_weights) or self.pending_load is not None

    def discard(self) -> None:
        """Forget what was loaded."""
        self.pending_load, self.old_weights, self.load_counts = None, [], Counter()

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
        is_own = not differing and saved["rank"] == self.core.comm.rank
        return [part for part in json.loads(saved["tree"]) if is_own or part != "core"]

    def apply_loads(self) -> Task[None]:
        """Restore what the workers have loaded; collective, with no message in flight."""
        core, saved = self.core, self.pending_load
        report = {
            "steps": saved["steps"] if saved else None,
            "parts": self._usable_parts(saved) if saved else [],
            "as_saved": bool(saved and saved.get("weights") == self.weights_checksum()),
            "changed": self._weights_changed(),
        }
        reports = yield from run_on_all_ranks(core.comm.uncounted(), lambda: report)
        workers = reports[: core.workers]
        steps = [one["steps"] for one in workers]
        if len({one is None if core.variant.timing_dependent else one for one in steps}) > 1:
            raise CheckpointError(
                f"the workers loaded optimizer states of different steps, {steps}: call "
                "load_state_dict on all workers, with state dicts that were saved together"
            )
        parts = [part for part in workers[0]["parts"] if all(part in w["parts"] for w in workers)]
        same_weights = all(one["as_saved"] for one in workers)
        if saved:
            self._warn(saved, parts)
            self._decode(saved, parts)
        if "core" in parts and workers[0]["as_saved"] and not same_weights:
            warnings.warn(
                "load_state_dict does not restore the other workers' own models: they do not hold "
                "the weights that were saved with their state dicts. Load each worker's weights "
                f"after wrapping the model or the optimizer, which copies rank 0's. {self.remedy}",
                stacklevel=1,
            )
        needs_restart = any(one["changed"] for one in workers)
        if steps[0] is not None:
            needs_restart = not (same_weights and "core" in parts)
        if needs_restart and not self.algorithm.averages_gradients:
            yield from self._restart(keep_synced_x=workers[0]["as_saved"] and SYNCED_X in parts)
        self.discard()
        yield from self._barrier()  # no rank sends before the others

    def _barrier(self) -> Task[None]:
        yield from run_on_all_ranks(self.core.comm.uncounted(), lambda: None)

    def _decode(self, saved: dict[str, Any], parts: list[str]) -> None:
        core, tree = self.core, json.loads(saved.get("tree", "{}"))
        decoder = Decoder(lambda at: saved["arrays"][at].numpy(force=True).copy(), core.replica.x)
        if "outer" in parts and (self.can_infer_round or "core" in parts):
            decoder.decode(tree["outer"], self.outer)
        if SYNCED_X in parts:
            decoder.decode(tree[SYNCED_X], core.replica.synced_x)
        if "core" in parts:
            core.resume(decoder.decode(tree["core"], core.state()))
        elif self.can_infer_round:
            clock, local_step = self._round_and_local_step(saved["steps"])
            core.resume({"position": (clock, local_step)})
            for bucket in core.buckets:
                bucket.skip(clock - 1)
                if self.algorithm.blocking_allreduce and self.compresses:
                    core.open_exchange(bucket)
        for bucket in core.buckets:
            bucket.exchange.limits_changed()

    def _round_and_local_step(self, steps: int) -> tuple[int, int]:
        start = self.core.sync.start
        clock = bisect_right(range(steps + 1), steps, key=start) - 1
        return clock, steps - start(clock)

    def _restart(self, keep_synced_x: bool) -> Task[None]:
        """Make rank 0's `synced_x`, or else its weights, the common model of all ranks."""
        core, replica = self.core, self.core.replica
        self.flat.move_into(self.flat.views(replica.x))
        model = (replica.synced_x if keep_synced_x else replica.x).copy()
        yield from broadcast(core.comm.uncounted(), model)
        yield from self._barrier()  # synced_x may be in shared memory
        replica.synced_x[...] = model
        for bucket in core.buckets:
            bucket.exchange.restart()

    def _warn(self, saved: dict[str, Any], parts: list[str] | None = None) -> None:
        """Warn, once per load, about what these `parts` of `saved` do not restore."""
        parts = self._usable_parts(saved) if parts is None else parts
        if "core" in parts or self.has_warned:
            return
        variant, (clock, local_step) = self.core.variant, self._round_and_local_step(saved["steps"])
        common_model = variant.architecture.sends_gradients and not local_step
        same_rank = saved.get("rank") == self.core.comm.rank
        is_own = "rank" not in saved or (same_rank and not self.workers_hold_state)
        replicated = self.can_infer_round and not variant.architecture.shares_memory
        is_lost = {
            "the residuals and other state of the compressor": self.compresses,
            "the state of the outer optimizer": self.algorithm.has_outer
            and not (replicated and "outer" in parts),
            "the other workers' own models and optimizer state": self.core.workers > 1
            and not (self.algorithm.averages_gradients or is_own)
            and (self.has_local_state or not common_model),
            "the updates that were in flight": variant.sync.staleness,
            "the position in the schedule of rounds": not self.can_infer_round
            and (local_step or variant.sync.steps(clock) != variant.sync.steps(0)),
        }
        if lost := [what for what in is_lost if is_lost[what]]:
            self.has_warned = True
            cause = "only a state dict of each worker, loaded on that worker, is complete"
            if not parts:
                cause = "this state dict was not saved with this variant and model, or was loaded "
                cause += "into a plain optimizer"
            elif not self.workers_hold_state:
                cause = "a state dict does not include servers or asynchronous peers"
            warnings.warn(
                f"load_state_dict does not restore {'; '.join(lost)} for {self.variant_name}, "
                f"because {cause}. {self.remedy}",
                stacklevel=1,
            )
