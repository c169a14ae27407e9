"""Weights are numbers, and a channel accepts them exactly if it passes a factor through."""

from contextlib import suppress
from dataclasses import fields, replace

import numpy as np
import pytest

import mpiddl
from mpiddl.compression import MessageKey, channel_types, compressors
from mpiddl.compression.base import AllGather, AllToAll, CollectiveRequest
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.direct import MemorylessChannel
from mpiddl.compression.error_feedback import ErrorFeedback
from mpiddl.compression.topk import TopK
from mpiddl.errors import ConfigurationError
from mpiddl.runtime.shares import checked_weight, shares_of

UPDATES = np.random.default_rng(0).normal(size=(5, 256))
OPTION_VALUES = {
    bool: [False, True],
    int: [2],
    float: [0.5, 1.5],
    str: ["shared", "recycled"],
}


def with_other_options(part):
    """Yield `part`, and then each valid change of one option."""
    yield part
    for option in fields(part):
        if option.name == "inner":
            values = [compressors.parse("qsgd")]
        else:
            values = OPTION_VALUES.get(type(getattr(part, option.name)), [])
        for value in values if option.init else []:
            with suppress(ConfigurationError):
                yield replace(part, **{option.name: value})


def received(state, v):
    """Return what a job of one rank makes of the update `v`."""
    if not state.allreducible:
        return state.decode_message(0, state.encode_message(v))
    average = state.average(v)
    reply = None
    try:
        while True:
            request = average.send(reply)
            reply = request.payload if isinstance(request, CollectiveRequest) else request
            reply = [reply] if isinstance(request, AllGather | AllToAll) else reply
    except StopIteration as stop:
        return stop.value


def keeps_a_factor(channel):
    def decoded(factor):
        state = channel.open(UPDATES[0], MessageKey(0, 0, 0, shapes=((16, 16),)))
        return [received(state, factor * v) / factor for v in UPDATES]

    return np.allclose(decoded(2.0**20), decoded(2.0**-20), rtol=1e-9, atol=1e-12)


def accepts(channel, weights=(1, 3)):
    try:
        return bool(shares_of(weights, replace(mpiddl.Variant.parse("bsp"), channel=channel)))
    except ConfigurationError as error:
        assert "scale" in str(error)  # noqa: PT017
        return False


@pytest.mark.parametrize("name", list(compressors))
def test_a_compressor_accepts_weights_if_it_keeps_a_factor(name):
    for compressor in with_other_options(compressors.parse(name)):
        channel = MemorylessChannel(compressor)
        assert accepts(channel) == keeps_a_factor(channel), channel


@pytest.mark.parametrize("name", list(channel_types))
def test_a_channel_accepts_weights_if_it_keeps_a_factor(name):
    for channel in with_other_options(parse_channel(f"{name}+topk:0.25")):
        assert accepts(channel) == keeps_a_factor(channel), channel


@pytest.mark.parametrize("text", ["each*signs", "ef+threshold:1.0", "mc:0.9,clip=0.01+topk:0.5"])
def test_a_channel_that_loses_a_factor_accepts_only_equal_weights(text):
    channel = parse_channel(text)
    assert not keeps_a_factor(channel)
    assert accepts(channel, [2, 2])
    assert not accepts(channel, [2, 2, 0])


def test_a_part_with_a_name_of_its_own_must_declare_that_it_keeps_scale():
    def channels(**attributes):
        yield MemorylessChannel(type("Own", (TopK,), attributes)())
        yield type("Own", (ErrorFeedback,), attributes)(TopK())

    assert all(map(accepts, channels(name="own", keeps_scale=True)))
    for channel in channels(name="own"):
        with pytest.raises(ConfigurationError, match="keeps_scale = True"):
            shares_of([1, 3], replace(mpiddl.Variant.parse("bsp"), channel=channel))


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("kind", [np.float16, np.float32, np.longdouble, np.uint8, np.array])
def test_a_scalar_of_numpy_is_a_weight(kind):
    weight = checked_weight(kind(40))
    assert (type(weight), weight) == (float, 40)


@pytest.mark.parametrize("wrong", [np.float32("inf"), np.array(-1), np.True_, np.ones(2)], ids=str)
def test_other_values_of_numpy_are_refused(wrong):
    with pytest.raises(ConfigurationError, match="weight"):
        checked_weight(wrong)
