"""The variant that a `DistributedOptimizer` runs, given its variant string and outer optimizer.

The user's optimizer steps outside the training core. Where gradients are averaged, the core's outer
optimizer only stores the mean. Where updates are exchanged, its inner optimizer does nothing.
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import torch

from mpiddl.architecture.allreduce import AllReduce
from mpiddl.arrays import Array
from mpiddl.compression import Channel, ChannelState, MessageKey, is_uncompressed
from mpiddl.compression.direct import CompressorState, MemorylessChannel
from mpiddl.compression.identity import Identity
from mpiddl.errors import ConfigurationError
from mpiddl.names import EntryPoint, Meaning, resolve
from mpiddl.optim import OptimizerConfig, Optimizers, optimizers
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.sgd import SGD
from mpiddl.runtime.param_writes import is_plain_average
from mpiddl.synchronization.post_local import PostLocal
from mpiddl.system.signatures import signature
from mpiddl.system.traits import ArchitectureTraits, ChannelTraits
from mpiddl.variant import DEFAULTS, Variant, parse_channel
from mpiddl.variant.spelling import normalized_parts
from mpiddl_extras.pytorch.ownership import states_like
from mpiddl_extras.pytorch.recipe import (
    EXCHANGE_UPDATES,
    OTHER_WAYS,
    ParameterGroup,
    TorchRecipe,
    momentum_of,
)
from mpiddl_extras.pytorch.state import to_arrays, to_tensors
from mpiddl_extras.pytorch.tensors import as_array, as_tensor

DEFAULT_PARTS = (*DEFAULTS[:3], "fused:25MB")  # DDP's bucket size


@dataclass(frozen=True)
class _NoOpOptimizer:
    """The inner optimizer of the core: the user's optimizer has already moved x."""

    whole_layers: ClassVar[bool] = False

    def __str__(self) -> str:
        return "torch"

    def open(self, like: Array, layers: tuple[slice, ...]) -> Any:
        return self

    def apply(self, x: Array, direction: Array, t: int) -> None:
        pass


@dataclass(frozen=True)
class CopyMean(_NoOpOptimizer):
    """An outer optimizer that copies the mean gradient into `out`, by default into x."""

    out: Array = None

    def apply(self, x: Array, direction: Array, t: int) -> None:
        """Copy `direction` (b,); this costs nothing if it was averaged in place."""
        (x if self.out is None else self.out)[...] = direction


@dataclass(frozen=True)
class _TorchOuterConfig:
    """An outer optimizer from PyTorch: `build(parameters)` is called for each bucket or shard."""

    build: Callable[[list[Any]], Any]

    whole_layers: ClassVar[bool] = False

    def __str__(self) -> str:
        built = self.build([torch.zeros(1)])
        options = ",".join(f"{name}={value}" for name, value in built.defaults.items() if value)
        return f"{type(built).__name__}({options})"

    def open(self, like: Array, layers: tuple[slice, ...]) -> Any:
        return _TorchOuter(self.build, like)


class _TorchOuter:
    def __init__(self, build: Callable[[list[Any]], Any], like: Array) -> None:
        self.parameter = as_tensor(like)
        self.optimizer = build([self.parameter])

    def apply(self, x: Array, direction: Array, t: int) -> None:
        self.parameter.data = as_tensor(x)
        self.parameter.grad = as_tensor(direction).clone()
        self.optimizer.step()
        self.parameter.grad = None

    def moment_arrays(self) -> list[Array]:
        """Return views of the state that has an entry for each weight."""
        return [as_array(moment) for moment in states_like(self.parameter, self.optimizer).values()]

    def state_dict(self) -> Any:
        return to_arrays(self.optimizer.state_dict())

    def load_state_dict(self, state: Any) -> None:
        state = to_tensors(state)
        for saved, group in zip(state["param_groups"], self.optimizer.param_groups, strict=True):
            if "lr" in group and "initial_lr" not in saved:  # no scheduler: the user's rate applies
                saved["lr"] = group["lr"]
        self.optimizer.load_state_dict(state)


@dataclass(frozen=True)
class _InPlace(Identity):
    """No compression and no copy: a synchronous all-reduce overwrites the update with the mean."""

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        return _InPlaceState(self, like[:0], key)


class _InPlaceState(CompressorState):
    def average(self, v: Array) -> Generator[Array, Array, Array]:
        return (yield v)


