"""Any number of buckets fits into the smallest tag range that the MPI standard allows."""

from itertools import product

import numpy as np
import pytest
from mpi4py import MPI

from mpiddl.comm import mpi
from mpiddl.comm.engine import Engine
from mpiddl.comm.tags import TAGS_PER_BUCKET, direct_tag
from mpiddl.errors import ProtocolError

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]


def wait(requests):
    yield requests


def test_direct_tags_are_distinct():
    pairs = [
        *product([None], range(TAGS_PER_BUCKET), range(3)),
        *product(range(1200), range(9), range(3)),
    ]
    tags = [tag for pair in pairs if (tag := direct_tag(*pair)) is not None]
    assert len(set(tags)) == len(tags)
    assert max(tags) < 32_766


@pytest.mark.parametrize("entries", [0, 3, 20_000])  # the last in chunks
@pytest.mark.parametrize("one_by_one", [False, True])
def test_messages_reach_their_bucket_and_tag_in_order(monkeypatch, entries, one_by_one):
    used = set()

    class Recording(MPI.Intracomm):
        def Isend(self, buffer, dest, tag):
            used.add(tag)
            return super().Isend(buffer, dest, tag)

    monkeypatch.setattr(mpi, "duplicate", lambda comm: Recording(comm.Dup()))
    places = list(enumerate(product([0, 7, 1192, 1193, 10**9], [0, 7, 8, TAGS_PER_BUCKET - 1])))
    with mpi.MPICommunicator(chunk_bytes=1 << 16) as comm:
        before, after = (comm.rank - 1) % comm.size, (comm.rank + 1) % comm.size
        found, receives = np.zeros((len(places), 2, entries)), []
        for turn, (index, (bucket, tag)) in product(range(2), places):
            comm.for_bucket(bucket).isend(np.full(entries, 2.0 * index + turn), after, tag)
        for (index, (bucket, tag)), turn in product(places[::-1], range(2)):
            receives.append(comm.for_bucket(bucket).irecv(found[index, turn], before, tag))
            if one_by_one:
                Engine(comm).run(wait(receives))
        Engine(comm).run(wait(receives))
        assert (found == np.arange(2 * len(places)).reshape(-1, 2, 1)).all()
        assert comm.traffic.sent.bytes == found.nbytes
        comm.check_traffic()
    assert max(used) == 32_767


def test_errors_name_only_the_failed_receive(comm, run):
    before, after = (comm.rank - 1) % comm.size, (comm.rank + 1) % comm.size
    comm.for_bucket(5000).irecv(np.zeros(1), before)  # never matched, and cancelled on close
    comm.for_bucket(2).isend(np.ones(9), after)
    with pytest.raises(ProtocolError, match=f"in: recv from {before}, tag 0, bucket 2:"):
        run(wait(comm.for_bucket(2).irecv(np.zeros(4), before)))
