"""Keep compression from outliving a gradient that the script rejects, and find where it harms.

Idea    A worker whose gradient is exceptional (spikes.py) sends zeros through the compressor from
        that bucket on, so no worker waits for a decision. At the end of the pass all workers learn
        of it. They take the compressed mean back, and average the gradients that they have kept.
        Error feedback takes it back by adding it to the residuals, less the worker's own part. Any
        other memory restarts, and so does every compressor after a gradient that is not finite.
Cost    each worker holds its own gradient until the end of the pass

A gradient is exceptional if it is not finite or, where norms are steady, ten times as large as
usual. One that stays large is compressed again after at most eight passes. A compressor with a
memory sends recurring spikes uncompressed each time, whereas `int8` adapts to frequent ones. A
compressor's first gradient is compressed if it is finite; if the next one shows that it was far too
large, the compressor restarts.
"""

import warnings
from collections.abc import Callable, Iterable
from copy import deepcopy
from dataclasses import asdict
from typing import Any, NamedTuple

from mpiddl.architecture.allreduce import group_size
from mpiddl.arrays import Array, all_finite, namespace
from mpiddl.comm.engine import Task
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.error_feedback import GradientErrorFeedback
from mpiddl.core import Core
from mpiddl.errors import ConfigurationError
from mpiddl.replica import BucketState
from mpiddl.system.traits import ArchitectureTraits, ChannelTraits
from mpiddl_extras.pytorch import residuals
from mpiddl_extras.pytorch.bypass import Bypass
from mpiddl_extras.pytorch.gradients.last_mean import LastMean
from mpiddl_extras.pytorch.gradients.spikes import NormHistory, SpikeDetector
from mpiddl_extras.pytorch.gradients.undelivered import HIGH_SHARE, UndeliveredShare

TAG = 8  # on the uncounted communicator
DROPPED = (
    "the script drops an averaged gradient or keeps it apart, as in a GAN or with a backward pass "
    "for each task, and the compressor's memory mixes it into later ones"
)
# Drops are regular if so many of so many recent steps have one. That finds a GAN whose critic
# takes five steps for each of the generator's.
REGULAR_DROPS = 8
REMEMBERED_STEPS = 40
# Until the compressor has run for REMEMBERED_STEPS, drops in so many steps in a row suffice.
# A long run has such a series by chance.
EARLY_SERIES = 3
UNDELIVERED = f"more than {100 * HIGH_SHARE:.0f} % of the recent gradient stays undelivered"


class Votes(NamedTuple):
    """What a worker has found in one pass; summed, the numbers of workers that have."""

    exceptional: int
    restart: int  # the compressors' state cannot be trusted
    dropped: int  # the last mean


