"""The baseline of `links` computes the sum, and sends the fewest bytes between hosts."""

from types import SimpleNamespace

import numpy as np
import pytest

from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.links.plain import plain_allreduce

pytestmark = pytest.mark.mpi


@pytest.mark.parametrize("per_host", [1, 2, 3, 4])
def test_the_sum_and_the_bytes_between_hosts(comm, per_host):
    hosts, rest = divmod(comm.size, per_host)
    if rest:
        pytest.skip("the ranks do not fill such hosts")
    crossing = []

    def send(block, peer):
        if peer // per_host != comm.rank // per_host:
            crossing.append(block.nbytes)
        return comm._raw.Isend(block, peer)

    counting = SimpleNamespace(rank=comm.rank, size=comm.size, Isend=send, Irecv=comm._raw.Irecv)
    vectors = np.random.default_rng(0).integers(1000, size=(comm.size, 101)).astype(float)
    x = vectors[comm.rank].copy()
    plain_allreduce(counting, Placement(hosts, per_host), x, np.empty_like(x))

    assert sum(comm.allgather(sum(crossing))) == 2 * (hosts - 1) * x.nbytes
    assert np.array_equal(x, vectors.sum(axis=0))
