"""Collectives under MPI: results and traffic are identical to the simulator's."""

import time
from functools import partial

import numpy as np
import pytest

from mpiddl.comm.collectives import allgathers, allreduces, double_tree, parse_allreduce
from mpiddl.comm.collectives.alltoall import alltoall
from mpiddl.comm.collectives.barrier import barrier
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.collectives.merge import merge
from mpiddl.comm.engine import Engine
from mpiddl.errors import BufferMismatch
from tests.mpi.sums import compare, floats

pytestmark = pytest.mark.mpi

NAMES = sorted(set(allreduces) - {"native"})
SIZES = [0, 1, 7, 8, 64, 1000, 100_000]


@pytest.mark.sampled
@pytest.mark.parametrize("dtype", [np.float32, np.float64])
@pytest.mark.parametrize("name", NAMES)
def test_sums_and_traffic_match_the_simulator(comm, name, dtype):
    for index, b in enumerate(SIZES):
        compare(comm, allreduces[name], floats(comm.size, b, dtype), index)


@pytest.mark.parametrize("piece", [4096, 100_000])
def test_a_segmented_double_tree_matches_the_simulator(comm, piece):
    for index, b in enumerate([0, 5, 10_000]):
        algorithm = partial(double_tree.allreduce, piece=piece)
        compare(comm, algorithm, floats(comm.size, b, np.float64), index)


@pytest.mark.parametrize("name", ["torus", "hierarchical"])
def test_groups_of_every_size(comm, name):
    sizes = [group for group in range(1, comm.size + 1) if comm.size % group == 0]
    for index, group in enumerate(sizes):
        compare(
            comm, parse_allreduce(f"{name}:{group}"), floats(comm.size, 1000, np.float32), index
        )


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_native_allreduce_is_correct_and_not_counted(comm, dtype):
    before = comm.traffic.sent.messages
    for b in SIZES:
        x = np.arange(b, dtype=dtype) * (comm.rank + 1)
        Engine(comm).run(allreduces["native"](comm, x))
        expected = np.arange(b, dtype=dtype) * (comm.size * (comm.size + 1) // 2)
        np.testing.assert_array_equal(x, expected)
    assert comm.traffic.sent.messages == before


@pytest.mark.parametrize("name", NAMES)
def test_invalid_buffers_are_rejected_before_any_message(comm, name):
    read_only = np.ones(8, np.float32)
    read_only.flags.writeable = False
    before = comm.traffic.sent.messages
    for x in (np.ones(8)[::2], np.ones(8)[::-1], np.ones((2, 4)), np.ones((4, 3))[:, 1], read_only):
        with pytest.raises(BufferMismatch):
            Engine(comm).run(allreduces[name](comm, x))
        assert (x == 1).all()
    assert comm.traffic.sent.messages == before


@pytest.mark.parametrize("name", sorted(allgathers))
def test_allgather_of_payloads_of_any_size(comm, name):
    for turn in range(4):
        sizes = [(7 * rank + turn) % 5 for rank in range(comm.size)]
        out = np.full((comm.size, 6), 255, np.uint8)
        mine = np.full(sizes[comm.rank], comm.rank, np.uint8)
        assert Engine(comm).run(allgathers[name](comm, mine, out)) == sizes
        for rank, (row, size) in enumerate(zip(out, sizes, strict=True)):
            assert row.tolist() == [rank] * size + [255] * (6 - size)


def test_broadcast_merge_and_alltoall_of_payloads_of_any_size(comm):
    n, rank, run = comm.size, comm.rank, Engine(comm).run
    for root in range(n):
        x = np.arange(root, dtype=np.float32) if rank == root else np.ones(n, np.float32)
        assert run(broadcast(comm, x, root)).tolist() == list(range(root))
    mine = np.full(rank, rank, np.uint8)
    merged = run(merge(comm, mine, n * n, lambda one, other: np.concatenate((one, other))))
    assert merged.tolist() == [each for each in range(n) for _ in range(each)]
    out = np.full((n, 2 * n), 255, np.uint8)
    sizes = [rank + dest for dest in range(n)]
    parts = np.repeat(np.arange(n), sizes).astype(np.uint8)
    assert run(alltoall(comm, parts, sizes, out)) == sizes
    for row, size in zip(out, sizes, strict=True):
        assert row.tolist() == [rank] * size + [255] * (2 * n - size)


def test_the_barrier_waits_for_a_late_rank(comm):
    def program(late):
        if comm.rank == late:
            yield comm.emulate_compute(0.05)
        entered = time.monotonic()  # one clock for all ranks of a host
        yield from barrier(comm)
        return entered, time.monotonic()

    for late in range(comm.size):
        entered, left = zip(*comm.allgather(Engine(comm).run(program(late))), strict=True)
        assert max(entered) <= min(left)


@pytest.mark.parametrize("name", NAMES)
def test_collectives_of_different_buckets_run_concurrently(comm, name):
    sizes = [5, 0, 4000, 17]
    xs = [np.full(b, comm.rank + 1.0, np.float32) for b in sizes]
    engine = Engine(comm)

    def program():
        order = range(len(sizes)) if comm.rank % 2 else reversed(range(len(sizes)))
        yield [
            engine.start(allreduces[name](comm.for_bucket(i), xs[i]), f"lane {i}") for i in order
        ]

    engine.run(program())
    for x in xs:
        assert (x == comm.size * (comm.size + 1) // 2).all()
