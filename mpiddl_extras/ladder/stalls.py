"""Warn of a variant that is like those that stall in ladder.csv."""

import re

from mpiddl.architecture.scatter import nested_compressors
from mpiddl.compression import Compressor
from mpiddl.compression.base import declares
from mpiddl.compression.error_feedback import GradientErrorFeedback
from mpiddl.system.traits import OptimizerTraits
from mpiddl.variant import Variant

STALLING_NAME = re.compile(  # of a user's compressor that does not set `stalls_under_adam`
    "sign|onebit|binary|topk|randk|gaussiank|sampled|scalecom|adacomp|threshold|countsketch"
)


def _stalls_under_adam(compressor: Compressor) -> bool:
    own_text = str(compressor).partition("*")[0]
    return declares(compressor, "stalls_under_adam", default=bool(STALLING_NAME.search(own_text)))


def stall_warning(variant: Variant, is_adam: bool) -> str:
    """Return a warning if `variant` is like those that stall in the table, or else ""."""
    parts = nested_compressors(variant.channel.compressor)
    can_stall = any(map(_stalls_under_adam, parts))
    if is_adam and can_stall and isinstance(variant.channel, GradientErrorFeedback):
        cause = f"{variant.channel} on gradients under Adam"
    elif OptimizerTraits(variant.optimizers.outer).beta >= 0.9 and variant.sync.period <= 8:
        cause = "an outer momentum of 0.9 with such a short period"
    else:
        return ""
    return f"warning: {cause} can stall training: use --variant auto or adaptive_loco_8"