class CompressionGuard:
    """Watches the gradients that `core` compresses. If it `warns`, a `finding` is a warning."""

    def __init__(self, core: Core, last_mean: LastMean, bypass: Bypass, warns: bool) -> None:
        self.core = core
        self.last_mean = last_mean
        self.undelivered: UndeliveredShare  # set with the buckets
        self.finding = ""  # why this compressor does not suit the script; equal on all workers
        self.exceptional_passes = 0

        self._bypass = bypass
        self._warns = warns
        self._channel = core.variant.channel
        self._has_memory = not isinstance(self._channel, MemorylessChannel)
        allows_accumulation = ChannelTraits(self._channel).on_gradients
        self._is_corruptible = self._has_memory and not allows_accumulation
        # A 16-bit sum of finite gradients is finite, and leaves nothing undelivered but its
        # rounding error. Rounding a mean again does no harm.
        self._is_half_sum = ArchitectureTraits(core.variant.architecture).reduce == "sum"
        self._spikes = SpikeDetector(protects_memory=self._has_memory)

        self._compressed: list[BucketState] = []  # the buckets that were sent as they are
        self._last_was_exceptional = False
        self._drops = [False]  # whether each recent step had one; the last is the current step
        self._has_warned = False

    @property
    def compressed_norm(self) -> float:
        """The norm of this worker's last gradient, or 0 if it bypassed the compressor."""
        return 0.0 if self._last_was_exceptional else self._spikes.norm

    def check_accumulation(self, layer: int, in_closure: bool) -> None:
        """Note a gradient of `layer`; raise if it adds to a mean that a memory must not see."""
        self.last_mean.after_accumulation(layer, in_closure)
        # A rewritten mean only draws a warning, or its values could end a run at any step.
        if self._is_corruptible and self.last_mean.was_kept:
            raise ConfigurationError(self._accumulation_message())

    def _accumulation_message(self) -> str:
        effect = "corrupting its state" if self._is_corruptible else "with more traffic and error"
        return (
            f"backward() added to an averaged gradient, which {self._channel} would process again, "
            f"{effect}: call zero_grad() after each step. If the script reads only the sum of "
            "several passes, run all but the last under no_sync()"
        )

    def begin_pass(self) -> None:
        """Start a reduction."""
        self._spikes.begin_pass()
        self._compressed = []

    def screen(self, bucket: BucketState) -> None:
        """Before `bucket` is sent, zero it if the gradient has become exceptional."""
        self._spikes.add(bucket.g)
        if self._spikes.is_spike:
            bucket.g[...] = 0
        else:
            self._compressed.append(bucket)
            self.undelivered.sample(bucket)

    def vote(self, other_parts: list[Array]) -> Votes:
        """Judge the whole gradient, which includes `other_parts` (b,) beside the buckets."""
        spikes = self._spikes
        for part in other_parts:
            spikes.add(part)
        spikes.follows_drop = self.last_mean.was_dropped
        restart = not spikes.is_finite or spikes.follows_missed_spike
        votes = Votes(
            exceptional=spikes.is_spike or restart,
            restart=restart,
            dropped=self.last_mean.was_dropped,
        )
        spikes.end_pass(repeats_spike=self._last_was_exceptional and self.last_mean.was_added_to)
        return votes

    def accept_mean(self) -> Task[bool]:
        """Keep the compressed mean, and return whether it is finite; collective."""
        if self._is_half_sum:
            return True
        if not all_finite(self.core.replica.g):  # as after a cast to half precision
            self._restart()
            return False
        yield from self.undelivered.end_pass()
        return True

    def replace_mean(self, votes: Votes, scale: float, write_own: Callable[[], None]) -> Task[None]:
        """Undo the compressed pass, and average exactly; collective.

        `write_own` puts this worker's gradient, times the loss `scale`, back into the buckets.
        """
        if type(self._channel) is GradientErrorFeedback and not votes.restart:
            for bucket in self.core.buckets:
                residuals.add_to_sender(bucket, bucket.g)
            write_own()
            yield from self._subtract_compressed(scale)
        else:
            if votes.restart or self._has_memory:
                self._restart()
            write_own()

        gradient = self.core.replica.g
        gradient /= self.core.workers
        yield from self._bypass.allreduce(gradient, TAG)
        self.exceptional_passes += 1

    def _subtract_compressed(self, scale: float) -> Task[None]:
        """Take the gradients that went through the compressor out of the residuals; collective."""
        group = group_size(self.core.variant.architecture)
        if group == 1:
            for bucket in self._compressed:
                residuals.add_to_sender(bucket, bucket.g / -scale)
            return

        # The ranks of a group may have sent zeros from different buckets on.
        for bucket in self.core.buckets:
            if bucket in self._compressed:
                share = bucket.g / (-scale * group)
            else:
                share = namespace(bucket.g).zeros_like(bucket.g)
            yield from self._bypass.reduce_in_group(share, group, TAG)
            residuals.add_to_sender(bucket, share)

    def _restart(self) -> None:
        for bucket in self.core.buckets:
            self.core.open_exchange(bucket)
        self.undelivered.forget_sums()

    def end_pass(self, votes: Votes, is_compressed: bool, layers: Iterable[int]) -> None:
        """Report what the pass has shown, once the mean is in the `.grad` of the `layers`."""
        if self.last_mean.was_added_to and not votes.dropped and not self._is_half_sum:
            warnings.warn(self._accumulation_message(), stacklevel=1)
        if self._is_half_sum and is_compressed:
            layers = ()  # only the fate of a spike matters, and recording reads the whole mean
        self.last_mean.record(layers, must_be_stepped=is_compressed)
        self._last_was_exceptional = bool(votes.exceptional)

        if votes.dropped and self._has_memory:
            self._drops[-1] = True
            is_early = EARLY_SERIES <= len(self._drops) < REMEMBERED_STEPS
            if sum(self._drops) >= REGULAR_DROPS or (is_early and all(self._drops[-EARLY_SERIES:])):
                self.finding = DROPPED

        if self.finding and self._warns:
            self._warn_once(self.finding)
        elif self.undelivered.stays_high:  # no finding: mere noise raises the share too
            self._warn_once(UNDELIVERED)

    def end_step(self) -> None:
        """Note that an optimizer has taken the mean."""
        self.last_mean.end_step()
        self._drops = [*self._drops, False][-REMEMBERED_STEPS:]

    def _warn_once(self, cause: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            milder = "dense" if str(self._channel) == "int8" else "int8"
            warnings.warn(
                f"the compressor may harm training, since {cause}: if the loss is too high, use "
                f"{milder} in place of {self._channel}",
                stacklevel=1,
            )

    def state_dict(self) -> dict[str, Any]:
        """Return, as plain data, what this worker needs to decide alike after a resume."""
        return {
            "norms": asdict(self._spikes.history),
            "share": self.undelivered.state_dict(),
            "drops": list(self._drops),
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, on all workers."""
        self._spikes.history = NormHistory(**deepcopy(state["norms"]))
        self.undelivered.load_state_dict(state["share"])
        self._drops = list(state["drops"])
        self.last_mean.end_step()  # the memory of that mean has been replaced
