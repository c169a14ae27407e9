"""Bruck's all-gather holds long payloads once, with the traffic of packed records."""

import tracemalloc

import numpy as np
import pytest

from mpiddl.arrays import on_host
from mpiddl.comm.collectives import bruck
from mpiddl.comm.collectives.subgroup import subgroup
from mpiddl.comm.engine import Engine
from tests.fake_device import FakeDevice

pytestmark = pytest.mark.mpi(min_size=2)

CAPACITY = 16 * bruck.LONG_ROW_BYTES  # the records of short payloads stay below one row


def gather(comm, xp=np, longest=CAPACITY):
    """Gather payloads of unequal sizes; return the traffic, and the rows of memory allocated."""
    sizes = [(longest, 0, 1000 + rank)[rank % 3] for rank in range(comm.size)]
    expected = np.zeros((comm.size, CAPACITY), np.uint8)
    for rank, size in enumerate(sizes):
        expected[rank, :size] = 1 + rank
    group = subgroup(comm.uncounted(), range(comm.size)[::-1])
    payload = xp.asarray(expected[group.rank, : sizes[group.rank]])
    out = xp.zeros(expected.shape, np.uint8)

    tracemalloc.start()
    try:
        assert Engine(comm).wait(bruck.allgather(group, payload, out), "all-gather") == sizes
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    np.testing.assert_array_equal(on_host(out.reshape(-1)), expected.reshape(-1))
    return group.traffic, peak / CAPACITY


def test_long_rows_are_not_copied(comm, monkeypatch):
    traffic, rows = gather(comm)
    monkeypatch.setattr(bruck, "LONG_ROW_BYTES", CAPACITY + 1)
    packed_traffic, packed_rows = gather(comm)
    assert traffic == packed_traffic
    assert rows < 1 < comm.size <= packed_rows


@pytest.mark.parametrize("longest", [10, bruck.LONG_ROW_BYTES - 1, bruck.LONG_ROW_BYTES])
def test_only_long_payloads_take_sends_of_their_own(comm, monkeypatch, longest):
    sends = []
    isend = type(comm).isend
    monkeypatch.setattr(type(comm), "isend", lambda *call: sends.append(call) or isend(*call))
    traffic, _ = gather(comm, longest=longest)
    monkeypatch.undo()

    steps = (comm.size - 1).bit_length()
    long_payloads = len(range(0, comm.size, 3)) if longest >= bruck.LONG_ROW_BYTES else 0
    assert traffic.sent.messages == steps
    assert sum(comm.allgather(len(sends))) == comm.size * steps + long_payloads * (comm.size - 1)


def test_only_some_ranks_may_have_a_device(comm):
    gather(comm, FakeDevice().namespace if comm.rank % 2 else np)
