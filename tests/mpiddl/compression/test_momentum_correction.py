"""Momentum correction: momentum is accumulated before sparsification."""

import numpy as np
import pytest

import mpiddl
from mpiddl.compression import MessageKey
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError

KEY = MessageKey(seed=3, sender=0, bucket=0)


def model(spec, clocks=60):
    variant = mpiddl.Variant.parse(spec)
    job = mpiddl.Run(variant, mpiddl.problem("breast_cancer", workers=3), rounds=clocks)
    return mpiddl.simulate(job)[0].x


@pytest.mark.slow
@pytest.mark.parametrize("sync", ["bsp", "local:3"])
def test_lossless_compressor_gives_momentum_sgd(sync):
    """The problem has an L2 term: weight decay enters before the momentum."""
    corrected = model(f"{sync} / allreduce / mc:0.8+topk:1.0 / whole / sgd:0.1")
    usual = model(f"{sync} / allreduce / identity / whole / sgd:0.1>momentum:1,beta=0.8")
    assert np.allclose(corrected, usual, rtol=0, atol=1e-13 * np.abs(usual).max())
    plain = model(f"{sync} / allreduce / identity / whole / sgd:0.1")
    assert np.abs(corrected - plain).max() > 0.01 * np.abs(plain).max()


@pytest.mark.slow
def test_default_equals_error_feedback_with_local_momentum():
    corrected, inside, masked = (
        model(f"bsp / allreduce / {channel} / layerwise / {optimizer}")
        for channel, optimizer in (
            ("mc:0.8+topk:0.2", "sgd:0.1"),
            ("ef+topk:0.2", "momentum:0.1,beta=0.8"),
            ("mc:0.8,mask=yes+topk:0.2", "sgd:0.1"),
        )
    )
    assert np.allclose(corrected, inside, rtol=0, atol=1e-12 * np.abs(inside).max())
    assert np.abs(corrected - masked).max() > 0.01 * np.abs(masked).max()


def test_updates_match_the_published_recursion():
    rng = np.random.default_rng(0)
    state = parse_channel("mc:0.7,mask=yes,clip=4+topk:0.25").open(np.zeros(8), MessageKey(3, 0, 0))
    u, v = np.zeros(8), np.zeros(8)
    for _ in range(20):
        g = rng.standard_normal(8) * 2
        state.encode_message(g)
        u = 0.7 * u + g * min(1, 4 / np.linalg.norm(g))
        v += u
        chosen = np.argsort(-np.abs(v))[:2]
        expected = np.zeros(8)
        expected[chosen] = v[chosen]
        u[chosen] = v[chosen] = 0
        assert np.allclose(state.decompressed(), expected, rtol=0, atol=1e-13)
        assert np.allclose(state.residual, v, rtol=0, atol=1e-13)


@pytest.mark.parametrize("compressor", ["topk:0.25", "sign", "qsgd:3", "randk:0.5,mask=shared"])
def test_sent_plus_residual_equals_the_sum_of_momentum_updates(compressor):
    rng = np.random.default_rng(1)
    state = parse_channel(f"mc:0.9+{compressor}").open(np.zeros(16), KEY)
    momentum, inputs, decoded = np.zeros(16), np.zeros(16), np.zeros(16)
    for _ in range(40):
        g = rng.standard_normal(16)
        momentum = 0.9 * momentum + g
        inputs += momentum
        state.encode_message(g)
        decoded += state.decompressed()
    assert np.allclose(decoded + state.residual, inputs, rtol=0, atol=1e-10)


def test_clipping_norm_scales_with_inverse_sqrt_of_workers():
    for v, n in [(np.array([3.0, 4.0]), 1), (np.array([3e200, 4e200]), 4), (np.zeros(2), 4)]:
        state = parse_channel("mc:0,clip=2+identity").open(
            np.zeros(2), MessageKey(3, 0, 0, senders=n)
        )
        state.encode_message(v)
        assert np.allclose(state.decompressed(), np.array([1.2, 1.6]) / n**0.5 if v.any() else v)
    short = np.array([0.5, 0.5])
    state.encode_message(short)
    assert np.array_equal(state.decompressed(), short)


@pytest.mark.parametrize(
    "optimizer_spec", ["momentum:0.1", "sgd:0.1>momentum:1", "adam:0.1", "quasi_global:0.1"]
)
def test_momentum_twice_is_rejected(optimizer_spec):
    variant = mpiddl.Variant.parse(f"bsp / allreduce / mc+topk:0.1 / whole / {optimizer_spec}")
    with pytest.raises(
        ConfigurationError, match="both apply momentum: use sgd:RATE .* or ef\\+topk"
    ):
        variant.check(mpiddl.problem("breast_cancer", workers=3), 3)


@pytest.mark.parametrize("options", ["1", "-0.1", "yes", "0.9,mask=1", "0.9,clip=0", "0,clip=no"])
def test_invalid_options_are_rejected(options):
    with pytest.raises(ConfigurationError, match="^mc "):
        parse_channel(f"mc:{options}+topk:0.1")


def test_spec_round_trips():
    for text in ("mc:0.8,mask=yes,clip=2+topk:0.1*sign", "mc+sign"):
        assert str(parse_channel(text)) == text
