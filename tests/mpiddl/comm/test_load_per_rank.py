"""A rule's sum of some workers and the bitmaps of unchanged entries pile up on no rank."""

import numpy as np
import pytest

from mpiddl.comm.simulated import Simulator
from mpiddl_extras.rules.runtime.messages import Envelope, weighted_sum


@pytest.mark.parametrize("senders", [[5], [3, 4], range(1, 30)])
def test_a_sum_of_some_workers_is_in_rank_order_and_none_receives_all(senders):
    ranks = 32
    vectors = np.random.default_rng(0).standard_normal((ranks, 50), "float32")
    dense = Envelope(vectors[0].shape, vectors.dtype.str)
    envelopes = [dense if rank in senders else None for rank in range(ranks)]

    def program(comm, engine):
        total = yield from weighted_sum(vectors[comm.rank], None, envelopes, None, comm)
        assert np.array_equal(total, sum(vectors[rank] for rank in senders))
        assert comm.traffic.received.bytes <= 2 * total.nbytes

    Simulator(ranks).run(program)


@pytest.mark.slow
@pytest.mark.parametrize("density", [0.5, 0.99])  # only the second can be deflated at first
@pytest.mark.parametrize("ranks", [2, 3, 13, 32])
def test_bitmaps_are_intersected_in_few_messages(ranks, density):
    pytest.importorskip("torch")
    from mpiddl_extras.pytorch.unchanged import intersect_bitmaps

    bits = np.random.default_rng(0).random((ranks, 4001)) < density

    def program(comm, engine):
        bitmap = np.packbits(bits[comm.rank])
        sent = yield from intersect_bitmaps(comm, bitmap)
        assert np.array_equal(bitmap, np.packbits(bits.all(axis=0)))
        assert sent == comm.traffic.sent.bytes <= np.ceil(np.log2(ranks)) * bitmap.size

    Simulator(ranks).run(program)
