"""The collective `auto` and its zero-copy form: on one node, on several, and without /dev/shm."""

import errno
import os
import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

import mpiddl
from mpiddl.comm import mpi, node
from mpiddl.comm.collectives import auto, halving_doubling, steps
from mpiddl.comm.engine import Engine
from mpiddl.compression.identity import Identity
from mpiddl.errors import BufferMismatch, ConfigurationError, ProtocolError
from mpiddl.runtime.reduction import SharedGradient
from mpiddl.system.caching import BoundedCache
from tests.fake_device import FakeDevice
from tests.mpi import sums
from tests.mpi.comparison import compare

pytestmark = pytest.mark.mpi(min_size=2)

NODES = {
    "one node": lambda rank: 0,
    "pairs": lambda rank: rank // 2,
    "round robin": lambda rank: rank % 2,
    "apart": lambda rank: rank,
    "full /dev/shm": lambda rank: rank // 3,  # on the first node only
}


def no_space(*_):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.fixture(params=NODES)
def placed(request, monkeypatch):
    """A communicator on pretended nodes, with a buffer so small that vectors need many chunks."""
    monkeypatch.setattr(mpi, "_machine", lambda comm: comm.Split(NODES[request.param](comm.rank)))
    monkeypatch.setattr(node, "SLOT_BYTES", 1 << 15)
    monkeypatch.setattr(node, "MAX_SHORT_BYTES", 1 << 10)
    monkeypatch.setattr(auto, "RING_MIN_BYTES", 1 << 10)
    monkeypatch.setattr(auto, "MIN_PIECE_BYTES", 40_000)
    monkeypatch.setattr(auto, "MIN_MESSAGE_BYTES", 1)
    with mpi.MPICommunicator() as comm:
        comm.full = request.param == "full /dev/shm"
        if comm.full and comm.rank == 0:
            monkeypatch.setattr(os, "posix_fallocate", no_space)
        assert ("No space" in comm.node().shm_error) == comm.full
        yield comm


def ramp(b, factor, dtype=np.float32):
    return np.arange(b, dtype=dtype) * dtype(factor)


