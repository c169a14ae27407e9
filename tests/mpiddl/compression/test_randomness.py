"""Randomized compressors: unbiasedness, variance and independence across senders."""

import sys

import numpy as np
import pytest

from mpiddl.arrays import Purpose, random_stream
from mpiddl.compression import MessageKey, Unbiased, compressors
from mpiddl.compression.atomo import Atomo
from mpiddl.compression.fp16 import Half
from mpiddl.compression.qsgd import QSGD
from mpiddl.compression.randk import RandK
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from tests.silent import SILENT

B, DRAWS = 24, 4000
COMPRESSORS = [
    *(compressors.parse(name) for name in compressors if name not in SILENT),
    *(RandK(0.3), RandK(0.3, "shared"), QSGD(1), QSGD(2), QSGD(3), QSGD(300), Atomo(1)),
]
UNBIASED = [
    compressor for compressor in COMPRESSORS if isinstance(compressor.error_bound(B), Unbiased)
]
unbiased = pytest.mark.parametrize("compressor", UNBIASED, ids=str)


def roundtrip(compressor, v, sender=0, turn=0):
    """Return v after compression and decompression."""
    payload, key = (
        np.empty(compressor.wire_format(v.size, v.dtype).nbytes, np.uint8),
        MessageKey(5, sender, 0, turn),
    )
    used = compressor.encode(v, payload, key)
    out = np.empty_like(v)
    compressor.decode(payload[:used], out, key)
    return out


def vector(b=B, dtype=np.float64):
    v = np.random.default_rng(1).standard_normal(b).astype(dtype)
    v[0], v[1] = 0, 0.1
    return v


def worst_z(compressor, v, times=DRAWS):
    """Return by how many standard errors the mean of many draws misses v, at most."""
    draws = np.array([roundtrip(compressor, v, turn=turn) for turn in range(times)], np.float64)
    se = draws.std(axis=0) / np.sqrt(times) + 1e-6 * np.abs(v)  # allow for rounding error
    return np.abs((draws.mean(axis=0) - v)[v != 0] / se[v != 0]).max()


@pytest.mark.slow
@pytest.mark.sampled
@unbiased
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_compressor_is_unbiased(compressor, dtype):
    assert worst_z(compressor, vector(dtype=dtype)) < 4.5


@pytest.mark.parametrize("seed", [0, np.int64(7), 2**32 - 1, 2**32, 2**130, [1, 2]])
@pytest.mark.parametrize("key", [(), (0,), (3, np.int64(0), 2**32 - 1), (1, np.int64(2**32))])
def test_a_stream_and_its_children_are_numpys_for_that_spawn_key(seed, key):
    sequence = np.random.SeedSequence(seed, spawn_key=(int(Purpose.NOISE), *key))
    expected = np.random.Generator(np.random.SFC64(sequence))
    stream = random_stream(seed, Purpose.NOISE, *key)
    assert stream.random() == expected.random()
    assert stream.spawn(1)[0].random() == expected.spawn(1)[0].random()


def test_every_key_field_changes_the_random_stream():
    key = MessageKey(5, 1, 1, sequence=1, shard=1, depth=1)
    names = ("seed", "bucket", "sequence", "shard", "depth")
    others = [key, *(key._replace(**{name: 2}) for name in names)]
    neighbour = key._replace(sender=2)
    assert len({one.sender_rng().integers(2**62) for one in [*others, neighbour]}) == 7
    assert len({one.shared_rng().integers(2**62) for one in others}) == 6
    assert neighbour.shared_rng().integers(2**62) == key.shared_rng().integers(2**62)


@pytest.mark.slow
def test_nested_compressors_use_independent_random_streams():
    """Reusing a stream would select some entries more often than others."""
    compressor = compressors.parse("randk:0.5*randk:0.5*randk:0.5")
    assert worst_z(compressor, vector(8), 400) < 4.5


