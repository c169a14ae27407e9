"""Reference compressors that treat the layers of a message apart: `each*` and `atomo`.

Each takes one message v (size,) of a stream, with its sender and its number in the stream.
"""

from math import isqrt, prod

import numpy as np

from theory.communication.basic_compressors import atomo
from theory.curves.algorithm import Array, Channel
from theory.curves.channels import BatchedChannel
from theory.curves.draws import Draws, StreamId

LAYER_SHIFT = 32  # a layer draws from the stream whose number has the layer's index above this bit


def each_layer(
    inner: Channel, v: Array, stream: StreamId, sender: int, seq: int, draws: Draws
) -> Array:
    """Return the layers of v, each compressed by `inner` with random numbers of its own."""
    ends = np.cumsum([prod(shape) for shape in stream.shapes], dtype=int)
    compressed = []
    for index, layer in enumerate(np.split(v, ends[:-1])):
        layer_stream = StreamId(stream.bucket, stream.number + (index << LAYER_SHIFT))
        channel = BatchedChannel(inner, layer_stream, np.array([sender]), layer, draws)
        channel.seqs[0] = seq
        compressed.append(channel.send_one(layer[None], 0)[0])
    return np.concatenate(compressed)


def sampled_components(
    rank: int, v: Array, stream: StreamId, sender: int, seq: int, draws: Draws
) -> Array:
    """ATOMO: keep `rank` singular values of each layer whose factors are smaller than itself."""
    side = isqrt(v.size)
    shapes = stream.shapes or ((side, v.size // side),)
    uniform = iter(draws.uniform(stream, np.array([sender]), np.array([seq]), len(shapes))[0, 0])

    result = v.copy()
    start = 0
    for shape in shapes:
        rows = prod(shape[:1])
        columns = prod(shape[1:])
        span = slice(start, start + rows * columns)
        if rank * (rows + columns) < rows * columns:
            result[span] = atomo(v[span].reshape(rows, columns), rank, next(uniform)).ravel()
        start = span.stop
    return result
