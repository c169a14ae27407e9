"""Polling is infrequent and finds every completed transfer, tested with a fake MPI."""

import gc
import random
import time
import weakref
from itertools import count

import numpy as np
import pytest

from mpiddl.comm import Traffic
from mpiddl.comm.transfers import (
    BATCH_REQUESTS,
    POLL_INTERVAL,
    Envelope,
    Incoming,
    Outgoing,
    Transfers,
    chunks,
    require_chunk,
)
from mpiddl.errors import ConfigurationError, ProtocolError
from tests.cost import FakeTime


class Posted:
    """A fake MPI request and its status; it is complete once `count` is set."""

    def __init__(self, capacity=0):
        self.capacity, self.count, self.null = capacity, None, False

    def __bool__(self):
        return not self.null

    def Get_count(self):  # noqa: N802
        return self.count

    def Get_status(self):  # noqa: N802
        return self.count is not None


class FakeMPI:
    def __init__(self):
        self.polls, self.posted, self.fails = 0, [], False

    def testsome(self, requests, statuses):
        self.polls += 1
        found = [i for i, r in enumerate(requests) if r.count is not None and not r.null]
        statuses[: len(found)] = [requests[i] for i in found]
        for i in found:
            requests[i].null = True
        if self.fails:
            raise RuntimeError("truncated")
        return found

    def Irecv(self, message, source, tag):  # noqa: N802
        self.posted.append(Posted(message[0].nbytes))
        return self.posted[-1]


@pytest.fixture
def mpi():
    return FakeMPI()


@pytest.fixture
def transfers(mpi):
    return Transfers(mpi.testsome, ranks_per_core=16)


@pytest.fixture
def clock(monkeypatch):
    fake = FakeTime(tick=1e-6)
    monkeypatch.setattr("mpiddl.comm.transfers.time", fake)
    monkeypatch.setattr("mpiddl.comm.transfers.yield_cpu", fake.perf_counter)
    return fake


def poll(transfers):
    """Force a poll, as a waiting rank does."""
    transfers._next_poll = 0.0
    return transfers.progress()


def test_polling_is_rate_limited_while_busy(mpi, transfers):
    transfers.watch(Posted(), Outgoing("send", None))
    start = time.perf_counter()
    for _ in range(1000):
        transfers.progress()
    assert 1 <= mpi.polls <= (time.perf_counter() - start) / POLL_INTERVAL + 2


@pytest.mark.parametrize("ranks_per_core", [1, 2, 16])
def test_idle_polls_immediately_and_sleeps_during_long_waits(mpi, clock, ranks_per_core):
    transfers = Transfers(mpi.testsome, ranks_per_core)
    transfers.watch(Posted(), Outgoing("send", None))
    for _ in range(20):
        transfers.idle()
    assert mpi.polls >= 10
    while clock.now < 0.2:
        transfers.idle()
    assert clock.slept > 0.9 * clock.now


@pytest.mark.parametrize(("backlog", "sleeps"), [(0, []), (10, []), (1000, [0.01])])
def test_a_rank_takes_in_its_backlog_before_a_long_sleep(transfers, monkeypatch, backlog, sleeps):
    posted, send, slept = Posted(), Outgoing("send", None), []
    calls = count()

    def take_in_one_message():
        if next(calls) == backlog:
            posted.count = 0

    posted.Get_status = take_in_one_message
    transfers.watch(posted, send)
    monkeypatch.setattr(time, "sleep", slept.append)
    transfers.sleep_if_idle(0.01)
    assert slept == sleeps
    assert send.done == (not sleeps)


def test_wait_after_work_starts_without_sleeping(mpi, monkeypatch):
    transfers = Transfers(mpi.testsome, ranks_per_core=1)
    transfers.watch(Posted(), Outgoing("send", None))
    for _ in range(5000):  # other tasks make progress, so the rank is never idle
        poll(transfers)
    slept = []
    monkeypatch.setattr(time, "sleep", slept.append)
    for _ in range(10):
        transfers.idle()
    assert not slept


@pytest.mark.parametrize("ranks_per_core", [0.5, 1, 2, 4])
def test_short_wait_completes_without_sleeping(mpi, monkeypatch, ranks_per_core):
    transfers = Transfers(mpi.testsome, ranks_per_core)
    posted, send = Posted(), Outgoing("send", None)
    transfers.watch(posted, send)
    polls = iter(range(10))

    def yield_cpu():
        if next(polls) == 7:  # another rank did its part while it had the core
            posted.count = 0

    monkeypatch.setattr("mpiddl.comm.transfers.yield_cpu", yield_cpu)
    monkeypatch.setattr(time, "sleep", lambda _: pytest.fail("slept"))
    transfers.idle()
    assert send.done


def test_heavily_oversubscribed_rank_sleeps_immediately(mpi, monkeypatch):
    transfers, slept = Transfers(mpi.testsome, ranks_per_core=16), []
    transfers.watch(Posted(), Outgoing("send", None))
    monkeypatch.setattr("mpiddl.comm.transfers.yield_cpu", lambda: pytest.fail("spun"))
    monkeypatch.setattr(time, "sleep", slept.append)
    transfers.idle()
    assert slept


