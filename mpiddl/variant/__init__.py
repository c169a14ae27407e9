"""A variant: the five components that define a distributed SGD algorithm.

    bsp             / allreduce    / ef+topk:0.01 / layerwise / sgd:0.1
    synchronization   architecture   channel        schedule    optimizer

`Variant.parse` reads this string and `str` prints it. Optimizers are written INNER>OUTER, as in
``sgd:0.1>sgd:1`` or ``none>sgd:0.1``: the inner one takes local steps and the outer one applies the
aggregated update. A single ``sgd:0.1`` is the outer optimizer if gradients are exchanged (one step
per round, no gossip, no error feedback on updates), and the inner one otherwise. A single Adam
behind error feedback on updates, with one step per round, is refused as ambiguous. Trailing parts
may be left out; they default to ``allreduce / identity / whole / sgd:0.1``.

spelling.py rewrites what people type in that form, and convergence.py warns of a variant that is
likely to diverge. short_shards.py warns if shards undo a compressor's saving. The step that runs a
variant is in mpiddl/core.py.
"""

from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from mpiddl.architecture import Architecture, architectures
from mpiddl.architecture.allreduce import group_size
from mpiddl.architecture.checks import REFERENCE_LENGTH
from mpiddl.comm.collectives.native import require_tags
from mpiddl.compression import Channel
from mpiddl.compression.after import DelayedCompression
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.identity import is_exact_identity
from mpiddl.errors import ConfigurationError
from mpiddl.layout import BucketPlan
from mpiddl.optim import InnerOuterPair, OptimizerConfig, Optimizers, optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.registry import Implicit, unknown_message
from mpiddl.schedule import Schedule, schedules
from mpiddl.synchronization import ManualPeriod, Synchronization, synchronizations
from mpiddl.system.traits import ArchitectureTraits, ChannelTraits, OptimizerTraits
from mpiddl.variant.spelling import DEFAULT_PARTS, normalized_parts, split

__all__ = ["Variant", "check_warmup", "parse_channel", "split"]


class ImpliedLocalAdam(ConfigurationError):
    """A single Adam stands where it could run on the mean gradient or on each worker's own."""


def check_warmup(
    optimizer: object,
    clocks: int,
    sync: Synchronization,
    architecture: Architecture,
    channel: Channel,
) -> None:
    """Raise ConfigurationError unless all `clocks` warm-up rounds give the exact mean gradient."""
    if sync.staleness or not (architecture.global_mean and architecture.sends_gradients):
        raise ConfigurationError(
            f"{optimizer} requires a synchronous global mean during warm-up, which {sync} / "
            f"{architecture} does not compute: use bsp / allreduce"
        )
    if any(sync.steps(clock) != 1 for clock in range(clocks)):
        raise ConfigurationError(
            f"{optimizer} requires {clocks} warm-up rounds of one step each, but {sync} takes "
            f"several steps per round: use post_local:{sync.period},after={clocks}"
        )

    compressor = channel.compressor
    if is_exact_identity(compressor, REFERENCE_LENGTH):
        return
    later = compressor
    if isinstance(compressor, DelayedCompression):
        if compressor.messages == clocks:
            return
        later = compressor.inner

    wanted = str(channel).replace(str(compressor), f"after:{clocks}*{later}")
    raise ConfigurationError(
        f"{optimizer} requires exactly {clocks} uncompressed warm-up messages, which {channel} "
        f"does not send: use {wanted}"
    )


GRAMMAR = "SYNCHRONIZATION / ARCHITECTURE / COMPRESSOR / SCHEDULE / OPTIMIZER"
EXAMPLE = "bsp / allreduce:auto / int8 / whole / sgd:0.1"
DEFAULTS = (*DEFAULT_PARTS, "sgd:0.1")


