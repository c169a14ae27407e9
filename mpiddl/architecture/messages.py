"""The mean of the workers' messages, for a bucket (means.py) or for a shard of it (scatter.py).

A message is a decoded vector, a `SparseMessage` or a `BlockMessage`. Only the first needs a dense
buffer. A sparse message is added by index, in time proportional to the entries sent. Block messages
are decoded together, so that each block of the mean is finished while it is in the cache.
"""

from collections.abc import Iterable
from itertools import chain
from typing import Any, cast

import numpy as np

from mpiddl.arrays import Array, block_slices_of, blocks_with_scratch, namespace
from mpiddl.compression import ChannelState, decodes_by_blocks
from mpiddl.compression.base import BlockMessage, SparseMessage, is_sparse

type Message = Array | SparseMessage | BlockMessage

SAMPLED_ENTRIES = 2**14  # of all messages of a mean, so that memory does not grow with the workers


def sent_message(state: ChannelState, payload: Array, buffer: Array = None) -> Message:
    """Return the last message of `state`, which is in `payload`; later ones do not overwrite it.

    A dense one is copied, into `buffer` (b,) if that is given.
    """
    if is_sparse(state):
        return cast(Any, state.compressor_state).sparse_message(payload)
    if decodes_by_blocks(state):
        return cast(Any, state.compressor_state)._block_message(payload)
    if buffer is None:
        return state.decompressed().copy()
    buffer[...] = state.decompressed()
    return buffer


def received_message(state: ChannelState, source: int, payload: Array) -> Message:
    """Return the next message from `source`, valid until `state` decodes another."""
    if is_sparse(state):
        return cast(Any, state.compressor_state).sparse_message(payload, source)
    if decodes_by_blocks(state):
        return cast(Any, state.compressor_state)._block_message(payload, source)
    return state.decode_message(source, payload)


def write_message(message: Message, out: Array) -> None:
    """Overwrite `out` (b,) with `message`."""
    if isinstance(message, SparseMessage):
        indices, values = message.entries(out)
        out[...] = 0
        out[indices] = values
    elif isinstance(message, BlockMessage):
        decode = message.decoder(out)
        for part in block_slices_of(out):
            decode(part, out[part])
    else:
        out[...] = message


def _squared_norm(v: Array) -> Array:
    """Return |v|^2 in float64. Ranks must agree on it, and BLAS's sum depends on the machine."""
    xp = namespace(v)
    total = xp.zeros(1, "float64")
    for _, block, squares in blocks_with_scratch(v, "float64"):
        squares[...] = block
        squares *= squares
        total += squares.sum()
    return total


class MessageAverage:
    """Averages messages in rank order, so that all ranks round alike.

    If `is_adaptive`, the mean is multiplied by the step size of optim/adaptive.py.
    If `takes_samples`, `samples` holds the same few entries of each sparse message of the last
    mean, from which a caller can measure how much the workers differ.
    """

    def __init__(self, workers: int, is_adaptive: bool) -> None:
        self.workers = workers
        self.is_adaptive = is_adaptive
        self.takes_samples = False
        self.samples: list[Array] = []

    def __call__(self, messages: Iterable[Message], mean: Array) -> None:
        """Overwrite `mean` (b,) with that of `messages`, one of each worker."""
        xp = namespace(mean)
        self.samples = []

        # Unlike a decoded vector, a block message stays valid when the next one is taken.
        remaining = iter(messages)
        taken: list[Message] = []
        for message in remaining:
            taken.append(message)
            if not isinstance(message, BlockMessage):
                squared_norms = self._average_in_turn(chain(taken, remaining), mean)
                break
        else:
            squared_norms = self._average_by_blocks(cast("list[BlockMessage]", taken), mean)

        if self.is_adaptive:
            with np.errstate(all="ignore"):  # the mean may be zero, or not finite
                ratio = squared_norms / self.workers / _squared_norm(mean)
            ratio = xp.where(ratio < self.workers, ratio, self.workers)  # also replaces NaN
            step = xp.sqrt(ratio)
            mean *= step.astype(mean.dtype)

    def _average_in_turn(self, messages: Iterable[Message], mean: Array) -> Array:
        """Write the plain mean; return the sum of the messages' squared norms if `is_adaptive`."""
        xp = namespace(mean)
        squared_norms = 0

        for source, message in enumerate(messages):
            if isinstance(message, SparseMessage):
                if source == 0:
                    mean[...] = 0
                entries = message.entries(mean)
                entries.add_to(mean)
                if self.is_adaptive:
                    squared_norms += _squared_norm(entries.distinct_values())
                if self.takes_samples and mean.size:
                    stride = mean.size * self.workers // SAMPLED_ENTRIES
                    stride |= 1  # odd, unlike most matrix widths, so that the columns vary
                    self.samples.append(entries.at(xp.arange(0, mean.size, stride)))
            else:
                decoded = message
                if isinstance(message, BlockMessage):  # a non-finite one, which bypassed its memory
                    decoded = xp.empty_like(mean)
                    write_message(message, decoded)
                partial_sum = mean if source > 0 else 0  # saves a pass that fills in zeros
                xp.add(partial_sum, decoded, out=mean)
                if self.is_adaptive:
                    squared_norms += _squared_norm(decoded)
        mean /= self.workers
        return squared_norms

    def _average_by_blocks(self, messages: list[BlockMessage], mean: Array) -> Array:
        """Like `_average_in_turn`, and with the same rounding, but in one pass over `mean`."""
        decoders = [message.decoder(mean) for message in messages]
        squared_norms = [0] * len(messages)

        for part, block, scratch in blocks_with_scratch(mean):
            for source, decode in enumerate(decoders):
                decoded = scratch if source > 0 else block
                decode(part, decoded)
                if self.is_adaptive:
                    squared_norms[source] += _squared_norm(decoded)
                block += decoded if source > 0 else 0  # a sum starts at 0, which turns -0 into 0
            block /= self.workers
        return sum(squared_norms)
