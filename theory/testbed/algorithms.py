"""The algorithms that a trial can name, one record for each recursion.

A record holds the constants that only its algorithm has. Its `options` are the fields of a `Trial`
that its recursion reads, and a trial that sets any other is refused.
"""

from dataclasses import dataclass
from typing import ClassVar

_COMPRESSOR = ("compressor", "k", "masks")


@dataclass(frozen=True)
class Algorithm:
    """The base class of the records."""

    options: ClassVar[tuple[str, ...]]
    has_server: ClassVar[bool] = False
    takes_turns: ClassVar[bool] = False  # a step applies the gradient of one worker
    by_clocks: ClassVar[bool] = False  # step c n + i is that of worker i in its round c
    in_lockstep: ClassVar[bool] = True  # otherwise its run depends on an order of arrivals


@dataclass(frozen=True)
class Synchronous(Algorithm):
    """SGD with any mix of local steps, gossip, momentum, a constant delay and compression."""

    options = (
        *("H", "warmup", "topology", "gossip", "momentum", "delay", "step_offset"),
        *("initialization", "residual_weight", *_COMPRESSOR),
    )


@dataclass(frozen=True)
class MeanGradient(Algorithm):
    """One model, which steps along the mean decompressed gradient, its signs or its clipped value.

    Workers compress g_i - h_i. The step size of h_i is 1 in EF21, and 1 / (1 + omega) in DIANA.
    """

    shift_step_size: float = 0.0
    options = ("optimizer", "clip", "step_offset", *_COMPRESSOR)


@dataclass(frozen=True)
class DoubleSqueeze(Algorithm):
    """Error feedback on the workers, and on a server that keeps `server_k` entries of a reply."""

    server_k: int
    options = ("step_offset", "residual_weight", "compressor", "k")
    has_server = True


@dataclass(frozen=True)
class ElasticAveraging(Algorithm):
    """Synchronous EASGD."""

    moving_rate: float
    options = ("H",)
    has_server = True


@dataclass(frozen=True)
class Choco(Algorithm):
    """CHOCO-SGD. Without `sends_differences`, workers compress their whole models."""

    sends_differences: bool = True
    options = ("H", "topology", "momentum", "step_offset", "initialization", *_COMPRESSOR)


@dataclass(frozen=True)
class DCD(Algorithm):
    """DCD-PSGD."""

    options = Choco.options


@dataclass(frozen=True)
class D2(Algorithm):
    """D2, or exact diffusion."""

    options = ("topology",)


@dataclass(frozen=True)
class GradientTracking(Algorithm):
    """Gradient tracking."""

    options = ("topology",)


@dataclass(frozen=True)
class PushSum(Algorithm):
    """Gossip with a column-stochastic matrix, and a weight for each worker."""

    options = ("topology", "initialization")


@dataclass(frozen=True)
class Pairwise(Algorithm):
    """A random worker steps, and then a random pair averages."""

    options = ("topology", "speeds")
    in_lockstep = False


@dataclass(frozen=True)
class SSPRounds(Algorithm):
    """SSP on a server, with an objective for each worker. T counts the rounds."""

    options = ("staleness", "speeds")
    has_server = True
    in_lockstep = False


@dataclass(frozen=True)
class Server(Algorithm):
    """SSP or ASP on a server, which applies T gradients of one objective as they arrive."""

    options = ("staleness", "speeds", "step_offset", "residual_weight", *_COMPRESSOR)
    has_server = takes_turns = True
    in_lockstep = False


@dataclass(frozen=True)
class StaleViews(Algorithm):
    """SSP whose updates are numbered by clock and worker. Step t has `first_step` / sqrt(t + 1)."""

    first_step: float
    options = ("staleness", "speeds")
    has_server = takes_turns = by_clocks = True
    in_lockstep = False


@dataclass(frozen=True)
class StaleGossip(Algorithm):
    """Gossip under SSP. With `unit_mean_weights`, `lr` is the step size times the mean weight."""

    unit_mean_weights: bool = False
    options = ("staleness", "topology")
    takes_turns = by_clocks = True
    in_lockstep = False