@dataclass(frozen=True)
class Variant:
    """A distributed SGD algorithm, identical on all ranks.

    >>> variant = mpiddl.Variant.parse("local:8 / gossip:ring")
    >>> print(variant)  # with the defaults of the other parts
    local:8 / gossip:ring / identity / whole / sgd:0.1
    >>> variant.sync.period
    8
    """

    sync: Synchronization
    architecture: Architecture
    channel: Channel
    schedule: Schedule
    optimizers: Optimizers

    @classmethod
    def parse(cls, text: str) -> Variant:
        """Parse a variant string; ConfigurationError for an unknown part or more than five."""
        parts = normalized_parts(text)
        if len(parts) > 5:
            raise ConfigurationError(
                f"a variant has at most five parts, {GRAMMAR}, got {len(parts)} in {text!r}: "
                f"write for example {EXAMPLE!r}"
            )
        name = parts[0].partition(":")[0]
        if len(parts) == 1 and name not in synchronizations:
            raise ConfigurationError(
                f"{unknown_message('synchronization', name, synchronizations)}. Pass the name of "
                "a recipe to Run or Trainer directly, or to mpiddl.recipes.recipes.parse"
            )

        parts += DEFAULTS[len(parts) :]
        sync = synchronizations.parse(parts[0])
        architecture = architectures.parse(parts[1])
        channel = parse_channel(parts[2])
        schedule = schedules.parse(parts[3])

        inner, separator, outer = parts[4].rpartition(">")
        if separator:
            inner_config = None if inner.strip() == "none" else optimizers.parse(inner)
            pair = Optimizers(inner_config, optimizers.parse(outer))
        else:
            pair = default_optimizers(sync, architecture, channel, optimizers.parse(outer))

        variant = cls(sync, architecture, channel, schedule, pair)
        if not separator:
            refuse_implied_local_adam(variant)
        return variant

    def __str__(self) -> str:
        pair: object = self.optimizers
        first_parts = self.sync, self.architecture, self.channel
        for optimizer in (self.optimizers.inner, self.optimizers.outer):
            if optimizer and self.optimizers == default_optimizers(*first_parts, optimizer):
                pair = optimizer
        if has_local_adam(self):
            pair = self.optimizers
        return " / ".join(map(str, (*first_parts, self.schedule, pair)))

    @property
    def timing_dependent(self) -> bool:
        """Whether results depend on message timing as well as on the seed."""
        return self.architecture.timing_dependent(self.sync)

    @property
    def has_manual_rounds(self) -> bool:
        """Whether the script ends each round, as under ``local:manual``."""
        return isinstance(self.sync.period, ManualPeriod)

    @property
    def lacks_gamma(self) -> bool:
        """Whether it mixes along a graph, and leaves the consensus step size to the default."""
        return isinstance(ArchitectureTraits(self.architecture).gamma, Implicit)

    def with_gamma(self) -> Variant:
        """Return the same variant with any default gamma typed, so that it runs even to diverge."""
        if not self.lacks_gamma:
            return self
        architecture: Any = self.architecture
        return replace(self, architecture=replace(architecture, gamma=1.0))

    def check(self, problem: Any, size: int, *, ends_rounds: bool = False) -> None:
        """Raise ConfigurationError if two components are incompatible; sends no message.

        Only a caller that `ends_rounds` itself can run ``local:manual``.
        """
        if self.has_manual_rounds and not ends_rounds:
            raise ConfigurationError(
                f"under {self.sync}, only Trainer.end_round() ends a round: use a period, as in "
                "local:4. To simulate sampled clients, use the rule fedavg"
            )

        workers = size - self.architecture.servers
        if workers < 1:
            raise ConfigurationError(
                f"{self.architecture} requires one rank per server and at least one worker, but "
                f"there are {size} ranks: start more, or use ps, where every rank is both worker "
                "and server"
            )
        if problem.workers != workers:
            name = getattr(problem, "name", type(problem).__name__)
            raise ConfigurationError(
                f"problem {name} is divided among {problem.workers} workers, but "
                f"{self.architecture} on {size} ranks has {workers}: create it with "
                f"workers={workers}"
            )

        self._check_error_feedback()
        if clocks := OptimizerTraits(self.optimizers.outer).warmup:
            check_warmup(self.optimizers.outer, clocks, self.sync, self.architecture, self.channel)
        self._check_compressor()
        self._check_optimizers(problem)
        self._check_adaptive_step()
        self.architecture.check(self.channel, self.optimizers, self.sync, size)
        if self.plan(problem).credit is not None:
            self._check_credit()

    def _check_error_feedback(self) -> None:
        channel = self.channel
        inner = self.optimizers.inner
        if _accumulates_updates(channel) and inner is None:
            raise ConfigurationError(
                f"{channel} requires an inner optimizer, because error feedback accumulates "
                f"model updates: use {self.optimizers.outer}>sgd:1, or efg+{channel.compressor} "
                "for feedback on gradients"
            )
        if ChannelTraits(channel).on_gradients and inner is not None:
            raise ConfigurationError(
                f"{channel} is error feedback on gradients, but {self.sync} / {self.architecture} "
                f"with a local optimizer sends model updates: use ef+{channel.compressor}"
            )

    def _check_compressor(self) -> None:
        compressor = self.channel.compressor
        synchronous = not self.sync.staleness
        if OptimizerTraits(self.optimizers.outer).outer_is_identity:
            compressor.error_bound(1)  # rejects compressors without an error bound
        jointly = self.architecture.global_mean and synchronous and not compressor.single_phase
        if compressor != (independent := compressor.without_collectives) and not jointly:
            raise ConfigurationError(
                f"{compressor} requires all ranks to compress jointly, but with {self.sync} / "
                f"{self.architecture} each compresses independently: use {independent}, or bsp / "
                "allreduce with no wrapper other than error feedback, clip or after"
            )

    def _check_optimizers(self, problem: Any) -> None:
        if isinstance(self.optimizers.outer, InnerOuterPair) and self.architecture.has_servers:
            raise ConfigurationError(
                f"{self.optimizers.outer} needs both a worker's local steps and the aggregated "
                f"updates, but {self.architecture} aggregates on its servers: use allreduce or "
                "gossip"
            )

        for optimizer in (self.optimizers.inner, self.optimizers.outer):
            if OptimizerTraits(optimizer).whole_model and len(self.plan(problem).buckets) > 1:
                raise ConfigurationError(
                    f"{optimizer} requires the whole model, but {self.schedule} splits it: use "
                    "whole"
                )
            if ChannelTraits(self.channel).momentum and OptimizerTraits(optimizer).momentum:
                raise ConfigurationError(
                    f"{self.channel} and {optimizer} both apply momentum: use sgd:RATE as the "
                    f"optimizer, or ef+{self.channel.compressor} as the channel"
                )
            if OptimizerTraits(optimizer).whole_layers and self._splits_a_layer(problem):
                raise ConfigurationError(
                    f"{optimizer} requires whole layers, but {self.schedule} splits them: use "
                    "whole, layerwise, fused or merged"
                )

    def _check_adaptive_step(self) -> None:
        inner = self.optimizers.inner
        outer = self.optimizers.outer
        if OptimizerTraits(inner).scales_mean:
            raise ConfigurationError(
                f"{inner} compares the workers' messages, so it cannot take local steps: use it as "
                "the outer optimizer, as in adam:0.001>adaptive:1"
            )

        if not self.optimizers.scales_mean:
            return
        is_full_allreduce = ArchitectureTraits(self.architecture).quorum == "all"
        if not is_full_allreduce or self.channel.compressor.allreducible:
            raise ConfigurationError(
                f"{outer} compares the messages of all workers, which {self.architecture} / "
                f"{self.channel} does not collect: use allreduce with payloads that are not "
                "summed, such as int8 or ef+topk:0.1, or the outer optimizer sgd:1"
            )

    def _check_credit(self) -> None:
        is_collective = self.architecture.global_mean or group_size(self.architecture) > 1
        synchronous = is_collective and not self.sync.staleness
        if not synchronous and not self.architecture.has_servers:
            raise ConfigurationError(
                f"{self.schedule} limits the bytes in flight, but {self.sync} / "
                f"{self.architecture} does not wait for transfers to complete: use bsp / "
                "allreduce, ps, or a schedule without credit, such as merged"
            )
        require_tags(ArchitectureTraits(self.architecture).collective)

    def _splits_a_layer(self, problem: Any) -> bool:
        layout = problem.layout
        ends = {layout.span(layer).stop for layer in range(len(layout.names))}
        return any(bucket.span.stop not in ends for bucket in self.plan(problem).buckets)

    def plan(self, problem: Any) -> BucketPlan:
        """Return the partition of the model of `problem` into buckets."""
        return self.schedule.plan(problem.layout, np.dtype(problem.dtype).itemsize)


