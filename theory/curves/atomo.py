"""The reference of ATOMO for one message v (size,) of a stream."""

from math import isqrt, prod

import numpy as np

from theory.communication.basic_compressors import atomo
from theory.curves.algorithm import Array
from theory.curves.draws import Draws, StreamId


def sampled_components(
    rank: int, v: Array, stream: StreamId, sender: int, seq: int, draws: Draws
) -> Array:
    """Keep `rank` singular values of each layer whose factors are smaller than itself."""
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
