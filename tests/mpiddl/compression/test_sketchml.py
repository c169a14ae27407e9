"""SketchML spends its bins on the nonzero entries."""

import numpy as np
import pytest

from mpiddl.compression import MessageKey, compressors
from mpiddl.compression.direct import open_compressor


def decoded(text, v):
    state = open_compressor(compressors.parse(text), v, MessageKey(0, 0, 0))
    state.encode_message(v)
    return state.decompressed()


@pytest.mark.parametrize("size", [1000, 200_000])  # the longer vector is sampled
@pytest.mark.parametrize("share", [0.001, 0.3, 0.99])
def test_zeros_stay_zero_and_the_rest_is_as_accurate_as_alone(size, share):
    rng = np.random.default_rng(0)
    v = rng.uniform(-1, 1, size)
    is_zero = rng.permutation(size) < share * size
    v[is_zero] = 0

    found = decoded("sketchml:7", v)
    alone = decoded("sketchml:6", v[~is_zero])
    assert not found[is_zero].any()
    assert np.linalg.norm(found - v) <= 1.1 * np.linalg.norm(alone - v[~is_zero])


def test_an_entry_that_the_sample_misses_arrives():
    v = np.zeros(200_000)
    v[1] = -3
    assert np.array_equal(decoded("sketchml:7", v), v)
