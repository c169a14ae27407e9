"""Random-k draws the mask of a message once, however many ranks decode it."""

from dataclasses import dataclass

import numpy as np
import pytest

import mpiddl
from mpiddl.compression import MessageKey, randk
from mpiddl.compression.bernoulli import Bernoulli
from mpiddl.compression.draws import device_draws
from mpiddl.compression.identity import Identity
from mpiddl.compression.randk import RandK
from mpiddl.system.caching import BoundedCache

KEY = MessageKey(seed=3, sender=1, bucket=0)


@pytest.mark.parametrize(("limit", "draws_per_message"), [(randk.CACHE_BYTES, 1), (0, 6)])
def test_a_message_has_one_draw(limit, draws_per_message, monkeypatch):
    keys = []
    draw = MessageKey.sender_rng
    monkeypatch.setattr(MessageKey, "sender_rng", lambda key: keys.append(key) or draw(key))
    monkeypatch.setattr(randk, "_MASKS", BoundedCache(randk._read_only_mask, len, limit))

    problem = mpiddl.problem("iso", workers=4, d=40)
    mpiddl.simulate(mpiddl.Run("bsp / allreduce / ef+randk:0.1", problem, rounds=3))
    assert len(set(keys)) == 4 * 3
    assert len(keys) == 4 * 3 * draws_per_message


def test_kept_masks_equal_those_that_are_drawn_again(monkeypatch):
    def masks():
        found = []
        for compressor in RandK(0.2), RandK(0.3), RandK(0.2, "shared"), Bernoulli(0.2):
            for key in KEY, KEY.at(1), KEY.nested(), KEY._replace(sender=2):
                for size, as_device in (50, False), (50, True), (51, False):
                    with device_draws(as_device):
                        found.append(compressor.sample_indices(np.zeros(size), key).tolist())
        return found

    kept = masks()
    monkeypatch.setattr(randk, "_MASKS", BoundedCache(randk._read_only_mask, len, max_bytes=0))
    assert kept == masks()


def test_the_kept_masks_stay_within_their_limit():
    for sequence in range(30):
        RandK(0.5).sample_indices(np.zeros(100_000), KEY.at(sequence))
        assert 0 < sum(mask.nbytes for mask in randk._MASKS.values()) <= randk.CACHE_BYTES


def test_a_users_inner_compressor_need_not_be_hashable():
    @dataclass(frozen=True)
    class Unhashable(Identity):
        __hash__ = None

    v = np.zeros(50)
    nested = RandK(0.2, inner=Unhashable())
    assert np.array_equal(nested.sample_indices(v, KEY), RandK(0.2).sample_indices(v, KEY))


def test_the_shapes_of_a_users_layout_may_be_lists():
    v = np.zeros(50)
    of_lists = RandK(0.2).sample_indices(v, KEY._replace(shapes=([5, 10],)))
    assert np.array_equal(of_lists, RandK(0.2).sample_indices(v, KEY))
