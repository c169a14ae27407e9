"""A user's subclass of `Identity` inherits its name, but may be lossy."""

from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from mpiddl.compression import Unbiased
from mpiddl.compression.identity import Identity
from mpiddl.core import require_gamma
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.variant import Variant

WORKERS = 8
LAYOUT = Layout(("w",), ((1000,),))


class Lossy(Identity):
    def error_bound(self, b):
        return Unbiased(b / min(b, 10) - 1)

    def decode(self, payload, out, key):
        share = min(1, 10 / out.size)
        is_kept = np.random.default_rng(0).random(out.size) < share
        out[...] = is_kept * payload.view(out.dtype) / share


class Exact(Identity):
    def error_bound(self, b):
        return Unbiased(0.0, independent=False)


def check(text, compressor):
    variant = Variant.parse(text)
    variant = replace(variant, channel=replace(variant.channel, compressor=compressor))
    variant.check(SimpleNamespace(workers=WORKERS, layout=LAYOUT, dtype=np.float32), WORKERS)
    require_gamma(variant, variant.schedule.plan(LAYOUT, 4), WORKERS)
    return variant


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("asp / pairwise:ring", "lossy"),
        ("bsp / shared", "built-in identity"),
        ("bsp / gossip:ring", "gamma"),
        ("bsp / allreduce / identity / whole / one_bit_adam:0.01,warmup=2", "uncompressed warm-up"),
    ],
)
def test_a_lossy_subclass_is_refused_where_other_lossy_compressors_are(text, cause):
    check(text, Identity())
    with pytest.raises(ConfigurationError, match=cause):
        check(text, Lossy())


@pytest.mark.parametrize("text", ["asp / pairwise:ring", "bsp / gossip:ring"])
def test_an_exact_subclass_is_accepted(text):
    assert check(text, Exact()).channel.compressor == Exact()
