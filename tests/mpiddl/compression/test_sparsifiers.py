"""Sparsifiers that select a variable number of entries."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError


def roundtrip(text, v, turn=0):
    """Return the decompressed v and its payload."""
    compressor, key, v = compressors.parse(text), MessageKey(5, 0, 0, turn), np.asarray(v, float)
    payload, out = (
        np.zeros(compressor.wire_format(v.size, v.dtype).nbytes, np.uint8),
        np.empty_like(v),
    )
    sent = payload[: compressor.encode(v, payload, key)]
    compressor.decode(sent, out, key)
    return out, sent


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("threshold:-1", "use threshold:0.001"),
        ("threshold:inf", "at least 0, got inf"),
        ("sampled:0.1,sample=0", "use sampled:0.1,sample=0.01"),
        ("adacomp:0", "at least 1, got 0: use adacomp:500"),
        ("variance:0.5", "at least 1, got 0.5: use variance:1.5"),
        ("threelc:2", "in \\[1, 2\\).*got 2"),
        ("bernoulli:0.1*sign", "use randk:0.1\\*sign"),
        ("optimal:2", "optimal requires a ratio"),
    ],
)
def test_invalid_options_are_rejected(text, message):
    with pytest.raises(ConfigurationError, match=message):
        compressors.parse(text)


def test_threshold_keeps_entries_that_reach_it_or_else_the_largest():
    assert roundtrip("threshold:2", [1, -2, 0, 3])[0].tolist() == [0, -2, 0, 3]
    assert roundtrip("threshold:4", [1, -3, 0, 3])[0].tolist() == [0, -3, 0, 0]
    assert roundtrip("threshold", [1, -3, 0, 3])[0].tolist() == [1, -3, 0, 3]


@pytest.mark.parametrize(("power", "least", "most"), [(1, 0.6, 1.0), (3, 0.6, 1.0)])
def test_sampled_selects_about_k_entries_and_never_more(power, least, most):
    v = np.random.default_rng(0).standard_normal(20_000) ** power
    counts = [np.count_nonzero(roundtrip("sampled:0.05,sample=0.1", v, i)[0]) for i in range(20)]
    assert least * 1000 < np.mean(counts) <= most * 1000
    assert max(counts) == 1000


@pytest.mark.filterwarnings("error")
def test_threshold_beyond_the_dtype_range_selects_only_the_largest():
    compressor, v = compressors.parse("threshold:1e300"), np.array([1, -3, 0, 3], np.float32)
    assert compressor.select(v, MessageKey(5, 0, 0)).tolist() == [1]


def test_sampled_count_matches_order_statistics():
    """The maximum of 20 samples misses the top r of 1000 with probability (1 - r / 1000)^20."""
    v, ranks = np.random.default_rng(0).permutation(1000) + 1.0, np.arange(50)
    counts = [np.count_nonzero(roundtrip("sampled:0.05,sample=0.02", v, i)[0]) for i in range(200)]
    expected = ((1 - ranks / 1000) ** 20).sum()
    assert abs(np.mean(counts) - expected) < 4 * np.std(counts) / np.sqrt(200)


def test_gaussiank_selects_about_k_entries_of_gaussian_input():
    normal = np.random.default_rng(0).standard_normal(20_000)
    for ratio in (0.01, 0.1, 0.3):
        k = 20_000 * ratio
        assert abs(np.count_nonzero(roundtrip(f"gaussiank:{ratio}", normal)[0]) - k) < 4 * np.sqrt(
            k
        )
    assert 50 < np.count_nonzero(roundtrip("gaussiank:0.01", normal**3)[0]) < 800


@pytest.mark.parametrize(
    "text", ["sampled:1.0", "gaussiank:1.0", "threshold", "optimal:1.0", "randk:1.0"]
)
def test_keeping_all_entries_is_lossless(text):
    v = np.random.default_rng(0).standard_normal(50)
    assert np.array_equal(roundtrip(text, v)[0], v)


def test_adacomp_selects_within_each_bin():
    v = [8, 4, 3.9, 0, 0.1, -0.2, 0, 0, 0, 5]
    assert roundtrip("adacomp:4", v)[0].tolist() == [8, 4, 0, 0, 0.1, -0.2, 0, 0, 0, 5]
    assert roundtrip("adacomp:100", v)[0].tolist() == [8, 4, 0, 0, 0, 0, 0, 0, 0, 5]


@pytest.mark.parametrize(
    ("zeros", "code"), [(5, [121]), (10, [243]), (70, [255]), (75, [255, 121]), (140, [255, 255])]
)
def test_threelc_run_length_encodes_zeros(zeros, code):
    v = [*[1.0] * 5, *[0.0] * zeros, *[-1.0] * 5]
    out, sent = roundtrip("threelc", v)
    assert out.tolist() == v
    assert sent[8:].tolist() == [242, *code, 0]


def test_binary_sends_the_sign_with_less_error():
    assert roundtrip("binary:0.4", [3, 1, -2.5, -2.4, 0])[0].tolist() == [0, 0, -2.45, -2.45, 0]
    assert roundtrip("binary:0.4", [9, 1, -2.5, -2.4, 0])[0].tolist() == [5, 5, 0, 0, 0]
    assert roundtrip("binary:1.0", [1, 0, -3, 0, 0])[0].tolist() == [0, 0, -3, 0, 0]
    assert roundtrip("binary:0.6", [3, -2, -2, -2, 0])[0].tolist() == [0, -2, -2, -2, 0]


@pytest.mark.parametrize(
    ("text", "worst"),
    [
        ("binary:0.02", [1, 1e-9, *[-0.5] * 98]),
        ("binary:0.2", [1, *[1e-9] * 49, -1, *[-1e-9] * 49]),
        ("threelc:1.5", [1, *[0.75 - 1e-9] * 99]),
    ],
)
def test_worst_case_vectors_attain_the_error_bound(text, worst):
    lost = ((roundtrip(text, worst)[0] - worst) ** 2).sum() / (np.array(worst) ** 2).sum()
    assert lost == pytest.approx(1 - compressors.parse(text).error_bound(100).delta, abs=1e-6)


def test_optimal_keeps_large_entries_and_sends_the_rest_at_one_magnitude():
    v = np.array([100.0, -50.0, *np.linspace(1, 2, 98)])
    for turn in range(20):
        out = roundtrip("optimal:0.1", v, turn)[0]
        assert out[:2].tolist() == [100, -50]
        assert set(out[2:]) == {0, v[2:].sum() / 8}


@pytest.mark.slow
def test_variance_delays_entries_until_they_exceed_the_noise():
    """With times=2.5 a constant entry is sent in every third message, and noise nearly never."""
    rng, b = np.random.default_rng(0), 400
    state = parse_channel("ef+variance:2.5").open(np.zeros(b), MessageKey(5, 0, 0))
    counts, inputs, sent = np.zeros(b), np.zeros(b), np.zeros(b)
    for _ in range(300):
        v = np.where(np.arange(b) < b // 2, 0.1, rng.standard_normal(b))
        state.encode_message(v)
        counts += state.decompressed() != 0
        inputs += v
        sent += state.decompressed()
    assert np.allclose(sent + state.residual, inputs, rtol=0, atol=1e-12)
    assert (counts[: b // 2] == 100).all()
    assert counts[b // 2 :].mean() < 6
