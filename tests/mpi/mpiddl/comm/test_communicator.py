"""The MPI communicator: transfers, traffic counters, validation and shutdown."""

import os
import time

import numpy as np
import pytest
from mpi4py import MPI

from mpiddl.comm.engine import Engine
from mpiddl.comm.mpi import DTYPES, TAGS_PER_BUCKET, MPICommunicator, open_communicator
from mpiddl.comm.out_of_band import MAX_GATHERED_BYTES
from mpiddl.errors import BufferMismatch, ConfigurationError, ProtocolError

pytestmark = pytest.mark.mpi
several = pytest.mark.mpi(min_size=2)


def neighbours(comm):
    return (comm.rank - 1) % comm.size, (comm.rank + 1) % comm.size


def ring_shift(comm, x, y, tag=0):
    """Send `x` to the next rank, receive `y` from the previous one; return the bytes received."""
    before, after = neighbours(comm)
    receive = comm.irecv(y, before, tag)
    yield [comm.isend(x, after, tag), receive]
    return receive.nbytes


def numbers(rank, size, dtype=np.float32):
    return (np.arange(size) % 50 + rank).astype(dtype)


@pytest.mark.sampled
@pytest.mark.enough(3)
@several
@pytest.mark.parametrize("dtype", DTYPES)
@pytest.mark.parametrize("size", [0, 1, 1000, 300_000])
def test_every_dtype_is_transferred_and_counted(comm, run, dtype, size):
    before, after = neighbours(comm)
    x, y = numbers(comm.rank, size, dtype), np.zeros(size + 3, dtype)
    x.flags.writeable = False  # sending only reads
    nbytes = run(ring_shift(comm, x, y))
    assert nbytes == size * dtype.itemsize
    assert np.array_equal(y[:size], numbers(before, size, dtype))
    assert not y[size:].any()
    for count in (
        comm.traffic.sent_to[after],
        comm.traffic.received_from[before],
        comm.traffic.sent,
    ):
        assert (count.messages, count.bytes) == (1, nbytes)
    comm.check_traffic()