@pytest.mark.parametrize("ranks_per_core", [1, 16])
def test_the_requests_visited_per_message_do_not_grow_with_their_number(mpi, clock, ranks_per_core):
    backlog = [Posted() for _ in range(20 * BATCH_REQUESTS)]
    sends = [Outgoing("send", None) for _ in backlog]
    visited = []

    def take_in_one_message(requests, statuses):
        if backlog:
            backlog.pop().count = 0
        visited.append(len(requests))
        return mpi.testsome(requests, statuses)

    transfers = Transfers(take_in_one_message, ranks_per_core)
    for posted, send in zip(backlog, sends, strict=True):
        transfers.watch(posted, send)
    random.Random(0).shuffle(backlog)
    while not all(send.done for send in sends):
        transfers.idle()
    assert sum(visited) <= BATCH_REQUESTS * len(sends)
    assert not clock.slept


@pytest.mark.parametrize("batch", [1, 3, BATCH_REQUESTS])
def test_completions_are_found_in_any_order(transfers, monkeypatch, batch):
    monkeypatch.setattr("mpiddl.comm.transfers.BATCH_REQUESTS", batch)
    rng = random.Random(0)
    in_flight, sends = [], []
    for _ in range(300):
        for _ in range(rng.randrange(4)):
            sends.append(Outgoing(f"send {len(sends)}", None, rng.randrange(1, 4)))
            for _ in range(sends[-1].chunks_left):
                in_flight.append((Posted(), sends[-1]))
                transfers.watch(*in_flight[-1])
        rng.shuffle(in_flight)
        ended = [in_flight.pop() for _ in range(min(len(in_flight), rng.randrange(6)))]
        before = {id(send): send.chunks_left for _, send in ended}
        for request, _ in ended:
            request.count = 0
        assert poll(transfers) == bool(ended)
        for _, send in ended:
            assert send.chunks_left == before[id(send)] - [s for _, s in ended].count(send)
    assert {send for _, send in in_flight} == {send for send in sends if not send.done}
    assert any(send.done for send in sends)


def test_chunked_receive_blocks_later_receives_from_the_same_source(mpi, transfers):
    traffic = Traffic()
    line, other = (Envelope(mpi, None, source, 0, traffic) for source in (1, 2))
    first, second = (Incoming(line, np.zeros(5), 16) for _ in range(2))
    short, elsewhere = (Incoming(each, np.zeros(1), 16) for each in (line, other))
    for incoming in (first, short, second, elsewhere):
        transfers.receive(incoming)
    assert [request.capacity for request in mpi.posted] == [16, 8]  # first and elsewhere
    for index, nbytes in ((0, 16), (2, 16), (3, 0)):  # four entries: the last chunk is empty
        assert not first.done
        mpi.posted[index].count = nbytes
        poll(transfers)
    assert first.done
    assert first.nbytes == 32
    assert [request.capacity for request in mpi.posted[4:]] == [8, 16]  # short and second
    assert traffic.received.messages == 3


def test_failures_name_the_operation(mpi, transfers):
    transfers.watch(Posted(), Outgoing("innocent", None))
    guilty = Posted()
    transfers.watch(guilty, Outgoing("guilty", None))
    guilty.count, mpi.fails = 0, True
    with pytest.raises(ProtocolError, match="failed in: guilty: truncated"):
        poll(transfers)


def test_timers_end_in_time_order(transfers, clock):
    late, soon = transfers.timer(0.02, "rest"), transfers.timer(0.01, "rest")
    assert not transfers.progress()
    while not soon.done:
        transfers.idle()
    assert not late.done
    assert clock.now == pytest.approx(0.01, abs=1e-4)
    assert clock.slept > 0.9 * clock.now
    clock.sleep(0.02)
    assert transfers.progress()
    assert late.done


def test_a_pending_request_outlives_its_transfers():
    """It owns a buffer, to which MPI_Finalize may write after Python has freed everything else."""
    transfers = Transfers(FakeMPI().testsome, ranks_per_core=1.0)
    request = Posted()
    transfers.watch(request, Outgoing("send", None))
    references = weakref.ref(transfers), weakref.ref(request)

    del transfers, request
    gc.collect()

    assert [reference() is None for reference in references] == [True, False]


@pytest.mark.parametrize("size", [0, 1, 7, 8, 9, 16, 100])
@pytest.mark.parametrize("chunk_bytes", [8, 64])
def test_all_chunks_but_the_last_are_full(size, chunk_bytes):
    x = np.arange(size, dtype=np.float64)
    pieces = chunks(x, chunk_bytes)
    assert np.array_equal(np.concatenate(pieces), x)
    assert all(piece.nbytes == chunk_bytes for piece in pieces[:-1])
    assert pieces[-1].nbytes < chunk_bytes
    assert all(np.shares_memory(piece, x) for piece in pieces if piece.size)


@pytest.mark.parametrize("chunk_bytes", [0, -8, 12, 1 << 31])
def test_invalid_chunk_sizes_are_rejected(chunk_bytes):
    with pytest.raises(ConfigurationError, match="multiple of 8"):
        require_chunk(chunk_bytes)
