"""A compressor accepts workers' weights exactly if it passes a factor through."""

from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.channels import parse_channel
from mpiddl.compression.direct import open_compressor
from mpiddl.runtime.shares import shares_of

EXAMPLES = [compressors._example(name, 0).rstrip(":") for name in compressors]


def keeps_a_factor(compressor):
    v = np.random.default_rng(0).normal(size=256)

    def decoded(factor):
        state = open_compressor(compressor, v, MessageKey(0, 0, 0, senders=1, shapes=((16, 16),)))
        state.encode_message(factor * v)
        return state.decompressed() / factor

    return np.array_equal(decoded(1), decoded(1 / 8))


def accepts_weights(channel):
    try:
        return bool(shares_of([1, 3], replace(mpiddl.Variant.parse("bsp"), channel=channel)))
    except mpiddl.ConfigurationError:
        return False


@pytest.mark.parametrize("text", [*EXAMPLES, "threshold:1.0", "each*signs"])
def test_a_compressor_accepts_weights_if_it_keeps_a_factor(text):
    channel = parse_channel(text)
    assert accepts_weights(channel) == keeps_a_factor(channel.compressor)