class Algorithm:
    """A parsed variant string; `text` has its four parts, with defaults filled in.

    The name of a rung or a recipe stands for its variant and, by default, its `outer`.
    In its first `warmup_steps`, post-local SGD averages gradients instead of updates.
    """

    def __init__(self, text: str, outer: Any) -> None:
        meaning = resolve(text, EntryPoint.PYTORCH) if isinstance(text, str) else Meaning(text)
        meaning = meaning.for_training()
        self.recipe = TorchRecipe(meaning.recipe, keeps_outer=not outer) if meaning.recipe else None
        if not outer:
            outer = self.recipe.outer if self.recipe else meaning.outer
        self.outer = outer

        parsed = self.recipe.variant if self.recipe else _parse(meaning.text)
        sync = parsed.sync
        channel = parsed.channel
        _refuse_gradient_corrections(parsed)

        # Classify what the workers exchange.
        self.blocking_allreduce = isinstance(parsed.architecture, AllReduce) and not sync.staleness
        self.averages_gradients = self.blocking_allreduce and sync.period == 1 and outer is None
        self.compresses = not is_uncompressed(channel)
        self.is_like_ddp = self.averages_gradients and not self.compresses  # which keeps no state
        self.has_outer = outer is not None
        self.averages_exactly = outer is None and is_plain_average(parsed)
        self.averages_models = self.averages_exactly and not self.averages_gradients

        # Build the variant that the core runs.
        optimizers = Optimizers(_NoOpOptimizer(), _outer_config(outer))
        self.variant = replace(parsed, optimizers=optimizers)
        self.variant_to_check = self.variant
        if self.averages_gradients:
            channel = _with_feedback_on_gradients(channel)
            self.variant = replace(parsed, channel=channel, optimizers=Optimizers(None, CopyMean()))
            if ChannelTraits(channel).on_gradients or not channel.has_residual:
                self.variant_to_check = self.variant
        self.text = f"{sync} / {parsed.architecture} / {channel} / {parsed.schedule}"

        # A dense, blocking all-reduce needs no copy of its input.
        self.warmup_steps = 0
        if self.blocking_allreduce and not self.compresses:
            self.variant = replace(self.variant, channel=MemorylessChannel(_InPlace()))
            if isinstance(sync, PostLocal) and outer is None and not self.averages_gradients:
                self.warmup_steps = max(sync.after - 1, 0)

    def warning(self, groups: Sequence[ParameterGroup]) -> str:
        """Return the first reason why this is not the algorithm that was named, or "".

        `groups` are the parameter groups of the script's optimizers.
        """
        reasons = []
        if (source := self._own_momentum()) and any(map(momentum_of, groups)):
            reasons.append(
                f"momentum is applied twice, by {source} and by the script's optimizer, which can "
                "make training diverge: use torch.optim.SGD with momentum=0, or a variant without "
                "momentum, such as 'bsp / allreduce / ef+powersgd'"
            )
        has_decay = any(group.get("weight_decay") for group in groups)
        if self.recipe and source and self.averages_gradients and has_decay:
            reasons.append(
                f"the script's weight decay bypasses the momentum of {source}, so it is weaker "
                f"than in momentum SGD: to apply it and any clipping first, {EXCHANGE_UPDATES}"
            )
        if self.recipe:
            reasons += map(self.recipe.misfit, groups)
        return next(filter(None, reasons), "")

    def _own_momentum(self) -> str:
        """Return the part that applies momentum, or "".

        An outer momentum across several local steps is meant to go with an inner one, as in SlowMo.
        """
        variant = self.variant
        outer = variant.optimizers.outer
        if ChannelTraits(variant.channel).momentum:
            return str(variant.channel)
        if isinstance(outer, Momentum) and outer.beta and variant.sync.period == 1:
            return f"the outer optimizer {outer}"
        return ""


def _parse(text: str) -> Variant:
    """Parse a variant that names no optimizer, and fill in the parts that it leaves out."""
    parts = normalized_parts(text) if isinstance(text, str) else DEFAULTS
    if len(parts) > len(DEFAULT_PARTS):
        raise ConfigurationError(
            f"the variant must be a string of at most four parts, since the PyTorch optimizer "
            f"takes the steps, got '{text}': leave out the optimizer, or pass it as outer="
        )

    omitted = DEFAULT_PARTS[len(parts) :]
    return Variant.parse(" / ".join([*parts, *omitted]))


def _refuse_gradient_corrections(variant: Variant) -> None:
    architecture = variant.architecture
    if ArchitectureTraits(architecture).name in ("tracking", "dc_asgd"):
        raise ConfigurationError(
            f"{architecture} corrects raw gradients, but here the PyTorch optimizer's updates "
            f"are sent: use gossip, d2 or ps, or pass it to {OTHER_WAYS}"
        )


def _with_feedback_on_gradients(channel: Channel) -> Channel:
    """Return `channel`, with ``efg`` in place of ``ef``."""
    text = str(channel)
    if text.startswith(("ef+", "ef:")):
        return parse_channel("efg" + text.removeprefix("ef"))
    return channel


def _outer_config(outer: Any) -> OptimizerConfig:
    """Return the core's outer optimizer for any form of the argument `outer`."""
    if outer is None:
        return SGD(1)
    if isinstance(outer, str):
        parsed: OptimizerConfig = optimizers.parse(outer)
        return parsed
    if hasattr(outer, "whole_layers"):  # one of the library's optimizers
        config: OptimizerConfig = outer
        return config

    # An instance only lends its class and options: each bucket builds its own.
    if isinstance(outer, torch.optim.Optimizer) and len(outer.param_groups) == 1:
        cls = type(outer)
        group = outer.param_groups[0]
        accepted = signature(cls).parameters
        options = {name: group[name] for name in outer.defaults if name in accepted}
        return _TorchOuterConfig(lambda parameters: cls(parameters, **options))

    if callable(outer) and isinstance(outer([torch.zeros(1)]), torch.optim.Optimizer):
        return _TorchOuterConfig(outer)
    raise ConfigurationError(
        f"outer must be a string, a PyTorch optimizer with one parameter group, or a function that "
        f"builds one, got {type(outer).__name__}: use outer='sgd:1.5'"
    )
