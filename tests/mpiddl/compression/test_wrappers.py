"""Compressor wrappers and channel options."""

import numpy as np
import pytest

import mpiddl
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.after import DelayedCompression
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.error_feedback import ErrorFeedback
from mpiddl.compression.identity import Identity
from mpiddl.compression.sign import ScaledSign
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from tests.silent import SILENT

KEY = MessageKey(seed=3, sender=0, bucket=0)


@pytest.mark.parametrize(
    "text",
    [
        *("topk:0.1*qsgd:4", "ef:0.9+topk:0.1", "ef+after:5*topk:0.1*sign", "diff+after:0*sign"),
        *("warmup*topk:0.1", "warmup:5,steps=2,by=0.5*int8:64", "ef+warmup:5*topk:0.1*sign"),
        "threshold:1e300",  # printed without a plus, which would denote a channel prefix
    ],
)
def test_spec_round_trips(text):
    assert str(parse_channel(text)) == text


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("sign*sign", "sign takes no argument"),
        ("topk:0.1*", "unknown compressor ''"),
        ("ef:2+sign", "in \\(0, 1\\], got 2"),
        ("after:-1*sign", "use after:100\\*sign"),
        ("warmup:5*sign", "a numeric parameter, but sign has none"),
        ("warmup:0*topk:0.1", "number of messages of at least 1, got 0"),
        ("warmup:1,steps=no*topk:0.1", "number of steps of at least 1, got False"),
        ("warmup:1,by=0*topk:0.1", "by=4"),
        ("other+sign", "unknown channel 'other'.* diff\\+COMPRESSOR"),
        ("+sign", "unknown channel"),
    ],
)
def test_invalid_specs_are_rejected(text, message):
    with pytest.raises(ConfigurationError, match=message):
        parse_channel(text)


def test_topk_values_are_encoded_by_the_inner_compressor():
    v = np.array([0.1, -4.0, 2.0, 0.0])
    state = parse_channel("topk:0.5*sign").open(np.zeros(4), KEY)
    state.encode_message(v)
    assert state.decompressed().tolist() == [0, -3, 3, 0]


# Sparsifiers only accept inner compressors with an error bound.
@pytest.mark.parametrize(
    "compressor", [compressor for compressor in compressors if compressor not in SILENT]
)
def test_buffer_fits_a_selection_of_all_but_one_entry(compressor):
    """Factors of 71 entries are longer than those of 72."""
    v = np.arange(72.0)
    state = parse_channel(f"threshold*{compressor}").open(v, KEY)
    state.encode_message(v)
    assert np.isfinite(state.decompressed()).all()


def test_after_switches_compressor_at_the_given_message():
    v = np.array([1.0, -3.0, 5.0, 7.0])
    state = ErrorFeedback(DelayedCompression(2, inner=TopK(0.25))).open(np.zeros(4), KEY)
    receiver = ErrorFeedback(DelayedCompression(2, inner=TopK(0.25))).open(
        np.zeros(4), MessageKey(3, 1, 0)
    )
    decoded = [
        receiver.decode_message(0, state.encode_message(v).copy()).tolist() for _ in range(4)
    ]
    assert decoded == [v.tolist(), v.tolist(), [0, 0, 0, 7], [0, 0, 10, 0]]


def test_uncompressed_stage_is_linear_even_if_the_next_is_not():
    state = DelayedCompression(1, inner=ScaledSign()).open(np.zeros(4), KEY, contractive=False)
    assert state.allreducible
    rounds = state.average(np.arange(4.0))
    with pytest.raises(StopIteration) as stop:
        rounds.send(next(rounds) / 2)
    assert stop.value.value.tolist() == [0, 0.5, 1, 1.5]
    assert not state.allreducible
    state.encode_message(np.arange(4.0))
    assert state.decompressed().tolist() == [1.5] * 4


