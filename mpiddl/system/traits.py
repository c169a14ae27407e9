"""The attributes that only some components have, each with its value for all the others.

A user's component needs only its protocol, so a base class could not hold these defaults.

>>> from mpiddl.architecture import architectures
>>> from mpiddl.system.traits import ArchitectureTraits
>>> ArchitectureTraits(architectures.parse("ps:backup=1")).backup
1
>>> ArchitectureTraits(architectures.parse("allreduce")).backup
0
"""

from collections.abc import Sequence
from typing import Any


class Traits:
    """A view of the traits of `component`."""

    def __init__(self, component: object) -> None:
        self.component = component


class Trait[T]:
    """Reads the component's attribute of the same name, or else gives `default`."""

    def __init__(self, default: T) -> None:
        self.default = default

    def __set_name__(self, owner: type, name: str) -> None:
        self.name = name

    def __get__(self, traits: Traits, owner: type) -> T:
        return getattr(traits.component, self.name, self.default)


class ArchitectureTraits(Traits):
    """Of an all-reduce, of servers, and of gossip."""

    name = Trait("")

    collective = Trait("")  # the algorithm of the all-reduce
    reduce = Trait("")  # how compressed messages are averaged
    quorum = Trait[str | int]("")  # the ranks that a round waits for, such as "all"
    accumulate = Trait(False)  # whether an update that missed its round joins the next one

    backup = Trait(0)  # how many slow workers a round leaves out
    down = Trait("identity")  # the channel of the servers' replies
    holds_pushes = Trait(False)  # whether a server may reply before it applies a push

    graph = Trait[str | None](None)
    weights = Trait("graph")  # the rule that weighs the graph's edges
    gamma = Trait[float | None](None)  # the consensus step size
    order = Trait("atc")  # "atc" mixes after the local step


class ChannelTraits(Traits):
    """Of a channel with a residual or with reference vectors."""

    name = Trait("")
    on_gradients = Trait(False)  # whether the residual holds gradients, not updates
    momentum = Trait(False)  # whether the channel applies momentum itself
    decay = Trait(1.0)  # of the residual, before each message
    scaled = Trait(True)  # whether an unbiased compressor is scaled to a contraction


class CompressorTraits(Traits):
    """Of a wrapper, of a low-rank compressor, and of a quantizer."""

    name = Trait("")
    inner = Trait[Any](None)  # the compressor after the asterisk
    delegates = Trait[Sequence[Any]](())  # those among which a wrapper chooses
    stage_starts = Trait[Sequence[int]]((0,))  # the first message of each stage
    messages = Trait(0)  # the length of a stage or of a window
    every = Trait(0)  # the messages between two refreshes of a basis
    rank = Trait(0)  # of low-rank factors
    dither = Trait("exact")  # how a quantizer draws its random numbers
    sends_mean_magnitude = Trait(False)  # whether one magnitude stands for all entries


class OptimizerTraits(Traits):
    """Of an optimizer's configuration. None, for a missing inner one, has the defaults."""

    name = Trait("")
    rate = Trait[Any](1.0)  # a number or a schedule
    momentum = Trait(0.0)  # `beta`, or Adam's `beta1`
    beta = Trait(0.0)
    weight_decay = Trait(0.0)
    warmup = Trait(0)  # the first rounds, which need the exact mean gradient
    outer_is_identity = Trait(False)  # whether, as the outer one, it applies the update unchanged
    scales_mean = Trait(False)  # whether the exchange scales the mean; see optim/adaptive.py
    whole_layers = Trait(False)  # whether a layer must not be split across buckets
    whole_model = Trait(False)  # whether it needs a single bucket
