"""Whether a channel or an optimizer has state that an incomplete load would lose.

Both are tried on a small vector, so a user's own need not declare anything. In doubt, they have.
"""

from math import prod
from typing import NoReturn, cast

import numpy as np

from mpiddl.architecture.scatter import nested_compressors
from mpiddl.checkpoint.state import Encoder
from mpiddl.compression import Channel, Compressor, MessageKey
from mpiddl.compression.adacomp import AdaComp
from mpiddl.compression.clip import Clip
from mpiddl.compression.direct import CompressorState, MemorylessChannel, open_compressor
from mpiddl.compression.gtopk import GTopK
from mpiddl.compression.identity import Identity
from mpiddl.optim import OptimizerConfig
from mpiddl.system.traits import CompressorTraits

MIN_WIDTH = 32  # of the square layer on which a compressor is tried


class _UnknownSequence:
    """A message's number that cannot be used, neither as a seed nor in a comparison."""

    def __bool__(self) -> NoReturn:
        raise TypeError("the message's number is unknown")

    def __eq__(self, other: object) -> bool:
        return bool(self)


def channel_has_state(channel: Channel) -> bool:
    """Return whether a message depends on earlier ones, or on their number, as random ones do."""
    if type(channel) is not MemorylessChannel:
        return True
    return any(map(_compressor_has_state, nested_compressors(channel.compressor)))


def _compressor_has_state(compressor: Compressor) -> bool:
    if type(compressor) in (Identity, Clip, GTopK):  # their own states hold only buffers
        return False
    if type(compressor) is AdaComp and not compressor.feedback:
        return False

    try:
        width = MIN_WIDTH + 4 * CompressorTraits(compressor).rank  # a narrow layer is not factored
        shape = width, width
        v = np.random.default_rng(0).normal(size=prod(shape))
        v[0] = 0  # its sign may be drawn at random
        key = MessageKey(seed=0, sender=0, bucket=0, shapes=(shape,))
        state = open_compressor(compressor, v, key)
        if type(state) is not CompressorState:
            return True
        state.compressor.encode(v, state.payload, key.at(cast(int, _UnknownSequence())))
    except Exception:
        return True
    return False


def optimizer_has_state(config: OptimizerConfig) -> bool:
    """Return whether a step changes what a checkpoint stores of the optimizer."""
    x = np.ones(2)
    try:
        optimizer = config.open(x, (slice(0, x.size),))
        before = _stored_form(optimizer)
        optimizer.apply(x, np.ones(2), 0)
        return _stored_form(optimizer) != before
    except Exception:
        return True


def _stored_form(optimizer: object) -> tuple[object, list[bytes]]:
    encoder = Encoder()
    tree = encoder.encode(optimizer, "outer")
    return tree, [array.tobytes() for array in encoder.arrays]