@pytest.mark.parametrize(
    ("text", "stages"),
    [
        ("warmup:2,steps=3*topk:0.07", ["identity", "identity", "topk:0.28", "topk:0.07"]),
        ("warmup:2,steps=1,by=3*topk:0.1", ["topk:0.3", "topk:0.1"]),  # 15 of 50, not 16
        ("warmup:2,steps=2*qsgd:15", ["qsgd:240", "qsgd:60", "qsgd:15"]),
        ("warmup:2,steps=2,by=0.5*int8:64", ["int8:16", "int8:32", "int8:64"]),
        ("after:2*warmup:2,steps=2*randk:0.1", ["identity", "randk:0.4", "randk:0.1"]),
    ],
)
def test_staged_compressor_matches_the_compressor_of_each_stage(text, stages):
    """The random draws match too."""
    rng, like = np.random.default_rng(0), np.zeros(50)
    staged, receiver = (parse_channel(text).open(like, MessageKey(3, i, 0)) for i in (0, 1))
    for turn in range(2 * len(stages) + 2):
        v = rng.standard_normal(50)
        name = stages[min(turn // 2, len(stages) - 1)]
        alone = parse_channel(name).open(like, KEY.at(turn))
        payload = staged.encode_message(v).copy()
        assert np.array_equal(payload, alone.encode_message(v)), (turn, name)
        assert np.array_equal(staged.decompressed(), alone.decompressed())
        assert np.array_equal(receiver.decode_message(0, payload), alone.decompressed())


def test_state_of_unused_stages_is_released():
    state = parse_channel("warmup:1,steps=3*topk:0.01").open(np.zeros(50), KEY)
    payloads = [state.encode_message(np.ones(50)).copy() for _ in range(4)]
    assert len(state.states) == 1
    assert [np.count_nonzero(state.decode_message(1, sent)) for sent in payloads] == [32, 8, 2, 1]


def curve(channel: str):
    variant = mpiddl.Variant.parse(f"bsp / allreduce / {channel} / whole / sgd:0.3>sgd:1")
    job = mpiddl.Run(variant, mpiddl.problem("breast_cancer", workers=3), rounds=6, eval_every=1)
    return mpiddl.simulate(job)[0].curve


def test_run_matches_the_uncompressed_run_until_the_switch():
    plain, later = curve("identity"), curve("ef+after:3*topk:0.1")
    assert np.array_equal(plain["loss"][:4], later["loss"][:4])
    assert np.array_equal(plain["bytes"][:4], later["bytes"][:4])
    assert (plain["loss"][4:] != later["loss"][4:]).all()
    assert later["bytes"][-1] < plain["bytes"][-1]


def test_decay_shrinks_the_residual():
    v = np.array([4.0, 1.0])
    state = ErrorFeedback(TopK(0.5), decay=0.5).open(np.zeros(2), KEY)
    for _ in range(3):
        state.encode_message(v)
    assert state.residual.tolist() == [0, 1 + 0.5 * (1 + 0.5)]


def test_layers_that_fill_a_span_have_their_shapes():
    layout = Layout(("a", "b", "c"), ((2, 3), (4,), (5, 1)))
    assert layout.layer_shapes(slice(0, 15)) == ((2, 3), (4,), (5, 1))
    assert layout.layer_shapes(slice(6, 15)) == ((4,), (5, 1))
    assert layout.layer_shapes(slice(0, 9)) == layout.layer_shapes(slice(1, 10)) == ()


@pytest.mark.parametrize(("architecture", "whole"), [("allreduce", True), ("ps", False)])
def test_compressors_receive_the_shapes_of_whole_layers(architecture, whole, monkeypatch):
    seen = set()
    monkeypatch.setattr(Identity, "for_shapes", lambda self, shapes: seen.add(shapes) or self)
    task = mpiddl.problem("digits_mlp", workers=2)
    variant = mpiddl.Variant.parse(f"bsp / {architecture} / identity / layerwise / sgd:1")
    mpiddl.simulate(mpiddl.Run(variant, task, rounds=1))
    assert seen == ({(shape,) for shape in task.layout.shapes} if whole else set())
