"""A worker's workload: the layers, their sizes, and when each gradient is ready."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from math import isfinite, prod

import numpy as np

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout

ITEMSIZE = 4  # bytes per parameter
FORWARD_FRACTION = 1 / 3  # of an iteration: the backward pass costs twice the forward pass
GIVEN = "as given"


@dataclass(frozen=True)
class Layer:
    """One parameter tensor."""

    name: str
    shape: tuple[int, ...]
    work: float  # compute cost, in any unit common to all layers of the model
    flop: float = 0.0  # forward floating-point operations per sample; 0 if unknown


@dataclass(frozen=True, eq=False)  # hashed by identity, which makes it a cheap cache key
class Workload:
    """The computation of one worker in one step.

    `layers` are in forward order. A layer used twice, such as a tied embedding, is listed at its
    first use, which the backward pass reaches last.
    """

    name: str
    batch: int  # per worker
    seconds: float  # of an iteration, without communication
    layers: Sequence[Layer]
    time_source: str = GIVEN  # where `seconds` comes from, as the end of a sentence

    def __post_init__(self) -> None:
        if not (0 < self.seconds < float("inf") and self.batch >= 1):
            raise ConfigurationError(
                f"{self.name} needs a batch of at least 1 and seconds above 0, got "
                f"{self.batch} and {self.seconds}"
            )

        wrong = [layer for layer in self.layers if not (layer.work >= 0 and isfinite(layer.work))]
        if wrong:
            raise ConfigurationError(
                f"layer {wrong[0].name!r} of {self.name} has cost {wrong[0].work}: use a finite "
                "number of at least 0"
            )
        if not (sum(layer.work for layer in self.layers) > 0 and self.bytes):
            raise ConfigurationError(
                f"{self.name} needs at least one layer with a positive cost and one with parameters"
            )

    def with_seconds(self, seconds: float) -> Workload:
        """Return a copy whose iteration time is `seconds`."""
        return replace(self, seconds=seconds)

    @cached_property
    def layout(self) -> Layout:
        """Positions of the layers in the flat parameter vector."""
        names = tuple(layer.name for layer in self.layers)
        return Layout(names, tuple(layer.shape for layer in self.layers))

    @cached_property
    def layer_sizes(self) -> Array:
        """Number of parameters in each layer."""
        return np.array([prod(layer.shape) for layer in self.layers], float)

    @cached_property
    def bytes(self) -> int:
        """Gradient size in bytes."""
        return ITEMSIZE * int(self.layer_sizes.sum())

    @property
    def flop(self) -> float:
        """Forward floating-point operations per sample; 0 if unknown."""
        return sum(layer.flop for layer in self.layers)

    @property
    def intensity(self) -> float:
        """Floating-point operations of a step for each byte of the gradient; 0 if unknown."""
        return self.batch * self.flop / FORWARD_FRACTION / self.bytes

    @cached_property
    def time_fractions(self) -> Array:
        """Each layer's fraction of the compute time."""
        work = np.array([layer.work for layer in self.layers])
        return np.asarray(work / work.sum())

    @property
    def forward(self) -> Array:
        """Forward time of each layer, in seconds."""
        return FORWARD_FRACTION * self.seconds * self.time_fractions

    @property
    def backward(self) -> Array:
        """Backward time of each layer, in seconds."""
        return (1 - FORWARD_FRACTION) * self.seconds * self.time_fractions

    @cached_property
    def ready_times(self) -> Array:
        """Seconds from the start of the backward pass until the gradient of each layer is ready."""
        return np.asarray(np.cumsum(self.backward[::-1])[::-1])
