"""Parsing of channel specifications: an optional channel type and a compressor.

topk:0.01        MemorylessChannel(TopK(0.01))   the compression error is discarded
ef+topk:0.01     ErrorFeedback(TopK(0.01))       the compression error is kept as a residual

The package docstring lists all channel types.
"""

from sys import maxsize

from mpiddl.compression import (
    Channel,
    channel_types,
    compressors,
    diana,
    difference,
    ecq,
    error_feedback,
    low_pass,
    momentum_correction,
)
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.sparse import WithValueCompressor
from mpiddl.errors import ConfigurationError
from mpiddl.registry import split_unquoted
from mpiddl.system.traits import CompressorTraits

# imported here, so that the registry need not scan the package
CHANNEL_MODULES = diana, difference, ecq, error_feedback, low_pass, momentum_correction


def split_channel(text: str) -> tuple[str, str, str]:
    """Return the channel type, the plus sign and the compressor; the first two may be empty."""
    *prefix, compressor = split_unquoted(text, r"(?<![\d.][eE])\+|\+(?!\d)")  # not that of 1e+3
    return "+".join(prefix), "+" if prefix else "", compressor


def parse_channel(text: str) -> Channel:
    """Parse a specification such as ``ef+topk:0.01``; raise ConfigurationError if invalid."""
    prefix, plus, name = split_channel(text)
    if plus and not channel_types.resolve(prefix.partition(":")[0]):
        raise ConfigurationError(
            f"unknown channel {prefix!r}; available: COMPRESSOR, "
            + ", ".join(f"{known}+COMPRESSOR" for known in channel_types)
        )

    compressor = compressors.parse(name)
    needs_bound = bool(plus)
    nested = compressor
    while nested is not None:
        if needs_bound:
            nested.error_bound(maxsize)  # raises if there is no error bound for long vectors
        needs_bound = bool(plus) or isinstance(nested, WithValueCompressor)
        nested = CompressorTraits(nested).inner

    if not plus:
        return MemorylessChannel(compressor)
    channel: Channel = channel_types.parse(prefix, compressor)
    return channel