@pytest.mark.slow
@pytest.mark.parametrize("compressor", [TopK(0.3), ScaledSign()], ids=str)
def test_bias_is_detected(compressor):
    assert worst_z(compressor, vector()) > 100


def mean_error2(compressor, v, senders, draws=1000):
    """Return mean and standard error, over draws, of |mean over senders of C(v) - v|^2 / |v|^2."""
    found = [
        (
            (np.mean([roundtrip(compressor, v, i, turn) for i in range(senders)], axis=0) - v) ** 2
        ).sum()
        for turn in range(draws)
    ]
    return np.mean(found) / (v @ v), np.std(found) / np.sqrt(draws) / (v @ v)


@pytest.mark.slow
@unbiased
def test_errors_of_independent_senders_average_out(compressor):
    quality, n = compressor.error_bound(B), 5
    mean, se = mean_error2(compressor, vector(), n, draws=400)
    assert mean - 4 * se <= quality.omega / (n if quality.independent else 1) + 1e-12


@pytest.mark.slow
@pytest.mark.parametrize("ratio", [0.1, 0.5])
def test_shared_mask_errors_are_dependent_and_do_not_average_out(ratio):
    shared, private = RandK(ratio, "shared"), RandK(ratio)
    assert private.error_bound(B).independent
    assert not shared.error_bound(B).independent
    mean, se = mean_error2(shared, vector(), 5, draws=400)
    assert mean - 4 * se > 2 * shared.error_bound(B).omega / 5  # the bound under independence


@pytest.mark.slow
@pytest.mark.parametrize("compressor", [RandK(0.1), RandK(0.5), RandK(0.5, "shared")], ids=str)
def test_randk_attains_its_variance_bound_on_every_vector(compressor):
    omega = compressor.error_bound(B).omega
    for v in (np.ones(B), -np.ones(B)):
        assert ((roundtrip(compressor, v) - v) ** 2).sum() == pytest.approx(omega * B, rel=1e-14)
    mean, se = mean_error2(compressor, vector(), 1)
    assert abs(mean - omega) <= 4.5 * se + 1e-12


@pytest.mark.slow
@pytest.mark.parametrize("b", [1, 4, 25, 100])
def test_one_level_qsgd_attains_its_variance_bound_on_equal_magnitudes(b):
    v = np.where(np.arange(b) % 2, 1.0, -1.0)
    mean, se = mean_error2(QSGD(1), v, 1)
    assert abs(mean - QSGD(1).error_bound(b).omega) <= 4.5 * se + 1e-12
    assert QSGD(1).error_bound(b).omega == np.sqrt(b) - 1


@pytest.mark.parametrize("s", [1, 2, 4, 16])
def test_exact_variance_of_levels_stays_within_omega(s):
    """sum_j r_j (1 - r_j) (|v| / s)^2, r_j the fraction of a level, on vectors near the worst."""
    rng, worst = np.random.default_rng(s), 0.0
    for b in (1, 2, 8, 64, 1000):
        half = np.full(b, 0.5) / s  # every entry half way between two levels: the worst that fits
        for v in (*rng.standard_normal((20, b)), np.ones(b), half, np.abs(half - 0.1 / b)):
            ratio = s * np.abs(v) / np.linalg.norm(v)
            fraction = ratio - np.floor(ratio)
            variance = (fraction * (1 - fraction)).sum() / s**2
            omega = QSGD(s).error_bound(b).omega
            assert variance <= omega + 1e-12
            worst = max(worst, variance / omega if omega else 0)
    assert worst > 0.7


@pytest.mark.parametrize(
    "compressor", [RandK(0.5), RandK(0.5, "shared"), RandK(1e-9), RandK(1)], ids=str
)
@pytest.mark.parametrize("b", [1, 2, 3, 10, 1000])
def test_indices_are_distinct_and_drawn_anew_for_every_message(compressor, b):
    masks = [roundtrip(compressor, np.ones(b), turn=turn) for turn in range(6)]
    for mask in masks:
        assert set(mask[mask != 0]) == {b / compressor.count(b)}
        assert np.count_nonzero(mask) == compressor.count(b)
    if 3 <= b and compressor.count(b) < b:
        assert len({mask.tobytes() for mask in masks}) > 1


