"""Adaptive compressors, which choose a compression level for each message."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.accordion import HIGH_COMPRESSION, LOW_COMPRESSION
from mpiddl.compression.channels import parse_channel
from mpiddl.errors import ConfigurationError

KEY, RECEIVER = (MessageKey(seed=3, sender=sender, bucket=0) for sender in (0, 1))


def relative_error(state, v):
    """Send v and return |C(v) - v|^2 / |v|^2."""
    state.encode_message(v)
    return ((state.decompressed() - v) ** 2).sum() / (v**2).sum()


@pytest.mark.parametrize("compressor", ["topk:0.01", "qsgd:1", "topk:0.01*qsgd:127"])
@pytest.mark.parametrize("budget", [0.3, 0.01])
def test_budget_picks_the_strongest_compression_within_the_error_limit(compressor, budget):
    rng, choices = np.random.default_rng(0), []
    state, receiver = (
        parse_channel(f"budget:{budget}*{compressor}").open(np.zeros(400), key)
        for key in (KEY, RECEIVER)
    )
    for turn, power in enumerate((1, 3, 9)):  # ever fewer entries matter
        v = rng.standard_normal(400) ** power
        assert relative_error(state, v) <= budget
        payload = state.payload[: state.used].copy()
        assert np.array_equal(receiver.decode_message(0, payload), state.decompressed())
        candidates, choice = state.compressor.delegates, int(payload[-1])
        less = [parse_channel(str(one)).open(v, KEY.at(turn)) for one in candidates[:choice]]
        assert all(relative_error(one, v) > budget for one in less)
        choices.append(choice)
    assert choices[0] >= choices[-1]


def test_budget_is_contractive_for_any_inner_compressor():
    for text in ("budget:0.2*topk:0.01*sign", "budget:0.2*randk:0.1", "budget:0.2*topk:0.1*onebit"):
        for v in (np.ones(50), np.arange(50.0) ** 5, np.eye(50)[3]):
            assert relative_error(parse_channel(text).open(v, KEY), v) <= 0.2


def test_accordion_compresses_less_while_norms_change():
    state = parse_channel("accordion:0.5,messages=2*topk:0.1").open(np.zeros(20), KEY)
    receiver = parse_channel("accordion:0.5,messages=2*topk:0.1").open(np.zeros(20), RECEIVER)
    choices = []
    for size in (*[1] * 8, *[3] * 4, *[0] * 4):
        payload = state.encode_message(np.full(20, float(size))).copy()
        decoded = receiver.decode_message(0, payload)
        assert np.count_nonzero(decoded) == (0 if size == 0 else 20 if payload[-1] else 2)
        choices.append(int(payload[-1]))
    low = [LOW_COMPRESSION] * 2  # a choice holds for two messages
    high = [HIGH_COMPRESSION] * 2
    assert choices == [*low, *low, *high, *high, *high, *low, *high, *low]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("budget:1*topk:0.1", "use budget:0.1\\*topk:0.1"),
        ("budget:0.1*sign", "sign has none"),
        ("accordion:0*topk:0.1", "change > 0, got 0"),
        ("accordion:1,by=no*topk:0.1", "by > 0, got False"),
        ("accordion:1,messages=0*topk:0.1", "use messages=10"),
        ("accordion*identity", "identity has none"),
    ],
)
def test_invalid_options_are_rejected(text, message):
    with pytest.raises(ConfigurationError, match=message):
        compressors.parse(text)