def workers_may_leave(variant: Variant) -> bool:
    """Return whether the other workers can go on after one has finished."""
    if variant.has_manual_rounds:  # or a worker that skips `end_round` would go unnoticed
        return False
    architecture = variant.architecture
    return variant.timing_dependent or (architecture.has_servers and group_size(architecture) == 1)


def _accumulates_updates(channel: Channel) -> bool:
    """Return whether `channel` keeps a residual of model updates rather than of gradients."""
    return channel.has_residual and not ChannelTraits(channel).on_gradients


def has_local_adam(variant: Variant) -> bool:
    """Return whether error feedback on updates keeps Adam from running on the mean gradient."""
    is_adam = OptimizerTraits(variant.optimizers.inner).name in ("adam", "adamw")
    could_send_gradients = variant.sync.period == 1 and variant.architecture.sends_gradients
    return is_adam and could_send_gradients and _accumulates_updates(variant.channel)


def refuse_implied_local_adam(variant: Variant) -> None:
    """Raise ConfigurationError if `variant`, written with a single optimizer, has two meanings."""
    channel = variant.channel
    has_momentum = ChannelTraits(channel).momentum  # `Variant.check` refuses any Adam there
    if has_momentum or not has_local_adam(variant):
        return
    adam = variant.optimizers.inner
    on_gradients = f"efg+{channel.compressor}"
    if str(channel).startswith("ef:"):  # keep its decay
        on_gradients = "efg" + str(channel).removeprefix("ef")
    raise ImpliedLocalAdam(
        f"behind {channel}, {adam} could run on the mean gradient or on each worker's own: use "
        f"the channel {on_gradients} for the mean, or the optimizers {adam}>sgd:1 for each "
        "worker's own, which misses the minimum if their data differ"
    )


def default_optimizers(
    sync: Synchronization, architecture: Architecture, channel: Channel, optimizer: OptimizerConfig
) -> Optimizers:
    """Make `optimizer` the outer one if gradients are exchanged, else the inner; a pair is both."""
    if isinstance(optimizer, InnerOuterPair):
        return Optimizers(optimizer, optimizer)
    if sync.period == 1 and architecture.sends_gradients and not _accumulates_updates(channel):
        return Optimizers(None, optimizer)
    return Optimizers(optimizer, SGD(1))
