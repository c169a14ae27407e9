"""Top-k of a long host vector for a large k, block by block.

The indices then travel as a bitmap. As an array of int64, they would take more memory than the
vector itself. The payload is the one that sparse.py writes: k values, then the bitmap.

Idea    A sample gives two bounds on the k-th largest magnitude. One pass counts the entries above
        them and collects the few in between, and a second pass writes the payload.
"""

from collections.abc import Iterator
from math import sqrt
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array, block_slices, blocks_with_scratch, ceil_div

MIN_ENTRIES = 2**21  # a shorter vector is faster with an array of indices
SAMPLE_SIZE = 2**16  # about 2 % of the entries then lie between the bounds
MARGIN = 5  # standard deviations of the threshold's position in the sample


class Cutoff(NamedTuple):
    """The k largest entries are those above `magnitude`, and the first `ties` that equal it."""

    magnitude: float
    ties: int


def find_cutoff(v: Array, k: int) -> Cutoff | None:
    """Return the cutoff of the `k` largest |v|, or None if the sample was not representative."""
    low, high = _bounds(v, k)
    above_high = 0
    at_least_high = 0
    at_least_low = 0
    between = []
    for _, _, magnitudes in _blocks_with_magnitudes(v):
        is_below_high = magnitudes < high
        above_high += int(np.count_nonzero(magnitudes > high))
        at_least_high += magnitudes.size - int(np.count_nonzero(is_below_high))
        at_least_low += int(np.count_nonzero(magnitudes >= low))
        between.append(magnitudes.compress(is_below_high & (magnitudes > low)))

    if not above_high < k <= at_least_low:
        return None
    if k <= at_least_high:
        return Cutoff(high, ties=k - above_high)

    candidates = np.concatenate(between)
    missing = k - at_least_high
    if missing > candidates.size:
        return Cutoff(low, ties=missing - candidates.size)
    candidates.partition(-missing)
    magnitude = candidates[-missing]
    return Cutoff(magnitude, ties=missing - int(np.count_nonzero(candidates > magnitude)))


def _bounds(v: Array, k: int) -> tuple[float, float]:
    stride = v.size // SAMPLE_SIZE | 1  # odd, unlike most matrix widths
    sample = np.sort(np.fmin(np.abs(v[::stride]), np.inf))
    position = sample.size * (v.size - k) // v.size
    margin = int(MARGIN * sqrt(sample.size) / 2)
    low = sample[position - margin] if position >= margin else 0.0
    high = sample[position + margin] if position + margin < sample.size else np.inf
    return low, high


def _blocks_with_magnitudes(v: Array) -> Iterator[tuple[slice, Array, Array]]:
    for part, block, magnitudes in blocks_with_scratch(v):
        np.abs(block, out=magnitudes)
        if np.isnan(magnitudes.max()):
            magnitudes[np.isnan(magnitudes)] = np.inf
        yield part, block, magnitudes


def encode(v: Array, k: int, cutoff: Cutoff, payload: Array) -> int:
    """Write the `k` entries of `v` (b,) that reach `cutoff`; return the bytes used."""
    values, bitmap = _fields(payload, k, like=v)
    ties_left = cutoff.ties
    start = 0
    for part, block, magnitudes in _blocks_with_magnitudes(v):
        is_selected = magnitudes > cutoff.magnitude
        if ties_left:
            ties = np.flatnonzero(magnitudes == cutoff.magnitude)[:ties_left]
            is_selected[ties] = True
            ties_left -= ties.size

        indices = np.flatnonzero(is_selected)
        values[start : start + indices.size] = block.take(indices)
        bitmap[_bytes_of(part)] = np.packbits(is_selected)
        start += indices.size
    return int(values.nbytes + bitmap.nbytes)


def decode(payload: Array, k: int, out: Array) -> None:
    """Scatter the `k` entries of `payload` into `out` (b,); the other entries become 0."""
    values, bitmap = _fields(payload, k, like=out)
    start = 0
    for part in block_slices(out.size):
        indices = np.flatnonzero(np.unpackbits(bitmap[_bytes_of(part)]).view(bool))
        block = out[part]
        block[...] = 0
        block[indices] = values[start : start + indices.size]
        start += indices.size


def _fields(payload: Array, k: int, like: Array) -> tuple[Array, Array]:
    end = k * like.itemsize
    return payload[:end].view(like.dtype), payload[end : end + ceil_div(like.size, 8)]


def _bytes_of(part: slice) -> slice:
    return slice(part.start // 8, ceil_div(part.stop, 8))
