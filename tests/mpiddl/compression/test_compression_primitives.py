"""Compression primitives: blockwise processing, bit packing, dithering and top-k selection."""

import numpy as np
import pytest

from mpiddl.arrays import BLOCK_ENTRIES, Purpose, block_slices, l2_norm, max_abs, random_stream
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.blocks import decode_all
from mpiddl.compression.coding import (
    DITHER_PERIOD,
    DITHERS,
    ldexp,
    look_up,
    max_exponent,
    pack,
    round_stochastically,
    sign_decoder,
    uint_dtype,
    unpack,
    write_signs,
)
from mpiddl.compression.sparse import SAMPLE_SIZE, topk_indices
from mpiddl.errors import ConfigurationError


@pytest.mark.parametrize("b", [0, 1, BLOCK_ENTRIES, 2 * BLOCK_ENTRIES + 5])
@pytest.mark.parametrize("of", [1, 8, 2048, 60_000, 200_000])
def test_blocks_are_aligned_and_cover_the_vector(b, of):
    found = [*block_slices(b, of)]
    assert sum(part.stop - part.start for part in found) == b
    assert all(part.start % of == 0 for part in found)
    assert all(one.stop == other.start for one, other in zip(found, found[1:], strict=False))


@pytest.mark.sampled
@pytest.mark.parametrize("bits", range(1, 17))
@pytest.mark.parametrize("b", [0, 1, 8, 37])
def test_bit_packing_is_contiguous_and_round_trips(bits, b):
    numbers = np.random.default_rng(bits).integers(0, 2**bits, b).astype(uint_dtype(bits))
    packed = np.full(-(-b * bits // 8), 0xAB, np.uint8)
    pack(numbers, bits, packed)
    if bits > 8:  # the low bytes come first
        assert np.array_equal(packed[:b], numbers & 255)
    rest, width = (numbers >> 8, bits - 8) if bits > 8 else (numbers, bits)
    written = "".join(f"{number:0{width}b}" for number in rest)
    assert "".join(f"{byte:08b}" for byte in packed[b * (bits > 8) :]).startswith(written)
    assert np.array_equal(unpack(packed, bits, b), numbers)


@pytest.mark.parametrize("b", [0, 1, 8, 37])
def test_signs_round_trip(b):
    v, out = np.random.default_rng(0).standard_normal(b), np.empty(b)
    packed = np.empty(-(-b // 8), np.uint8)
    write_signs(v < 0, slice(0, b), packed)
    decode_all(sign_decoder(packed, np.array([2.0, -3.0])), out)
    assert np.array_equal(out, np.where(v < 0, -3.0, 2.0))
    look_up(np.arange(256.0)[:, None], packed, tail := np.empty(packed.size))
    assert np.array_equal(tail, packed)


def test_norms_neither_overflow_nor_underflow():
    v = np.random.default_rng(0).standard_normal(BLOCK_ENTRIES + 9)
    for scale in (1e-300, 1.0, 1e300):
        assert l2_norm(v * scale) == pytest.approx(np.linalg.norm(v) * scale, rel=1e-12)
        assert max_abs(v * scale) == np.abs(v * scale).max()
    v[7] = np.inf
    assert np.isnan(l2_norm(v))
    assert np.isnan(max_abs(v))


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_scaling_by_powers_of_two_is_exact(dtype):
    v = np.array([3.0, -0.1], dtype)
    for power in (-100, 0, 101):
        far, back = v * dtype(2.0**power), np.empty_like(v)
        assert max_exponent(far) == power + 2
        ldexp(far, -max_exponent(far), back)
        assert np.array_equal(back, v / 4)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("dither", DITHERS)
@pytest.mark.parametrize(("dtype", "levels"), [(np.float32, 1), (np.float32, 127), (np.float64, 4)])
def test_stochastic_rounding_is_unbiased_and_preserves_integers(dither, dtype, levels):
    v = np.linspace(-levels, levels, 2001).astype(dtype)
    v[1000] = 0
    turns = 4000
    generator, total = random_stream(0, Purpose.COMPRESSION), np.zeros(v.size)
    for _ in range(turns):
        draws = DITHERS[dither](generator, v.size, dtype, levels)
        round_stochastically(v, dtype(1), draws, numbers := np.empty(v.size, np.uint8))
        rounded = numbers.astype(float) - levels
        assert np.abs(rounded - v).max() < 1 + 1e-4
        total += rounded
    error = total / turns - v
    assert np.abs(error).max() < 5 * 0.5 / np.sqrt(turns)
    assert error[[0, 1000, -1]].tolist() == [0, 0, 0]


def test_recycled_dither_is_equally_spaced_with_a_random_offset():
    drawn = np.concatenate(
        [*DITHERS["recycled"](random_stream(0, Purpose.NOISE), DITHER_PERIOD, np.float32, 1)]
    )
    assert np.array_equal(
        np.sort(drawn), 1 + np.arange(DITHER_PERIOD, dtype=np.float32) / DITHER_PERIOD
    )
    again = next(DITHERS["recycled"](random_stream(1, Purpose.NOISE), 8, np.float32, 1))
    assert not np.array_equal(again, drawn[:8])


def test_unknown_dither_is_rejected():
    with pytest.raises(ConfigurationError, match="use qsgd:3,dither=recycled"):
        compressors.parse("qsgd:3,dither=none")


def sorted_largest(v, k):
    magnitude = np.where(np.isnan(v), np.inf, np.abs(v))
    return np.sort(np.argsort(-magnitude, kind="stable")[:k])


@pytest.mark.parametrize("k", [1, 100, 5000, 5 * SAMPLE_SIZE])
def test_topk_with_a_sampled_threshold_is_exact(k):
    rng = np.random.default_rng(k)
    v = rng.standard_normal(6 * SAMPLE_SIZE).astype(np.float32)
    ties, bad, sparse = np.round(v), v.copy(), np.zeros_like(v)
    bad[[3, 70_000]] = np.nan, -np.inf
    sparse[:50] = 1.0  # most of the largest are zeros
    rising = np.arange(v.size, dtype=np.float32)
    unlike = v.copy()
    unlike[:: v.size // SAMPLE_SIZE | 1] *= 1e6  # only the sampled entries are large
    for one in (v, ties, bad, sparse, rising, unlike):
        assert np.array_equal(topk_indices(one, k), sorted_largest(one, k))


def roundtrip(compressor, v):
    """Return `v` after compression and decompression."""
    payload, out = (
        np.zeros(compressor.wire_format(v.size, v.dtype).nbytes, np.uint8),
        np.empty_like(v),
    )
    used = compressor.encode(v, payload, MessageKey(0, 0, 0))
    compressor.decode(payload[:used], out, MessageKey(0, 0, 0))
    return out


@pytest.mark.parametrize("name", ["sign", "onebit", "qsgd:7", "natural", "terngrad"])
def test_multi_block_vectors_keep_their_signs(name):
    """Elementwise quantizers encode the last, partial block like the first."""
    compressor, b = compressors.parse(name), 2 * BLOCK_ENTRIES + 13
    v = np.resize(np.array([1.0, -1.0, -1.0], np.float32), b)
    v[-2] = -2000.0
    out = roundtrip(compressor, v)
    assert not (out * v < 0).any()
    assert out[-2] < 0


def test_int8_compresses_blocks_independently():
    compressor, v = (
        compressors.parse("int8:3000"),
        np.random.default_rng(0).standard_normal(BLOCK_ENTRIES + 13),
    )
    parts_of = [v[start : start + 3000] for start in range(0, v.size, 3000)]
    assert np.array_equal(
        roundtrip(compressor, v), np.concatenate([roundtrip(compressor, one) for one in parts_of])
    )


@pytest.mark.parametrize("options", ["1", "4", "127", "300,bucket=100"])
def test_elias_matches_qsgd_in_fewer_bytes(options):
    compressor, same = compressors.parse(f"elias:{options}"), compressors.parse(f"qsgd:{options}")
    v = np.random.default_rng(0).standard_normal(5000) ** 3
    assert np.array_equal(roundtrip(compressor, v), roundtrip(same, v))
    buffer = np.zeros(compressor.wire_format(v.size, v.dtype).nbytes, np.uint8)
    assert compressor.encode(v, buffer, MessageKey(0, 0, 0)) < same.encode(
        v, buffer, MessageKey(0, 0, 0)
    )


def test_each_bucket_has_its_own_norm():
    compressor, v = compressors.parse("qsgd:1,bucket=4"), np.zeros(10)
    v[[1, 6, 9]] = 1.0, -1e9, 1e-9
    assert np.array_equal(roundtrip(compressor, v), v)  # a lone entry equals the bucket norm
    assert compressor.error_bound(10) == compressors.parse("qsgd:1").error_bound(4)


@pytest.mark.parametrize("bucket", [-1, 2.5, "many"])
def test_invalid_bucket_size_is_rejected(bucket):
    with pytest.raises(ConfigurationError, match="use qsgd:7,bucket=512"):
        compressors.parse(f"qsgd,bucket={bucket}".replace(",", ":", 1))
