"""One rank's part of the training state as tensors, and how training continues from loaded parts.

If every worker loads its own state dict and weights, a deterministic run continues bitwise. With
other state dicts, such as copies of rank 0's, only the step count and a replicated outer optimizer
continue, and training restarts from the mean of the loaded weights. Where gradients are averaged,
the workers' own optimizer states of a run that sent updates give way to rank 0's.
"""

import json
import warnings
from bisect import bisect_right
from collections.abc import Container
from contextlib import suppress
from typing import Any, NamedTuple

import numpy as np
import torch
from torch.optim import Optimizer

from mpiddl.arrays import on_host
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.checkpoint.folder import VERSION
from mpiddl.checkpoint.settings import settings_of
from mpiddl.checkpoint.state import UNSAVED, Decoder, Encoder
from mpiddl.checkpoint.stored_arrays import HostArray
from mpiddl.comm.engine import Task
from mpiddl.compression.channels import parse_channel
from mpiddl.core import Core
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.runtime.replicas import checksum
from mpiddl.system.traits import ArchitectureTraits, OptimizerTraits
from mpiddl_extras.pytorch import residuals
from mpiddl_extras.pytorch.algorithm import Algorithm
from mpiddl_extras.pytorch.flat import FlatParameters, tensor_checksum
from mpiddl_extras.pytorch.gradients.compression_guard import CompressionGuard
from mpiddl_extras.pytorch.local_steps.loads import Loads
from mpiddl_extras.pytorch.local_steps.rounds import Rounds, barrier, exact_mean
from mpiddl_extras.pytorch.saving.migrate import upgrade_training_state
from mpiddl_extras.pytorch.saving.statefulness import channel_has_state, optimizer_has_state
from mpiddl_extras.pytorch.saving.stored_layouts import StoredLayouts
from mpiddl_extras.pytorch.state import equalize_state
from mpiddl_extras.pytorch.tensors import on_stream

IGNORED_SETTINGS = ("number of ranks", "graph", "seed", "device")  # by an outer optimizer
# Stored keys. Beside the common model, a state has its checksum and the worker's own weights.
SYNCED_X = "anchor"
OWN_WEIGHTS = "own weights"
COMMON_CHECKSUM = "common weights"
WRITES = "writes"
GUARD = "guard"
CLOSED = -1  # in place of the weights' checksum, in a state that was saved after closing


class ResumeAdvice(NamedTuple):
    """What a warning about an incomplete load says."""

    remedy: str
    variant_name: str = ""  # by default the variant's full text


