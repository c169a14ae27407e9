"""Weights for workers, such as the sizes of their data.

Source  McMahan et al., "Communication-efficient learning of deep networks from decentralized
        data", AISTATS 2017.  arXiv:1602.05629
Paper   x <- outer(x, sum_i w_i D_i / sum_i w_i)
Idea    Worker i multiplies its update D_i by its share n w_i / sum_j w_j before it compresses it.
        The plain mean of these is the weighted one. Equal weights give shares of exactly 1.
        Others need C(a D) = a C(D), which a channel and its compressors declare in `keeps_scale`.
Update  mpiddl/replica.py::BucketState.push
"""

import sys
from collections.abc import Sequence
from fractions import Fraction
from numbers import Real
from typing import Any

from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.scatter import nested_compressors
from mpiddl.architecture.shared import Shared
from mpiddl.compression import Channel
from mpiddl.compression.base import declares
from mpiddl.errors import ConfigurationError
from mpiddl.optim import InnerOuterPair
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.sgd import SGD
from mpiddl.system.traits import ArchitectureTraits
from mpiddl.variant import Variant
lazy from mpiddl.architecture.parameter_server import ParameterServer


def checked_weight(weight: Any) -> float | None:
    """Return `weight` as a float, or None if there is none."""
    if weight is None:
        return None
    if getattr(weight, "shape", None) == ():  # a scalar of NumPy or CuPy
        weight = weight.item()
    is_number = isinstance(weight, Real) and not isinstance(weight, bool)
    if not (is_number and 0 <= weight <= sys.float_info.max):
        raise ConfigurationError(
            f"weight must be a finite number of at least 0, got {weight!r}: use weight=len(data)"
        )
    return float(weight)


def shares_of(weights: Sequence[float | None], variant: Variant) -> tuple[float, ...]:
    """Return the shares of the workers with these `weights`, or () if they have none."""
    given = [weight for weight in weights if weight is not None]
    if not given:
        return ()
    if len(given) < len(weights) or not any(given):
        raise ConfigurationError(
            f"the workers have the weights {list(weights)}: give each one, and not all 0"
        )
    if obstacle := obstacle_to_weights(variant):
        raise ConfigurationError(
            f"weight has no exact meaning under {variant}, because {obstacle}: omit it, or use a "
            "variant such as local:4 / ps / sgd:0.1"
        )
    if len(set(given)) > 1:
        require_scale(variant.channel)
    return normalized(given)


def normalized(weights: Sequence[float]) -> tuple[float, ...]:
    """Scale `weights` to a mean of 1, with one rounding each. If all are 0, they stay so."""
    exact = [*map(Fraction, weights)]
    total = sum(exact) or 1
    return tuple(float(weight * len(exact) / total) for weight in exact)


def obstacle_to_weights(variant: Variant) -> str:
    """Return why scaled updates would not give the weighted mean, or "" if they do."""
    architecture = variant.architecture
    outer = variant.optimizers.outer
    if type(architecture) not in (AllReduce, ParameterServer, Shared):
        return f"{architecture} applies no mean of the workers' updates"
    traits = ArchitectureTraits(architecture)
    if traits.backup or traits.quorum not in ("", "all"):
        return f"under {architecture}, timing decides whose updates are in a round"
    if variant.optimizers.scales_mean or isinstance(outer, InnerOuterPair):
        return f"{outer} needs more than the mean of the updates"
    if variant.timing_dependent and type(outer) not in (SGD, Momentum):
        return f"the server applies {outer}, which is not linear, to each worker's update alone"
    return ""


def require_scale(channel: Channel) -> None:
    """Raise ConfigurationError unless `channel` and all its compressors keep scale."""
    for part in (channel, *nested_compressors(channel.compressor)):
        if declares(part, "keeps_scale"):
            continue
        if declares(part, "keeps_scale", default=True):
            raise ConfigurationError(
                f"weight is refused, because {part} does not declare whether it keeps the scale of "
                f"an update: if C(2 v) = 2 C(v), set keeps_scale = True in {type(part).__name__}"
            )
        raise ConfigurationError(
            f"weight has no exact meaning, because {part} does not keep the scale of an update, "
            "which carries the weight: omit it, or use a channel such as ef+topk:0.01"
        )