@pytest.mark.sampled
@pytest.mark.enough(3)
@several
@pytest.mark.parametrize("spare", [0, 1, 40])
@pytest.mark.parametrize("size", [0, 1, 15, 16, 17, 32, 100])
def test_chunks_of_long_messages_match_only_their_receive(size, spare):
    with MPICommunicator(chunk_bytes=64) as comm:  # 16 entries
        before, after = neighbours(comm)
        x = numbers(comm.rank, size)
        y, short, again = np.zeros(size + spare), np.zeros(2), np.zeros(size + spare)
        y, short, again = (each.astype(np.float32) for each in (y, short, again))

        def task():
            receives = [comm.irecv(each, before) for each in (y, short, again)]
            for each in (x, x[:1], x):
                comm.isend(each, after)
            yield receives
            return [receive.nbytes for receive in receives]

        assert Engine(comm).run(task()) == [x.nbytes, x[:1].nbytes, x.nbytes]
        for each in (y, again):
            assert np.array_equal(each[:size], numbers(before, size))
            assert not each[size:].any()
        assert comm.traffic.received.messages == 2 * (size // 16 + 1) + 1
        comm.check_traffic()


class Spy(MPI.Intracomm):
    """Records the size of each buffer passed to MPI."""

    seen: list[int]

    def Isend(self, buf, dest, tag=0):  # noqa: N802
        self.seen.append(memoryview(buf[0]).nbytes)
        return super().Isend(buf, dest, tag)


@several
def test_counted_bytes_equal_those_passed_to_mpi(comm, run):
    spy = Spy(comm._raw)
    spy.seen, comm._raw = [], spy
    for size in (0, 1, 1000):
        run(ring_shift(comm, np.ones(size), np.zeros(size)))
        run(ring_shift(comm.for_bucket(3), np.ones(size), np.zeros(size)))
    run(ring_shift(comm.uncounted(), np.ones(9), np.zeros(9)))
    assert spy.seen == [0, 0, 8, 8, 8000, 8000]
    assert (comm.traffic.sent.messages, comm.traffic.sent.bytes) == (6, sum(spy.seen))


@several
def test_a_lost_message_is_reported_on_all_ranks(comm, run):
    run(ring_shift(comm, np.ones(5), np.zeros(5)))
    comm.check_traffic()
    if comm.rank == 0:
        comm.isend(np.ones(2), 1)
    with pytest.raises(ProtocolError, match=r"rank 1 received .* bytes from rank 0"):
        comm.check_traffic()
    if comm.rank == 1:
        run(wait(comm.irecv(np.ones(2), 0)))
    comm.check_traffic()


def wait(request):
    yield request


@several
def test_user_messages_are_isolated_from_library_messages(comm, run):
    before, after = neighbours(comm)
    ours, theirs = np.zeros(1), np.zeros(1)
    receive = comm.irecv(ours, before)
    user = MPI.COMM_WORLD.Irecv(theirs, MPI.ANY_SOURCE, MPI.ANY_TAG)
    comm.isend(np.full(1, 1.0), after)
    run(wait(receive))
    assert not user.Test()
    comm.rendezvous()
    MPI.COMM_WORLD.Send(np.full(1, 2.0), after, 0)
    user.Wait()
    assert (ours[0], theirs[0]) == (1, 2)


@several
def test_buckets_and_measurements_have_separate_tags(comm, run):
    before, after = neighbours(comm)
    ways = [
        comm,
        comm.for_bucket(0),
        comm.for_bucket(1),
        comm.uncounted(),
        comm.uncounted().for_bucket(1),
    ]
    got = [np.zeros(1) for _ in ways]

    def task():
        receives = [way.irecv(y, before, 7) for way, y in zip(ways, got, strict=True)]
        for index, way in reversed(list(enumerate(ways))):
            way.isend(np.full(1, float(index)), after, 7)
        yield receives

    run(task())
    assert [y[0] for y in got] == [0, 1, 2, 3, 4]
    assert comm.traffic.sent.messages == 3
    assert comm.for_bucket(5).traffic is comm.traffic


def test_nested_buckets_are_rejected(comm):
    with pytest.raises(ProtocolError):
        comm.for_bucket(1).for_bucket(1)


@pytest.mark.enough(3)
@several
@pytest.mark.parametrize(
    "x",
    [
        np.zeros((2, 2)),
        np.zeros(4)[::2],
        np.zeros(4)[::-1],
        np.zeros(()),
        np.zeros(2, np.longdouble),
        np.zeros(2, np.complex64),
        np.zeros(2, bool),
        np.zeros(2, ">f4"),
        np.zeros(2, object),
        np.ma.zeros(2),
        [1.0, 2.0],
    ],
    ids=str,
)
def test_unsupported_buffers_are_rejected(comm, x):
    for call in (comm.isend, comm.irecv):
        with pytest.raises(BufferMismatch):
            call(x, neighbours(comm)[1])
    assert not comm.traffic.sent.messages


@several
def test_the_error_names_the_dtype_and_read_only_targets_are_rejected(comm):
    with pytest.raises(TypeError, match="complex64"):
        comm.isend(np.zeros(2, np.complex64), neighbours(comm)[1])
    frozen = np.zeros(2)
    frozen.flags.writeable = False
    with pytest.raises(BufferMismatch, match="read-only"):
        comm.irecv(frozen, neighbours(comm)[1])


def test_invalid_peers_and_tags_are_rejected(comm):
    for peer, tag in ((comm.rank, 0), (comm.size, 0), (-1, 0)):
        with pytest.raises(ProtocolError):
            comm.isend(np.zeros(1), peer, tag)
    if comm.size > 1:
        for tag in (-1, TAGS_PER_BUCKET):
            with pytest.raises(ProtocolError):
                comm.irecv(np.zeros(1), (comm.rank + 1) % comm.size, tag)


@several
def test_a_truncation_error_names_the_receive(comm, run):
    before, after = neighbours(comm)
    comm.isend(np.ones(9), after, 3)
    with pytest.raises(ProtocolError, match=f"recv from {before}, tag 3"):
        run(wait(comm.irecv(np.zeros(4), before, 3)))


def test_disagreement_is_reported_on_all_ranks(comm):
    comm.require_equal("the seed", 5)
    comm.require_equal("shapes", (np.float32, (3, 4)))
    if comm.size > 1:
        with pytest.raises(ConfigurationError, match=r"seed.*on rank 0;.*on rank") as caught:
            comm.require_equal("the seed", 0 if comm.rank == 0 else 1)
        assert len(set(MPI.COMM_WORLD.allgather(str(caught.value)))) == 1


def test_a_long_object_among_short_ones_is_gathered_whole(comm):
    for length in 0, 490, 494, 495, 5000:  # a pickle of 494 characters fills the first message
        texts = ["x" * length, *map(str, range(1, comm.size))]
        assert comm.allgather_short(texts[comm.rank]) == texts


@several
def test_only_the_first_mismatch_is_reported(comm):
    known = {"the seed": 1, "shapes": [7] * 1000}
    comm.require_equal("the run", known)
    with pytest.raises(ConfigurationError, match=r"^ranks disagree on the clocks: 0 on rank 0;"):
        comm.require_equal("the run", known | {"the clocks": comm.rank, "the end": comm.rank})


@several
def test_differing_options_are_rejected_on_all_ranks():
    with pytest.raises(ConfigurationError, match="chunk_bytes"):
        MPICommunicator(chunk_bytes=64 if MPI.COMM_WORLD.rank else 128)


@pytest.mark.parametrize("options", [{"chunk_bytes": 12}, {"chunk_bytes": 0}, {"staging": "no"}])
def test_wrong_options_are_rejected(options):
    with pytest.raises(ConfigurationError):
        MPICommunicator(**options)


def test_gather(comm):
    everyone = comm.gather(comm.rank**2)
    assert everyone == ([r**2 for r in range(comm.size)] if comm.rank == 0 else None)


@several
def test_a_waiting_rank_yields_the_core(comm, run, monkeypatch):
    """Rank 0 arrives only after rank 1 has slept, so a wait that spins would never end."""
    sleep = time.sleep

    def release_rank_0(seconds):
        monkeypatch.setattr(time, "sleep", sleep)
        MPI.COMM_WORLD.send(seconds, 0)

    for wait_for_all in (comm.rendezvous, lambda: run(ring_shift(comm, np.ones(1), np.ones(1)))):
        comm.rendezvous()
        if comm.rank == 0:
            assert MPI.COMM_WORLD.recv(source=1) > 0
        elif comm.rank == 1:
            monkeypatch.setattr(time, "sleep", release_rank_0)
        wait_for_all()


def test_emulated_computation_waits_for_the_given_time(comm, run):
    def task():
        start = comm.now()
        yield [comm.emulate_compute(0.05), comm.emulate_compute(0.02)]
        return comm.now() - start

    assert run(task()) >= 0.05
    assert comm.emulate_compute(0).done
    assert comm.emulate_compute(-1.0).done


def test_add_is_in_place_and_completes_immediately(comm):
    x = np.ones(3)
    assert comm.add(x, x).done
    assert x.tolist() == [2, 2, 2]


@pytest.mark.parametrize("dtype", [np.float32, np.float64, np.int32, np.int64])
def test_native_allreduce(comm, run, dtype):
    x = numbers(comm.rank, 10, dtype)
    run(wait(comm.iallreduce(x)))
    assert np.array_equal(x, sum(numbers(rank, 10, dtype) for rank in range(comm.size)))
    assert not comm.traffic.sent.messages
    with pytest.raises(BufferMismatch):
        comm.iallreduce(np.zeros(3, np.float16))


@several
def test_split_communicators_have_separate_ranks_and_traffic_but_one_engine(comm, run):
    part = comm.split(comm.rank % 2)
    assert part.size == len(range(comm.rank % 2, comm.size, 2))
    assert part.rank == comm.rank // 2
    y = np.zeros(1)
    if part.size > 1:
        run(ring_shift(part, np.full(1, float(comm.rank)), y))
        assert y[0] == (part.rank - 1) % part.size * 2 + comm.rank % 2
    listening = comm.irecv(np.zeros(1), neighbours(comm)[0])
    part.close()
    comm.isend(np.zeros(1), neighbours(comm)[1])
    run(wait(listening))
    assert comm.traffic.sent.messages == 1


@several
def test_close_completes_pending_sends():
    with MPICommunicator() as comm:
        y = np.zeros(1 << 18)
        if comm.rank == 0:
            comm.isend(np.ones(1 << 18), 1)  # too long to buffer; only comm keeps it alive
        elif comm.rank == 1:
            time.sleep(0.1)
            Engine(comm).run(wait(comm.irecv(y, 0)))
            assert y.all()
    comm.close()  # again


@several
def test_an_unmatched_send_is_reported(comm, run):
    if comm.rank == 0:
        comm.isend(np.ones(1 << 18), 1, 5)
        with pytest.raises(ProtocolError, match="never received: send to 1, tag 5"):
            comm._transfers.drain(comm._raw, limit=0.2)
    comm.rendezvous()
    if comm.rank == 1:
        run(wait(comm.irecv(np.ones(1 << 18), 0, 5)))


@several
def test_unmatched_receives_do_not_block_close():
    with MPICommunicator() as comm:
        comm.irecv(np.zeros(3), neighbours(comm)[0])


def test_close_does_not_block_an_exception():
    def fail():
        with MPICommunicator() as comm:
            if comm.size > 1:
                comm.isend(np.ones(1 << 18), neighbours(comm)[1])
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail()


def test_opened_closes_only_communicators_that_it_created(comm):
    with open_communicator(comm) as same:
        assert same is comm
    comm.rendezvous()
    with open_communicator(MPI.COMM_WORLD) as ours:
        ours.rendezvous()
    assert ours._raw == MPI.COMM_NULL


def test_null_and_closed_communicators_are_rejected():
    with MPICommunicator() as closed:
        pass
    for nothing in (closed, MPI.COMM_NULL):
        with pytest.raises(ConfigurationError, match="COMM_NULL"), open_communicator(nothing):
            pass


def test_library_thread_level_and_oversubscription_are_reported(comm):
    assert comm.thread_level in ("SINGLE", "FUNNELED", "SERIALIZED", "MULTIPLE")
    assert "MPI" in comm.library
    assert "\n" not in comm.library
    assert comm.ranks_per_core * (os.cpu_count() or 1) >= comm.size


def test_a_large_object_is_gathered_beside_small_ones(comm):
    objects = [*range(comm.size - 1), np.random.default_rng(0).bytes(MAX_GATHERED_BYTES)]
    assert comm.allgather(objects[comm.rank]) == objects
