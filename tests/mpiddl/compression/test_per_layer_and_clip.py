"""The per-layer (`each`) and clipping (`clip`) compressor wrappers."""

import numpy as np
import pytest

import mpiddl
from bench.harness.predict import cost_per_round
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError

SHAPES = ((3, 2), (4,), ())
KEY = MessageKey(3, 0, 0, shapes=SHAPES)


def roundtrip(text, v, key=KEY):
    """Return `v` after compression and decompression in a new channel."""
    state = parse_channel(text).open(v, key)
    state.encode_message(v)
    return state.decompressed()


@pytest.mark.parametrize("compressor", ["sign", "onebit", "topk:0.5", "int8", "fp16"])
def test_each_layer_is_compressed_independently(compressor):
    v = np.random.default_rng(0).standard_normal(11) * np.repeat([1.0, 1e6, 1e-6], (6, 4, 1))
    alone = [roundtrip(compressor, part, MessageKey(3, 0, 0)) for part in np.split(v, (6, 10))]
    assert np.array_equal(roundtrip(f"each*{compressor}", v), np.concatenate(alone))
    assert np.array_equal(
        roundtrip(f"each*{compressor}", v, MessageKey(3, 0, 0)),
        roundtrip(compressor, v, MessageKey(3, 0, 0)),
    )


def test_equal_sized_layers_use_independent_random_streams():
    v, key = np.ones(2000), MessageKey(3, 0, 0, shapes=((1000,), (1000,)))
    first, second = np.split(roundtrip("each*randk:0.5", v, key), 2)
    assert not np.array_equal(first, second)


def test_worst_layer_determines_the_error_bound():
    compressor = compressors.parse("each*terngrad").for_shapes(SHAPES)
    assert compressor.error_bound(11) == compressors.parse("terngrad").error_bound(6)
    assert compressors.parse("each*sign").for_shapes(SHAPES).error_bound(11).delta == 1 / 6


def test_per_layer_payload_size_matches_the_formula():
    problem = mpiddl.problem("digits_mlp", workers=2, seed=0)
    variant = mpiddl.Variant.parse("bsp / allreduce / each*terngrad / whole / sgd:1")
    run = mpiddl.Run(variant, problem, rounds=2)
    curve, formula = mpiddl.simulate(run)[0].curve, cost_per_round(run)
    assert formula is not None
    assert curve["bytes"][-1] == 2 * formula.bytes


@pytest.mark.parametrize("compressor", ["elias", "threshold", "after*sign"])
def test_variable_payload_size_is_rejected(compressor):
    with pytest.raises(ConfigurationError, match="use, for example, each"):
        compressors.parse(f"each*{compressor}")


def test_clip_changes_only_outliers():
    v = np.ones(100)
    assert np.array_equal(roundtrip("clip", v), v)
    v[7] = -1000.0
    most = 2.5 * np.linalg.norm(v) / 10
    decoded = roundtrip("clip", v)
    assert decoded[7] == pytest.approx(-most, rel=1e-12)
    assert np.array_equal(np.delete(decoded, 7), np.ones(99))


def test_clipping_lets_terngrad_send_more_entries():
    v = np.random.default_rng(0).standard_normal(10_000)
    v[7] = 1000.0
    assert np.count_nonzero(roundtrip("clip:1*terngrad", v)) > 20 * np.count_nonzero(
        roundtrip("terngrad", v)
    )


@pytest.mark.parametrize("width", [0.5, -1, "wide"])
def test_width_below_one_is_rejected(width):
    with pytest.raises(ConfigurationError, match="use clip:2.5"):
        compressors.parse(f"clip:{width}")


def test_clip_with_error_feedback_is_rejected():
    with pytest.raises(ConfigurationError, match="use terngrad"):
        parse_channel("ef+clip*terngrad").open(np.zeros(7), MessageKey(0, 0, 0))


def test_clip_preserves_the_stages_of_its_inner_compressor():
    v, state = (
        np.ones(100),
        parse_channel("clip*after:1*sign").open(np.zeros(100), MessageKey(0, 0, 0)),
    )
    v[7] = 1000.0
    assert state.allreducible
    next(state.average(v))
    assert not state.allreducible
    assert state.encode_message(v).size == -(-100 // 8) + 8
    assert state.decompressed().max() < 5  # (99 + 2.5 deviations) / 100


def test_per_layer_clipped_terngrad_reduces_the_loss():
    problem = mpiddl.problem("digits_mlp", workers=2, seed=0)
    spec = "bsp / allreduce / each*clip:2.5*terngrad / whole / sgd:1"
    curve = mpiddl.simulate(mpiddl.Run(mpiddl.Variant.parse(spec), problem, rounds=12))[0].curve
    assert curve["loss"][-1] < 0.6 * curve["loss"][0]
