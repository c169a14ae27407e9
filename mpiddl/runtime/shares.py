"""Weights for workers, such as the sizes of their data.

Source  McMahan et al., "Communication-efficient learning of deep networks from decentralized
        data", AISTATS 2017.  arXiv:1602.05629
Paper   x <- outer(x, sum_i w_i D_i / sum_i w_i)
Idea    Worker i multiplies its update D_i by its share n w_i / sum_j w_j before it compresses it.
        The plain mean of these is the weighted one. Equal weights give shares of exactly 1.
        This needs a compressor with C(a D) = a C(D) for a > 0.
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
from mpiddl.compression.signs import UnscaledSign
from mpiddl.compression.threshold import Threshold
from mpiddl.errors import ConfigurationError
from mpiddl.optim import InnerOuterPair
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.sgd import SGD
from mpiddl.variant import Variant
lazy from mpiddl.architecture.parameter_server import ParameterServer


def checked_weight(weight: Any) -> float | None:
    """Return `weight` as a float, or None if there is none."""
    if weight is None:
        return None
    is_number = isinstance(weight, Real) and not isinstance(weight, bool)
    if not (is_number and 0 <= weight <= sys.float_info.max):
        raise ConfigurationError(
            f"weight must be a finite number of at least 0, got {weight!r}: use weight=len(data)"
        )
    return float(weight)


def shares_of(weights: Sequence[float | None], variant: Variant) -> tuple[float, ...]:
    """Return the shares of the workers with these `weights`, or () if they have none."""
    given = [Fraction(weight) for weight in weights if weight is not None]
    if not given:
        return ()
    total = sum(given)
    if len(given) < len(weights) or not total:
        raise ConfigurationError(
            f"the workers have the weights {list(weights)}: give each one, and not all 0"
        )
    if obstacle := _obstacle(variant):
        raise ConfigurationError(
            f"weight has no exact meaning under {variant}, because {obstacle}: omit it, or use a "
            "variant such as local:4 / ps / sgd:0.1"
        )
    return tuple(float(weight * len(given) / total) for weight in given)


def _obstacle(variant: Variant) -> str:
    """Return why scaled updates would not give the weighted mean, or "" if they do."""
    architecture = variant.architecture
    outer = variant.optimizers.outer
    if type(architecture) not in (AllReduce, ParameterServer, Shared):
        return f"{architecture} applies no mean of the workers' updates"
    if getattr(architecture, "backup", 0) or getattr(architecture, "quorum", "all") != "all":
        return f"under {architecture}, timing decides whose updates are in a round"
    if variant.optimizers.scales_mean or isinstance(outer, InnerOuterPair):
        return f"{outer} needs more than the mean of the updates"
    if variant.timing_dependent and type(outer) not in (SGD, Momentum):
        return f"the server applies {outer}, which is not linear, to each worker's update alone"

    for compressor in nested_compressors(variant.channel.compressor):
        if isinstance(compressor, UnscaledSign):
            return f"{compressor} drops the size of an update, and with it the weight"
        if isinstance(compressor, Threshold) and compressor.least:
            return f"the weight would change which entries pass {compressor}"
    return ""
