"""Coding primitives: bit packing, index coding, stochastic rounding and scaling.

Small integers are packed without padding. Ternary digits are packed five to a byte, which leaves
256 - 3^5 = 13 byte values unused. Scaling by a power of two is exact and brings a vector into the
range of a narrower dtype.

Stochastic rounding to integers or powers of two is unbiased. It uses the same random bits as
`Generator.random` in half the time, or a table built once per process (the recycled dither).

The sorted indices of k out of b entries are stored as a bitmap or in Elias-Fano coding:

Source  Elias, "Efficient storage and retrieval by content and address of static files", J. ACM
        1974;  Fano, "On the number of bits required to implement an associative memory", 1971
Paper   store the l low bits of each index verbatim, and the gaps between the high parts in unary: a
        one for each index, a zero for each step of 2^l
Notation l: `low` = floor(log2(b / k)), the number of low bits
Cost    ceil(k l / 8) + ceil((k + floor((b - 1) / 2^l)) / 8) bytes, or ceil(b / 8) if smaller. The
        size depends only on b and k, so it is not sent. For k << b it is at most 0.6 bits per index
        above the entropy log2 C(b, k)
"""

from collections.abc import Iterator
from functools import cache
from math import gcd
from typing import Any

import numpy as np

from mpiddl.arrays import (
    BLOCK_ENTRIES,
    Array,
    block_slices,
    block_slices_of,
    ceil_div,
    max_abs,
    namespace,
)
from mpiddl.arrays.kernels import fused
from mpiddl.compression.base import BlockDecoder
from mpiddl.compression.blocks import decode_all, per_entry
from mpiddl.compression.draws import CounterGenerator

MAX_PAIRED_BITS = 4  # two such numbers fit a byte; NumPy joins them faster than it fills columns


def uint_dtype(bits: int) -> str:
    """Return the unsigned dtype that holds `bits` bits, at most 16."""
    return "uint8" if bits <= 8 else "uint16"