def test_senders_share_a_mask_only_if_requested():
    v = np.ones(100)
    for mask, same in (("private", False), ("shared", True)):
        compressor = RandK(0.5, mask)
        assert (
            np.array_equal(roundtrip(compressor, v, sender=0), roundtrip(compressor, v, sender=1))
            == same
        )
        assert compressor.allreducible == same


@unbiased
@pytest.mark.filterwarnings("error")
def test_global_generator_is_not_used(compressor):
    state = np.random.get_state()  # noqa: NPY002 - the generator that must stay untouched
    roundtrip(compressor, vector())
    after = np.random.get_state()  # noqa: NPY002
    assert all(np.array_equal(a, b) for a, b in zip(state, after, strict=True))


@pytest.mark.parametrize("b", [1, 7, 8, 9, 1000])
@pytest.mark.parametrize("s", [1, 2, 3, 7, 100, 32767])
def test_qsgd_rounds_to_an_adjacent_level(b, s):
    v = np.random.default_rng(b).standard_normal(b)
    out, unit = roundtrip(QSGD(s), v), np.linalg.norm(v) / s
    assert np.abs(out / unit - np.rint(out / unit)).max() < 1e-9
    assert np.abs(out - v).max() < unit * (1 + 1e-9)
    assert (out * v >= 0).all()


@pytest.mark.parametrize("levels", [0, -1, 2.5, 32768, "many", float("nan")])
def test_invalid_levels_are_rejected(levels):
    with pytest.raises(ConfigurationError, match="integer number of levels"):
        QSGD(levels)


def test_unknown_mask_is_rejected():
    with pytest.raises(ConfigurationError, match="private and shared"):
        RandK(0.1, "mine")


# half precision (deterministic)


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("size", [60000.0, 1e-7, 1e6, 1e30, 1e-30])
def test_sums_of_fp16_messages_neither_overflow_nor_underflow(dtype, size):
    """Eight ranks: messages are scaled per vector and summed in the original dtype."""
    total = np.zeros(3, dtype)
    for _ in range(8):
        total += roundtrip(Half(), np.array([size, -size, size / 2], dtype))
    assert np.allclose(total / 8, [size, -size, size / 2], rtol=2.0**-11, atol=0)
    if size == 60000:
        assert total[0] / 8 == 60000
        with np.errstate(over="ignore"):
            assert not np.isfinite(np.float16(size) + np.float16(size))  # a sum in float16


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_fp16_rounds_the_same_with_and_without_pytorch(dtype, monkeypatch):
    pytest.importorskip("torch")
    halves = np.arange(0x7800, dtype=np.uint16).view(np.float16).astype(dtype)  # all below 2^15
    ties = (halves[1:] + halves[:-1]) / 2
    v = np.concatenate([halves, -ties, np.nextafter(ties, 0), np.nextafter(ties, np.inf)])
    with_pytorch = roundtrip(Half(), v)
    monkeypatch.setitem(sys.modules, "torch", None)
    assert with_pytorch.tobytes() == roundtrip(Half(), v).tobytes()


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_fp16_error_is_within_its_relative_and_absolute_bounds(dtype):
    rng = np.random.default_rng(0)
    v = (rng.standard_normal(2000) * 10.0 ** rng.uniform(-14, 0, 2000)).astype(dtype)
    error = np.abs(roundtrip(Half(), v).astype(float) - v.astype(float))
    assert (error <= np.maximum(2.0**-11 * np.abs(v), 2.0**-39 * np.abs(v).max())).all()
    assert error.max() > 2.0**-14 * np.abs(v).max()