class TrainingState:
    """The training state of `core` as a state dict, and the loads that have yet to take effect."""

    def __init__(
        self,
        core: Core,
        flat: FlatParameters,
        algorithm: Algorithm,
        loads: Loads,
        rounds: Rounds | None,
        guard: CompressionGuard | None,
        layouts: StoredLayouts | None,
        advice: ResumeAdvice,
    ) -> None:
        self.loads = loads
        self.rounds = rounds
        self.guard = guard
        self.layouts = layouts
        self.core = core
        self.flat = flat
        self.algorithm = algorithm

        variant = core.variant
        architecture = core.variant.architecture
        self.stateless = algorithm.is_like_ddp
        self.workers_hold_state = not (variant.timing_dependent or architecture.servers)
        self.can_infer_round = not (variant.timing_dependent or architecture.has_servers)
        # A restart from the mean takes from synced_x only what narrower parameters have lost of it.
        has_rounded_weights = any(parameter.dtype != flat.dtype for parameter in flat.parameters)
        self.needs_synced_x = self.workers_hold_state or has_rounded_weights

        self.outer = [bucket.outer for bucket in core.buckets]  # outlives `Core.release`
        self.settings = json.loads(json.dumps(settings_of(core)))  # at the start
        self.variant_name = advice.variant_name or algorithm.text
        self.remedy = advice.remedy

        self.pending_load: dict[str, Any] | None = None
        self.has_local_state = False
        self.has_warned = False
        self.loaded_optimizers: list[Optimizer] = []
        self.steps_behind = 0  # of the state that was applied last, behind the other workers'

    def _current_settings(self) -> dict[str, Any]:
        """Return the core's settings, whose layout a load may have changed."""
        return settings_of(self.core) if self.layouts else dict(self.settings)

    def drain(self) -> Task[None]:
        """Complete the means of a pipelined all-reduce, which the peers start by themselves."""
        for bucket in self.core.buckets if self.workers_hold_state else ():
            yield from bucket.exchange.drain()

    def to_state_dict(self, steps: int, closed: bool = False, whole: bool = True) -> dict[str, Any]:
        """Return this rank's state as tensors and plain data; follows `drain`.

        Unless it is `whole`, an exchange is under way, whose state is left out.
        """
        if self.pending_load is not None or self.stateless:
            return self.pending_load or {"steps": steps}

        core = self.core
        encoder = Encoder()
        tree = {"outer": encoder.encode(self.outer, "outer")}
        if not (closed or self.algorithm.averages_gradients):
            tree[SYNCED_X] = UNSAVED
            if self.needs_synced_x:
                tree[SYNCED_X] = encoder.encode(core.replica.synced_x, SYNCED_X)
        if self.workers_hold_state and whole and not closed:
            tree["core"] = encoder.encode(core.state(), "state")
            if self.guard:
                tree[GUARD] = self.guard.state_dict()

        saved: dict[str, Any] = {
            "format": VERSION,  # of checkpoints, whose settings and tree it has
            "steps": steps,
            "rank": core.comm.rank,
            "settings": json.dumps(self._current_settings()),
            "weights": CLOSED if closed else self.weights_checksum(),
            "tree": json.dumps(tree),
            "arrays": [torch.from_numpy(np.array(on_host(one))) for one in encoder.arrays],
        }
        if "core" in tree and self.rounds:
            if writes := self.rounds.writes.state_dict(self.rounds.writes.pending()):
                saved[WRITES] = writes
        return saved

    def weights_checksum(self, weights: list[torch.Tensor] | None = None) -> int:
        """Return a checksum of `weights`, by default of the trained parameters."""
        layers = weights or self.flat.parameters
        return checksum(np.array([tensor_checksum(layer) for layer in layers]))

    def holds_saved_weights(self) -> bool:
        """Return whether a load is pending, and the weights are those that were saved with it."""
        saved = self.pending_load or {}
        checksums = saved.get("weights"), saved.get(COMMON_CHECKSUM)
        return bool(saved) and self.weights_checksum() in checksums

    def load(
        self, optimizer: Optimizer, saved: dict[str, Any] | None, steps: int, has_local_state: bool
    ) -> None:
        """Keep `saved`, if any, for `apply_loads`; `has_local_state` refers to `optimizer`."""
        self.has_local_state = has_local_state
        self.has_warned = False
        is_initial = saved and not saved["steps"] and not steps
        if is_initial or (self.stateless and not _sent_updates(saved)):  # nothing to restore
            return
        if saved:
            saved = upgrade_training_state(saved, self.settings, self.core.variant)
            self.loaded_optimizers.append(optimizer)
        self.pending_load = saved
        self._warn(saved or {"steps": 0})

    def drop_outdated_gradients(self) -> None:
        """Where gradients are averaged, clear the residuals of the layers that were loaded."""
        if self.loads.counts and not self.rounds:
            with on_stream(self.flat.device):
                residuals.clear_layers(self.core, self.loads.changed())
            self.loads.counts.clear()

    def discard(self) -> None:
        """Forget what was loaded."""
        self.pending_load = None
        self.loaded_optimizers = []
        self.loads.counts.clear()

    def _usable_parts(self, saved: dict[str, Any]) -> list[str]:
        """Return the parts of `saved` that fit this rank, in the order of decoding."""
        stored = json.loads(saved.get("settings", "{}"))
        ours = self.settings
        if self.layouts and stored.get("variant") == ours["variant"]:
            ours = ours | self.layouts.settings_like(stored)
        differing = {name for name, value in ours.items() if stored.get(name) != value}
        if not differing.issubset(IGNORED_SETTINGS):
            return []
        is_own = not differing and saved["rank"] == self.core.comm.rank
        return [part for part in json.loads(saved["tree"]) if is_own or part != "core"]

    def apply_loads(self) -> Task[None]:
        """Restore what the workers have loaded; collective, with no message in flight."""
        core = self.core
        saved = self.pending_load or {}
        report = {
            "steps": saved.get("steps"),
            "parts": self._usable_parts(saved),
            "as_saved": self.holds_saved_weights(),
            "sent_updates": _sent_updates(saved),
        }
        reports = yield from run_on_all_ranks(core.comm.uncounted(), lambda: report)

        workers = reports[: core.workers]
        parts = self._common_parts(workers)
        is_exact = "core" in parts and all(worker["as_saved"] for worker in workers)
        if saved:
            self._warn(saved, parts)
            self._decode(saved, parts)

        if "core" in parts and workers[0]["as_saved"] and not is_exact:
            warnings.warn(
                "load_state_dict does not restore the other workers' own models: they do not hold "
                "the weights that were saved with their state dicts. Load each worker's weights "
                f"after wrapping the model or the optimizer, which copies rank 0's. {self.remedy}",
                stacklevel=1,
            )

        if not self.rounds:
            if workers[0]["sent_updates"]:
                yield from self.equalize(self.loaded_optimizers)
        elif is_exact:
            if OWN_WEIGHTS in saved:
                self.flat.update_from(saved[OWN_WEIGHTS])
            self.rounds.writes.load_state_dict(saved.get(WRITES, {}))
        else:
            self.rounds.writes.load_state_dict({})
            self.flat.undo_rounding(core.replica.x, core.replica.synced_x, unchanged_only=True)
            yield from self.rounds.restart(with_moments="outer" not in parts)
            self.flat.update_from(self.rounds.writes.stepped)

        self.discard()
        yield from barrier(core)

    def equalize(self, optimizers: list[Optimizer], sharded: Container[int] = ()) -> Task[None]:
        """Make the weights and the state of `optimizers` equal on all workers; collective.

        Each worker keeps its state of the `sharded` layers.
        """
        weights = self.flat.zeros()
        views = self.flat.views(weights)
        self.flat.copy_to(views)
        yield from exact_mean(self.core, weights)
        self.flat.update_from(views)
        layers = enumerate(self.flat.parameters)
        parameters = [parameter for layer, parameter in layers if layer not in sharded]
        yield from equalize_state(optimizers, parameters, self.core.comm.uncounted())

    def were_saved_together(self, steps: list[Any]) -> bool:
        """Return whether all workers have loaded states, whose `steps` fit each other.

        Within a round, workers that save after a signal or a skipped step may be some steps apart.
        """
        if None in steps:
            return False
        allowed = max(self.core.sync.period - 1, 1) if self.rounds else 0
        return bool(self.core.variant.timing_dependent or max(steps) - min(steps) <= allowed)

    def _common_parts(self, workers: list[dict[str, Any]]) -> list[str]:
        """Return the parts that all `workers` can restore, and set `steps_behind`."""
        parts = list(workers[0]["parts"])
        for worker in workers[1:]:
            parts = [part for part in parts if part in worker["parts"]]

        steps = [worker["steps"] for worker in workers]
        self.steps_behind = 0
        if len(set(steps)) == 1 or (self.core.variant.timing_dependent and None not in steps):
            return parts

        if not self.were_saved_together(steps):
            raise CheckpointError(
                f"the workers loaded optimizer states of different steps, {steps}: call "
                "load_state_dict on all workers, with state dicts that were saved together"
            )

        if self.core.is_worker:
            self.steps_behind = max(steps) - steps[self.core.comm.rank]
        in_one_round = len({self._round_and_local_step(count)[0] for count in steps}) == 1
        return parts if in_one_round else []

    def _decode(self, saved: dict[str, Any], parts: list[str]) -> None:
        core = self.core
        tree = json.loads(saved.get("tree", "{}"))
        tensors = saved.get("arrays", ())
        decoder = Decoder(lambda index: HostArray(tensors[index].numpy(force=True)), core.replica.x)

        if "outer" in parts and (self.can_infer_round or "core" in parts):
            decoder.decode(tree["outer"], self.outer)
        if SYNCED_X in parts and self.needs_synced_x:
            decoder.decode(tree[SYNCED_X], core.replica.synced_x)

        if "core" in parts:
            if self.layouts:
                self.layouts.adopt(json.loads(saved["settings"]))
            core.resume(decoder.decode(tree["core"], core.state()))
            core.local_step += self.steps_behind
            if self.guard and GUARD in parts:
                self.guard.load_state_dict(tree[GUARD])
        elif self.can_infer_round:
            clock, local_step = self._round_and_local_step(saved["steps"] + self.steps_behind)
            core.resume({"position": (clock, local_step)})
            for bucket in core.buckets:
                bucket.skip(clock - 1)
                if self.algorithm.blocking_allreduce and self.algorithm.compresses:
                    core.open_exchange(bucket)

        for bucket in core.buckets:
            bucket.exchange.limits_changed()

    def _round_and_local_step(self, steps: int) -> tuple[int, int]:
        start = self.core.sync.start
        clock = bisect_right(range(steps + 1), steps, key=start) - 1
        return clock, steps - start(clock)

    def _warn(self, saved: dict[str, Any], parts: list[str] | None = None) -> None:
        """Warn, once per load, about what these `parts` of `saved` do not restore."""
        parts = self._usable_parts(saved) if parts is None else parts
        if "core" in parts or self.has_warned:
            return

        variant = self.core.variant
        clock, local_step = self._round_and_local_step(saved["steps"])
        common_model = variant.architecture.sends_gradients and not local_step
        same_rank = saved.get("rank") == self.core.comm.rank
        is_own = "rank" not in saved or (same_rank and not self.workers_hold_state)
        down = ArchitectureTraits(variant.architecture).down
        was_open = saved.get("weights") != CLOSED  # closing delivers the updates and the model
        compressor_state = self._compressor_state(saved)

        is_lost = {
            compressor_state: compressor_state,
            "the state of the outer optimizer": self._loses_outer(parts),
            "the servers' uncompressed model": down != "identity" and was_open and parts,
            "the other workers' own models and optimizer state": self.core.workers > 1
            and not (self.algorithm.averages_gradients or is_own)
            and (self.has_local_state or not common_model),
            "the updates that were in flight": variant.sync.staleness and was_open,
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
                f"load_state_dict does not restore {', nor '.join(lost)}. "
                f"The variant is {self.variant_name}, and {cause}. {self.remedy}",
                stacklevel=1,
            )

    def _compressor_state(self, saved: dict[str, Any]) -> str:
        """Describe the state that the compressor of `saved` had; "" if it had none.

        A state dict that names no known channel may have been of this job's.
        """
        if not self.algorithm.compresses:
            return ""

        channel = self.core.variant.channel
        if "settings" in saved:
            _, _, text, *_ = json.loads(saved["settings"])["variant"].split(" / ")
            with suppress(ConfigurationError):
                channel = parse_channel(text)

        if channel.has_residual:
            return "the residuals and other state of the compressor"
        return "the state of the compressor" if channel_has_state(channel) else ""

    def _loses_outer(self, parts: list[str]) -> bool:
        """Return whether the outer optimizer has moments or a schedule that `parts` leave out."""
        variant = self.core.variant
        is_replicated = self.can_infer_round and not variant.architecture.shares_memory
        if not self.algorithm.has_outer or (is_replicated and "outer" in parts):
            return False

        outer = variant.optimizers.outer
        has_schedule = callable(OptimizerTraits(outer).rate)
        knows_round = self.can_infer_round and self.pending_load is not None
        return (has_schedule and not knows_round) or optimizer_has_state(outer)


def _sent_updates(saved: dict[str, Any] | None) -> bool:
    """Return whether `saved` is of a run in which each worker had its own optimizer state."""
    return SYNCED_X in json.loads((saved or {}).get("tree", "{}"))