def _overlaps(bits: int) -> Iterator[tuple[int, int, int]]:
    """Yield (number, byte, left shift) for each overlap of a number with a byte in a group.

    A group is the shortest run of numbers that ends on a byte boundary.
    """
    for number in range(8 // gcd(8, bits)):
        for byte in range(number * bits // 8, ceil_div((number + 1) * bits, 8)):
            yield number, byte, 8 * (byte + 1) - (number + 1) * bits


def padded_rows(values: Array, size: int) -> Array:
    """Reshape `values` (n,) into rows of `size`, padding with the last value."""
    if missing := -values.size % size:
        padded = namespace(values).empty(values.size + missing, values.dtype)
        padded[:-missing] = values
        padded[-missing:] = values[-1:]
        values = padded
    return values.reshape(-1, size)


def _shifted(values: Array, left: int) -> Array:
    if not left:
        return values
    return values << left if left > 0 else values >> -left


def unpacked_buffer(packed: Array, bits: int, b: int) -> Array:
    """Return a buffer for `b` numbers of `uint_dtype(bits)`; `packed` itself if `bits` is 8."""
    return packed if bits == 8 else namespace(packed).empty(b, uint_dtype(bits))


def pack(numbers: Array, bits: int, packed: Array) -> None:
    """Write `numbers` (b,), of type `uint_dtype(bits)`, into `packed` uint8 (ceil(b bits / 8),).

    If `bits` > 8, the low bytes of all numbers come first, followed by the high bits.
    """
    xp = namespace(numbers)
    size = 8 // gcd(8, bits)
    b = numbers.size

    if bits > 8:
        packed[:b] = numbers
        pack((numbers >> 8).astype("uint8"), bits - 8, packed[b:])
        return
    if bits in (1, 8):
        if numbers is not packed:
            packed[...] = numbers if bits == 8 else xp.packbits(numbers)
        return

    if xp is np and b > BLOCK_ENTRIES:
        for part in block_slices(b):
            pack(numbers[part], bits, packed[_byte_span(part, bits)])
        return

    groups = padded_rows(numbers, size)
    if xp is np and bits <= MAX_PAIRED_BITS:
        pack(_join_pairs(groups.ravel(), bits), 2 * bits, packed)
        return
    table = xp.zeros((len(groups), size * bits // 8), "uint8")
    _pack(xp, *_columns(groups), *_columns(table), bits=bits)
    packed[...] = table.reshape(-1)[: packed.size]


def unpack(packed: Array, bits: int, b: int) -> Array:
    """Return the `b` numbers that `pack` wrote, of type `uint_dtype(bits)`."""
    xp = namespace(packed)
    size = 8 // gcd(8, bits)
    if bits > 8:
        return packed[:b] | unpack(packed[b:], bits - 8, b).astype("uint16") << 8
    if bits in (1, 8):
        return (packed if bits == 8 else xp.unpackbits(packed))[:b]
    if xp is np and bits <= MAX_PAIRED_BITS:
        return _split_pairs(unpack(packed, 2 * bits, ceil_div(b, 2)), bits)[:b]
    groups = padded_rows(packed, size * bits // 8)
    table = xp.zeros((len(groups), size), "uint8")
    _unpack(xp, *_columns(table), *_columns(groups), bits=bits)
    return table.reshape(-1)[:b] & (2**bits - 1)


def unpack_block(packed: Array, bits: int, b: int, part: slice) -> Array:
    """Return ``unpack(packed, bits, b)[part]``; `part` must start at a multiple of 8."""
    if bits > 8:
        return packed[part] | unpack_block(packed[b:], bits - 8, b, part).astype("uint16") << 8
    return unpack(packed[_byte_span(part, bits)], bits, part.stop - part.start)


def _byte_span(part: slice, bits: int) -> slice:
    """Return the bytes that hold the numbers `part`, of at most 8 `bits` each."""
    return slice(part.start * bits // 8, ceil_div(part.stop * bits, 8))


def _join_pairs(numbers: Array, bits: int) -> Array:
    """Return first << `bits` | second, uint8 (m,), for the pairs in `numbers`, uint8 (2 m,)."""
    pairs = numbers.astype("uint8", copy=False).view("<u2")  # first + 256 second
    joined = pairs * (1 + (256 << bits))  # adds first << bits to the high byte
    joined >>= 8
    return joined.astype("uint8")


def _split_pairs(joined: Array, bits: int) -> Array:
    """Invert `_join_pairs`."""
    pairs = joined.astype("<u2")
    pairs *= 1 + (256 << bits)  # a second copy, which the shift moves to the high byte
    pairs >>= bits
    pairs &= 0x0101 * (2**bits - 1)
    return pairs.view("uint8")


def _columns(table: Array) -> list[Array]:
    return [table[:, column] for column in range(table.shape[1])]


@fused  # one kernel on a GPU
def _pack(xp: Any, *columns: Array, bits: int) -> None:
    """Fill the bytes of each group; `columns` are its numbers, then its zeroed bytes."""
    packed = list(columns[8 // gcd(8, bits) :])
    for number, byte, left in _overlaps(bits):
        packed[byte] |= _shifted(columns[number], left).astype("uint8")


@fused
def _unpack(xp: Any, *columns: Array, bits: int) -> None:
    """Invert `_pack`, leaving stray bits above the lowest `bits` of each number."""
    numbers = list(columns[: 8 // gcd(8, bits)])
    for number, byte, left in _overlaps(bits):
        numbers[number] |= _shifted(columns[len(numbers) + byte], -left)


def look_up(table: Array, packed: Array, out: Array) -> None:
    """Fill `out` (b,) with the rows of `table` (.., m) indexed by the bytes `packed`."""
    xp = namespace(out)
    size = table.shape[1]
    n_rows = out.size // size
    rows = out[: n_rows * size].reshape(n_rows, size)
    if xp is np:
        for start in range(0, n_rows, BLOCK_ENTRIES):  # NumPy copies the indices as int64
            part = slice(start, min(start + BLOCK_ENTRIES, n_rows))
            table.take(packed[part], axis=0, out=rows[part], mode="clip")  # "clip" is unbuffered
    else:
        xp.take(table, packed[:n_rows], axis=0, out=rows)
    if rest := out.size % size:
        out[-rest:] = table[packed[n_rows : n_rows + 1]][0, :rest]


def _table_decoder(table: Array, packed: Array) -> BlockDecoder:
    """Return the decoder that does `look_up` by blocks, which may start within a row."""
    size = table.shape[1]

    def decode(part: slice, out: Array) -> None:
        byte, skipped = divmod(part.start, size)
        if skipped:
            head = table[packed[byte], skipped : skipped + out.size]
            out[: head.size] = head
            out = out[head.size :]
            byte += 1
        look_up(table, packed[byte:], out)

    return decode


def write_signs(minus: Array, part: slice, packed: Array) -> None:
    """Pack the sign bits `minus` of the block `part` into the vector's bit array `packed`."""
    packed[part.start // 8 : ceil_div(part.stop, 8)] = namespace(minus).packbits(minus)


def sign_decoder(packed: Array, ends: Array) -> BlockDecoder:
    """Return the decoder that writes ends[bit], `ends` (2,), for every bit of `packed`."""
    xp = namespace(packed)
    if xp is np and packed.size <= 256:  # no longer than the table
        values = ends.take(np.unpackbits(packed))
        return lambda part, out: np.copyto(out, values[part])
    bits_of_all_bytes = xp.unpackbits(xp.arange(256).astype("uint8"))
    return _table_decoder(ends[bits_of_all_bytes.astype("int64")].reshape(256, 8), packed)


MAX_BROADCAST = 512  # indices; for more, NumPy is faster bit by bit than along short rows


def _index_layout(b: int, k: int) -> tuple[int, int, int]:
    """Return l and the byte sizes of the low and high parts; l = 0 means a bitmap."""
    low = (b // k).bit_length() - 1 if k else 0
    low_bytes = ceil_div(k * low, 8)
    high_bytes = ceil_div(k + (b - 1 >> low), 8)
    bitmap = ceil_div(b, 8)
    is_smaller = low and low_bytes + high_bytes < bitmap
    return (low, low_bytes, high_bytes) if is_smaller else (0, 0, bitmap)


def uses_bitmap(b: int, k: int) -> bool:
    """Return whether `k` > 0 indices out of `b` are stored as a bitmap."""
    low, _, _ = _index_layout(b, k)
    return not low


def index_nbytes(b: int, k: int) -> int:
    """Return the size in bytes of `k` encoded indices out of `b`."""
    return sum(_index_layout(b, k)[1:]) if k else 0


def write_indices(chosen: Array, b: int, packed: Array) -> int:
    """Encode sorted indices `chosen` (k,) below `b` into uint8 `packed`; return the bytes used."""
    xp = namespace(chosen)
    k = chosen.size
    if not k:
        return 0

    low, low_bytes, high_bytes = _index_layout(b, k)
    bits = xp.zeros(8 * (low_bytes + high_bytes), "uint8")
    high_bits = bits[8 * low_bytes :]
    high_bits[_unary_positions(xp, chosen, low) if low else chosen] = 1

    if xp is np and k > MAX_BROADCAST:
        low_parts = chosen.astype(np.min_scalar_type(2**low - 1))
        for place in range(low):
            bits[place : k * low : low] = low_parts >> place & 1
    elif low:
        _low_bits(xp, chosen[:, None], low, bits[: k * low].reshape(k, low))

    packed[: low_bytes + high_bytes] = xp.packbits(bits)
    return low_bytes + high_bytes


def read_indices(packed: Array, b: int, k: int, may_repeat: bool = False) -> Array:
    """Decode `k` sorted indices below `b` from `packed`, uint8 (index_nbytes(b, k),).

    With `may_repeat`, the last index may have been written several times.
    """
    xp = namespace(packed)
    if not k:
        return xp.arange(0)

    low, low_bytes, _ = _index_layout(b, k)
    bits = xp.unpackbits(packed)
    if not low:
        return _set_bit_positions(bits, k, may_repeat)

    ones = _set_bit_positions(bits[8 * low_bytes :], k)
    bits = bits[: k * low].reshape(k, low)
    if xp is np and k > MAX_BROADCAST:
        low_parts = np.zeros(k, np.min_scalar_type(-(2**low)))  # signed, like the indices
        for place in reversed(range(low)):
            low_parts += low_parts
            low_parts += bits[:, place].view("int8")
    else:
        low_parts = _place_values(xp, bits, low).sum(axis=1)
    return _join_high_low(xp, ones, low_parts, low)


def _set_bit_positions(bits: Array, k: int, may_repeat: bool = False) -> Array:
    """Return the positions of the `k` ones in `bits`; a device need not report their number.

    With `may_repeat` there can be fewer, and the last position fills the rest.
    """
    xp = namespace(bits)
    if xp is np:
        ones = np.flatnonzero(bits.view(bool))  # several times as fast as on uint8
        return np.pad(ones, (0, k - ones.size), "edge") if may_repeat and ones.size < k else ones
    counts = xp.cumsum(bits, dtype="int64")
    ranks = xp.minimum(xp.arange(k), counts[-1:] - 1) if may_repeat else xp.arange(k)
    return xp.searchsorted(counts, ranks, side="right")


@fused
def _unary_positions(xp: Any, indices: Array, low: int) -> Array:
    return (indices >> low) + xp.arange(indices.size)


@fused
def _low_bits(xp: Any, numbers: Array, low: int, bits: Array) -> None:
    bits[...] = numbers >> xp.arange(low) & 1


@fused
def _place_values(xp: Any, bits: Array, low: int) -> Array:
    return bits.astype("int64") << xp.arange(low)


@fused
def _join_high_low(xp: Any, ones: Array, low_parts: Array, low: int) -> Array:
    return (ones - xp.arange(ones.size) << low) + low_parts


DITHER_PERIOD = 2**16


def _random_uints(generator: Any, size: int, dtype: Any) -> Any:
    """Return `size` random unsigned integers of the same width as `dtype`."""
    width = np.dtype(dtype).itemsize
    if isinstance(generator, CounterGenerator):
        return generator.bits(size, f"uint{8 * width}")
    raw = generator.integers(0, 2**64 - 1, ceil_div(size * width, 8), np.uint64, endpoint=True)
    return raw.view(f"uint{8 * width}")[:size]


def _exact_dither(generator: Any, b: int, dtype: Any, levels: int) -> Iterator[Any]:
    """Yield `b` uniform numbers in [levels, levels + 1), block by block."""
    if isinstance(generator, CounterGenerator):
        for part in block_slices(b) if generator.xp is np else [slice(0, b)]:
            size = part.stop - part.start
            yield generator.random(size, dtype, _fraction_bits(dtype, levels), levels)
        return

    bits = _fraction_bits(dtype, levels)
    scratch = np.empty(min(b, BLOCK_ENTRIES), dtype)
    for part in block_slices(b):
        raw = _random_uints(generator, part.stop - part.start, dtype)
        raw >>= 8 * raw.itemsize - bits
        numbers = scratch[: raw.size]
        numbers[...] = raw.view(f"int{8 * raw.itemsize}")
        numbers *= 2.0**-bits
        numbers += levels
        yield numbers


def _recycled_dither(generator: Any, b: int, dtype: Any, levels: int) -> Iterator[Any]:
    """Like `_exact_dither`, but read each block from a random offset in the dither table."""
    if isinstance(generator, CounterGenerator):  # a table saves a device nothing
        yield from _exact_dither(generator, b, dtype, levels)
        return
    table = _dither_table(np.dtype(dtype), levels)
    spans = [*block_slices(b)]
    for part, start in zip(spans, generator.integers(DITHER_PERIOD, size=len(spans)), strict=True):
        yield table[start : start + part.stop - part.start]


@cache
def _dither_table(dtype: Any, levels: int) -> Any:
    """Return a periodic table of shuffled, equally spaced numbers in [levels, levels + 1)."""
    bits = min(DITHER_PERIOD.bit_length() - 1, _fraction_bits(dtype, levels))
    order = np.random.Generator(np.random.SFC64(0)).permutation(DITHER_PERIOD) % 2**bits
    repeated = np.resize(order, DITHER_PERIOD + BLOCK_ENTRIES).astype(dtype)
    return levels + repeated * dtype.type(2.0**-bits)


def _fraction_bits(dtype: Any, levels: int) -> int:
    """Return the number of fraction bits that `dtype` has for values up to 2 levels + 1."""
    return np.finfo(dtype).nmant - levels.bit_length()


DITHERS = {"exact": _exact_dither, "recycled": _recycled_dither}
"""Sources of random numbers for stochastic rounding."""


def round_stochastically(
    v: Array, unit: Array, draws: Iterator[Any], out: Array, bucket: int = 1
) -> None:
    """Round levels + `v` (b,) / `unit` stochastically to integers <= 2 levels + 1 in `out`.

    Requires |v| <= levels * unit up to rounding. `unit` has one value, or one for every `bucket`
    entries: a normal float, or NaN where `v` is not finite. `draws` comes from `DITHERS` for these
    levels; its values are coarse enough to add to integers exactly, so zeros stay zero.
    """
    xp = namespace(v)
    kernel = _round if xp is np else _round_by_unit
    scale = (1 / unit).astype(v.dtype, copy=False) if xp is np else unit
    scratch = xp.empty(min(v.size, BLOCK_ENTRIES), v.dtype)

    start = 0
    with np.errstate(invalid="ignore", over="ignore"):
        for dither in draws:
            part = slice(start, start + dither.size)
            start = part.stop
            factor = per_entry(scale, bucket, part)
            kernel(xp, v[part], factor, xp.asarray(dither), scratch[: dither.size], out[part])

    if start != v.size:
        raise ValueError(f"{v.size} entries need as many random numbers, got {start}")


def _round(xp: Any, v: Array, scale: Array, dither: Array, scratch: Array, out: Array) -> None:
    xp.multiply(v, scale, out=scratch)
    scratch += dither
    out[...] = scratch


@fused
def _round_by_unit(
    xp: Any, v: Array, unit: Array, dither: Array, scratch: Array, out: Array
) -> None:
    """Like `_round` with 1 / `unit`, which a GPU would flush to zero for the largest units."""
    shrink = xp.where(unit > 1, 0.25, 1.0).astype(v.dtype)  # exact, and 4 / unit is never subnormal
    _round(xp, v * shrink, (1 / (unit * shrink)).astype(v.dtype), dither, scratch, out)


def round_to_powers(v: Array, generator: Any) -> Array:
    """Round one block `v` (b,) stochastically to powers of two; return the high bits, (b,).

    The result holds the sign and the biased exponent: 0 for zero, 1 for the smallest normal number.
    Adding random bits to the mantissa carries into the exponent with the required probability.
    """
    mantissa_bits = np.finfo(v.dtype).nmant
    raw = _random_uints(generator, v.size, v.dtype)
    namespace(raw).invert(raw, out=raw)  # equivalent to `Generator.random() < probability`
    raw >>= 8 * raw.itemsize - mantissa_bits
    bits = namespace(v).asarray(raw)
    bits += v.view(raw.dtype)
    bits >>= mantissa_bits
    return bits


def max_exponent(v: Array) -> Array:
    """Return e, int32, such that the largest magnitude of `v` (b,), b > 0, is in [2^(e-1), 2^e).

    If an entry is not finite, return the dtype's maximum exponent so that no other entry overflows.
    """
    xp = namespace(v)
    peak = max_abs(v)
    return xp.where(xp.isfinite(peak), xp.frexp(peak)[1], np.finfo(v.dtype).maxexp).astype("int32")


def ldexp(v: Array, power: Array, out: Array) -> None:
    """Write `v` (b,) times 2^power to `out` (b,), in two steps because 2^power may overflow."""
    _scale(namespace(v), v, np.int32(power) if isinstance(power, int) else power, out)


@fused
def _scale(xp: Any, v: Array, power: Array, out: Array) -> None:
    half = power >> 1
    for step in (half, power - half):
        xp.multiply(v, xp.ldexp(v.dtype.type(1), step), out=out)
        v = out


TRITS_PER_BYTE = 5  # a trit is a ternary digit


def write_trits(numbers: Array, packed: Array) -> None:
    """Pack the ternary digits `numbers`, uint8 (b,), b > 0, least significant digit first."""
    for part in block_slices_of(numbers, TRITS_PER_BYTE):
        groups = padded_rows(numbers[part], TRITS_PER_BYTE)
        first = part.start // TRITS_PER_BYTE
        _pack_trits(namespace(packed), packed[first : first + len(groups)], *_columns(groups))


@fused
def _pack_trits(xp: Any, packed: Array, *digits: Array) -> None:
    packed[...] = digits[-1]
    for digit in reversed(digits[:-1]):
        packed[...] = packed * 3 + digit


def read_trits(packed: Array, scale: Array, out: Array) -> None:
    """Overwrite `out` (b,) with minus `scale` (1,) for 0, zero for 1 and `scale` for 2."""
    decode_all(trit_decoder(packed, scale, out.dtype), out)


def trit_decoder(packed: Array, scale: Array, dtype: Any) -> BlockDecoder:
    """Return the decoder that does `read_trits` by blocks."""
    xp = namespace(packed)
    digits = xp.arange(256)[:, None] // 3 ** xp.arange(TRITS_PER_BYTE) % 3
    return _table_decoder((digits - 1).astype(dtype) * scale, packed)