def test_buckets_in_any_order_give_exact_sums_and_counts(placed):
    comm, engine, n = placed, Engine(placed), placed.size
    sizes = [0, 1, 7, 7, 1000, 8192, 8193, 20_001]
    xs = [ramp(b, comm.rank + i, (np.float32, np.float64)[i % 2]) for i, b in enumerate(sizes)]

    def program():
        random = np.random.default_rng(comm.rank)
        for i in random.permutation(len(xs)).tolist():
            engine.start(auto.allreduce(comm.for_bucket(i // 2), xs[i], i % 2))
            yield comm.emulate_compute(random.uniform(-1e-3, 1e-3))

    engine.run(program())
    for i, x in enumerate(xs):
        assert np.array_equal(x, ramp(x.size, sum(range(n)) + n * i))
    comm.check_traffic()
    sent, shared = np.sum(comm.allgather((comm.traffic.sent.bytes, comm.traffic.shared_bytes)), 0)
    m = sum(x.nbytes for x in xs)
    assert sent == 2 * (n - 1) * m
    assert shared == (0 if comm.full else 2 * (n - len(comm.node().groups)) * m)


def test_the_zero_copy_form_equals_the_copying_one_on_all_ranks(placed):
    gradient = SharedGradient((3, 3001), np.float32, placed)
    assert gradient.zero_copy != placed.full
    for op in ("mean", "sum"):
        values = np.random.default_rng(len(op)).standard_normal((placed.size, 3, 3001), np.float32)
        gradient.array = values[placed.rank]
        result = gradient.allreduce(op)
        assert np.allclose(result, getattr(values, op)(axis=0), atol=1e-5)
        assert np.allclose(result, mpiddl.allreduce(gradient.array, placed, op, "auto"), atol=1e-5)
        assert len(set(placed.allgather(result.tobytes()))) == 1
        assert not result.flags.writeable
    placed.check_traffic()


@pytest.mark.enough(3)
def test_mismatched_shared_gradients_are_rejected(comm):
    with pytest.raises(ConfigurationError, match="disagree"):
        SharedGradient(comm.rank - 1, comm=comm)
    with pytest.raises(BufferMismatch, match="int32"):
        SharedGradient(3, "int32", comm)
    both = [SharedGradient(3, comm=comm) for _ in range(2)]
    with pytest.raises(ConfigurationError, match="disagree"):
        both[comm.rank % 2].allreduce()


def test_a_bucket_that_one_rank_starts_early_does_not_block_the_others(comm):
    engine, xs = Engine(comm), np.ones((3, 5))

    def program():
        early = 2 * (comm.rank % 2)
        engine.start(auto.allreduce(comm.for_bucket(early), xs[early]))
        yield from auto.allreduce(comm.for_bucket(1), xs[1])
        yield from auto.allreduce(comm.for_bucket(2 - early), xs[2 - early])

    engine.run(program())
    assert (xs == comm.size).all()


@pytest.mark.enough(3)
def test_labels_name_the_late_rank_and_mismatches_raise(comm):
    engine, last = Engine(comm), comm.size - 1
    comm.node()
    task = auto.allreduce(comm.for_bucket(4), np.ones(3 + (comm.rank == last)))
    handle = None if comm.rank == last else engine.start(task)
    comm.rendezvous()
    assert handle is None or f"with rank {last}, tag 0, bucket 4" in str(handle)
    comm.rendezvous()
    with pytest.raises(ProtocolError, match=f"4 float64 on rank {last}"):
        engine.run(task if handle is None else (wait for wait in [handle]))


@pytest.mark.enough(3)
@pytest.mark.parametrize(
    "line",
    [
        "bsp / allreduce:auto / identity / partitioned:32B,credit=64B",
        "local:2 / allreduce:auto / identity / whole",
        "ssp:20 / allreduce:auto / identity / layerwise",
    ],
)
def test_training_matches_the_simulator(comm, line):
    problem = mpiddl.problem("nc", comm.size, seed=11, d=12, layers=4, zeta2=0.5)
    compare(
        comm, mpiddl.Run(mpiddl.Variant.parse(f"{line} / sgd:0.01"), problem, 70, eval_every=70)
    )
    assert comm.traffic.shared_bytes > 0


@pytest.mark.enough(3)
def test_shared_memory_does_not_bypass_a_subclass_of_identity(comm):
    class Silent(Identity):
        def encode(self, v, payload, key):
            return super().encode(0 * v, payload, key)

    plain = mpiddl.Variant.parse("bsp / allreduce:auto / sgd:0.1")
    variant = replace(plain, channel=replace(plain.channel, compressor=Silent()))
    problem = mpiddl.problem("iso", comm.size)
    assert np.array_equal(mpiddl.run(mpiddl.Run(variant, problem, 2), comm).x, problem.start())


def test_replicas_agree_under_a_quorum(comm):
    problem = mpiddl.problem("nc", comm.size, seed=11, d=12, layers=4, zeta2=0.5)
    line = "ssp:2 / allreduce:auto,quorum=solo / identity / layerwise / sgd:0.1"
    x = mpiddl.run(mpiddl.Run(mpiddl.Variant.parse(line), problem, 8), comm).x
    assert len(set(comm.allgather(x.tobytes()))) == 1
    assert comm.traffic.shared_bytes > 0


@pytest.mark.enough(3)
@pytest.mark.parametrize("aware", "01")
def test_device_arrays_are_staged_once_or_sent_directly(monkeypatch, aware):
    monkeypatch.setenv("MPIDDL_CUDA_AWARE", aware)
    with mpi.MPICommunicator() as comm:
        x = FakeDevice().array(ramp(100, 1))
        x *= comm.rank  # a kernel that is still running
        total = mpiddl.allreduce(x, comm, "sum", "auto")
        assert np.array_equal(total.get(), ramp(100, sum(range(comm.size))))
        assert comm.traffic.staged_bytes == (0 if aware == "1" else 2 * x.nbytes)


@pytest.mark.parametrize("size", [0, 1, 1001])
def test_direct_messages_cross_between_nodes_as_few_bytes_as_possible(placed, size):
    placed.staging = "direct"  # the fake device's memory is on the host
    device, n = FakeDevice(), placed.size
    x, out = device.array(ramp(size, n * placed.rank)), device.array(np.zeros(size))
    Engine(placed).run(auto.allreduce(placed, x, out=out, mean=True))
    assert np.array_equal(out.get(), ramp(size, sum(range(n))))
    assert np.array_equal(x.get(), ramp(size, n * placed.rank))
    placed.check_traffic()

    remote = set(range(n)) - placed.local_ranks
    crossing = placed.allgather(sum(placed.traffic.sent_to[peer].bytes for peer in remote))
    assert sum(crossing) == 2 * (len(placed.node().groups) - 1) * x.nbytes
    assert sum(placed.allgather(placed.traffic.sent.bytes)) == 2 * (n - 1) * x.nbytes


def test_segments_change_neither_sums_nor_counts(comm, monkeypatch):
    monkeypatch.setattr(steps, "MIN_SEGMENT_BYTES", 64)
    monkeypatch.setattr(steps, "_PLANS", BoundedCache(steps._plan, len, max_bytes=0))
    for index, b in enumerate([65, 1001]):  # of 65 entries only one half is segmented
        vectors = sums.floats(comm.size, b, np.float32)
        sums.compare(comm, halving_doubling.allreduce, vectors, index)


@pytest.mark.enough(3)
@pytest.mark.parametrize("name", ["auto", "halving_doubling"])
def test_scratch_memory_is_a_small_part_of_a_long_vector(comm, name):
    x = np.ones(2 << 20)
    comm.node(blocking=True)
    tracemalloc.start()
    mpiddl.allreduce(x, comm, "sum", name, out=x)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert (x == comm.size).all()
    assert peak < x.nbytes / 6


@pytest.fixture
def pairs(monkeypatch):
    """A communicator on pretended nodes of two ranks."""
    monkeypatch.setattr(mpi, "_machine", lambda comm: comm.Split(comm.rank // 2))
    with mpi.MPICommunicator() as comm:
        if comm.size < 3:
            pytest.skip("two ranks are one node")
        comm.node()
        yield comm


def test_a_piece_passes_each_node_in_four_barriers(pairs):
    x = np.full(node.SLOT_BYTES * pairs.node().num_shards // 4, pairs.rank, np.float32)
    Engine(pairs).run(auto.allreduce(pairs, x))
    assert (x == sum(range(pairs.size))).all()
    assert pairs.node()._barriers == 4


def test_waiting_pieces_are_described_only_in_a_stall_report(pairs, monkeypatch):
    monkeypatch.setattr(auto, "MIN_PIECE_BYTES", 400)
    monkeypatch.setattr(auto, "MIN_MESSAGE_BYTES", 1)
    described = []
    monkeypatch.setattr(node, "format_ranks", lambda ranks: described.append(ranks) or "rank 1")
    engine = Engine(pairs)
    task = auto.allreduce(pairs, np.ones(200))
    handle = engine.start(task) if pairs.rank == 0 else None
    assert not described
    assert handle is None or "a piece waits for shared-memory all-reduce with rank 1" in str(handle)
    pairs.rendezvous()
    engine.run(task if handle is None else (wait for wait in [handle]))


@pytest.mark.parametrize("collective", ["halving_doubling", "auto"])
def test_long_exchanges_between_nodes_are_confirmed_without_a_trace(collective, monkeypatch):
    monkeypatch.setattr(mpi, "_machine", lambda comm: comm.Split(comm.rank))
    monkeypatch.setattr(steps, "_PLANS", BoundedCache(steps._plan, len, max_bytes=0))
    sizes = []
    isend = mpi.MPICommunicator.isend

    def noted(comm, buf, dest, tag=0):
        sizes.append(buf.size)
        return isend(comm, buf, dest, tag)

    def result(threshold):
        monkeypatch.setattr("mpiddl.comm.collectives.halving_doubling.CONFIRMED_BYTES", threshold)
        sizes.clear()
        with mpi.MPICommunicator() as comm:
            x = np.random.default_rng(comm.rank).normal(size=4099)
            mean = mpiddl.allreduce(x, comm, collective=collective)
            comm.check_traffic()
            assert any(comm.allgather(0 in sizes)) == (comm.size >= 4 and threshold < x.nbytes)
            return mean.tobytes(), comm.traffic.sent

    monkeypatch.setattr(mpi.MPICommunicator, "isend", noted)
    assert result(threshold=16_400) == result(threshold=10**9)

    if collective == "auto":  # its concurrent pieces keep the links busy without confirmations
        monkeypatch.setattr(halving_doubling, "CONFIRMED_BYTES", 1)
        monkeypatch.setattr(auto, "MIN_PIECE_BYTES", 8000)
        monkeypatch.setattr(auto, "MIN_MESSAGE_BYTES", 1)
        sizes.clear()
        with mpi.MPICommunicator() as comm:
            Engine(comm).run(auto.allreduce(comm, np.ones(4099)))
        assert min(sizes) > 0


@pytest.mark.enough(3)
@pytest.mark.parametrize(
    "line", ["bsp / ps", "local:2 / ps:down=diff+topk:0.5 / int8 / partitioned:8KB,credit=16KB"]
)
def test_servers_on_several_nodes_send_before_they_receive(line, monkeypatch):
    monkeypatch.setattr(mpi, "_machine", lambda comm: comm.Split(comm.rank))
    irecv = mpi.MPICommunicator.irecv
    sends_ahead = []

    def noted(bucket_comm, *arguments):
        if bucket_comm.traffic is comm.traffic:
            sends_ahead.append(comm.traffic.sent.messages - len(sends_ahead))
        return irecv(bucket_comm, *arguments)

    with mpi.MPICommunicator() as comm:
        monkeypatch.setattr(mpi.MPICommunicator, "irecv", noted)
        problem = mpiddl.problem("nc", comm.size, seed=11, d=9000, layers=2)
        compare(comm, mpiddl.Run(f"{line} / sgd:0.01", problem, 3))
        assert min(sends_ahead) >= 1

        rounds = (1, *[3] * (comm.size - 1))  # a server goes on after its own worker has stopped
        compare(comm, mpiddl.Run(f"{line} / sgd:0.01", problem, 3, rounds_per_worker=rounds))
