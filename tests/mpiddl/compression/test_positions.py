"""Index coding: lossless, of the predicted size, and close to the entropy."""

from math import comb, log2

import numpy as np
import pytest

from mpiddl.compression import coding
from theory.communication.wire import index_bytes as formula


@pytest.mark.slow
@pytest.mark.parametrize("b", [*range(1, 20), 255, 256, 1000, 4097])
def test_indices_round_trip(b):
    rng = np.random.default_rng(b)
    for k in {*range(min(b, 20) + 1), b // 3, b // 2, b - 1, b}:
        first, last = np.arange(k), np.arange(b - k, b)
        some = np.sort(rng.choice(b, k, replace=False))
        for chosen in (first, last, some):
            packed = np.full(coding.index_nbytes(b, k) + 3, 0xAB, np.uint8)
            used = coding.write_indices(chosen, b, packed)
            assert used == coding.index_nbytes(b, k) == formula(b, k)
            assert (packed[used:] == 0xAB).all()
            assert np.array_equal(coding.read_indices(packed[:used], b, k), chosen)


@pytest.mark.parametrize("k", [1, 10, 100, 1000, 10_000])
def test_encoded_size_is_close_to_the_entropy(k):
    b = 100_000
    least = log2(comb(b, k))  # the entropy
    assert least <= 8 * coding.index_nbytes(b, k) < least + 0.7 * k + 16


def test_int32_positions_would_cost_more():
    assert 4 * 1000 > 3 * coding.index_nbytes(100_000, 1000)
