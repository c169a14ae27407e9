"""Batched collectives match point-to-point simulation in results, times and traffic."""

import numpy as np
import pytest

from mpiddl.arrays import Purpose, random_stream
from mpiddl.comm.batched import ALGORITHMS
from mpiddl.comm.collectives import parse_allreduce
from mpiddl.comm.simulated import MAX_UNBATCHED_RANKS, Network, Simulator
from mpiddl.errors import Deadlock, ProtocolError
from mpiddl.problems import problem
from mpiddl.train import Run, rank_program, simulate
from mpiddl.variant import Variant

NETWORK = Network(2e-5, 8e-10, 1e-10)


def worlds(size):
    return [Simulator(size, NETWORK, batched=at_once) for at_once in (False, True)]


def summed(world, name, b, dtype, late):
    """All-reduce three times after rank-dependent compute times; return times and results."""

    def task(comm, engine):
        random = random_stream(7, Purpose.NOISE, comm.rank)
        ends = []
        for turn in range(3):
            x = random.standard_normal(b).astype(dtype)
            yield comm.emulate_compute(float(random.uniform(0, 1e-3)) * late)
            yield from parse_allreduce(name)(comm.for_bucket(1), x, turn)
            ends.append((comm.now(), x))
        return ends

    return world.run(task)


@pytest.mark.sampled
@pytest.mark.parametrize("name", ALGORITHMS)
@pytest.mark.parametrize("size", [1, 2, 3, 5, 6, 8, 16, 33])
@pytest.mark.parametrize(("b", "dtype"), [(0, "f8"), (3, "f4"), (40, "f8"), (1001, "f4")])
@pytest.mark.parametrize("late", [0.0, 1.0])
def test_batched_sums_times_and_traffic_match_point_to_point(name, size, b, dtype, late):
    pair = worlds(size)
    by_messages, at_once = (summed(world, name, b, dtype, late) for world in pair)
    for one, other in zip(by_messages, at_once, strict=True):
        for (end, x), (same_end, same_x) in zip(one, other, strict=True):
            assert x.tobytes() == same_x.tobytes()
            assert end == same_end
    one, other = ([comm.traffic for comm in world.communicators] for world in pair)
    assert one == other
    assert any(each.sent.messages for each in one) == (size > 1)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("n", [5, 33])
@pytest.mark.parametrize(
    "line",
    [
        "bsp / allreduce / identity / whole",
        "local:2 / allreduce / ef+randk:0.5,mask=shared / whole",
        "bsp / allreduce / identity / layerwise",
    ],
)
def test_batched_runs_match_point_to_point(line, n):
    run = Run(
        Variant.parse(f"{line} / sgd:0.1"), problem("nc", n, 1, d=6, layers=2), 4, eval_every=1
    )
    curves = []
    for world in worlds(n):
        results = world.run(lambda comm, engine: rank_program(run, comm, engine))
        curves.append(results[0].curve)
    one, other = curves
    for column in ("loss", "bytes", "messages"):
        assert np.array_equal(one[column], other[column])
    if "layerwise" not in line:  # batching ignores port contention between buckets
        assert np.array_equal(one["seconds"], other["seconds"])


@pytest.mark.slow
@pytest.mark.parametrize("network", [None, NETWORK])
@pytest.mark.parametrize("collective", ALGORITHMS)
def test_a_batched_pipeline_counts_whole_rounds(collective, network):
    n = MAX_UNBATCHED_RANKS + 1
    run = Run(f"ssp:2 / allreduce:{collective}", problem("iso", n, d=128), 6, eval_every=2)
    curve = simulate(run, network)[0].curve
    assert curve["bytes"].tolist() == [clock * 2 * (n - 1) * 8 * 128 for clock in (0, 2, 4, 6)]


def test_only_large_worlds_without_shuffle_or_trace_are_batched():
    def at_once(*args, **options):
        comm = Simulator(*args, **options).communicators[0]
        return comm.join_batched("halving_doubling", np.zeros(1), 0) is not None

    assert not at_once(MAX_UNBATCHED_RANKS)
    assert at_once(MAX_UNBATCHED_RANKS + 1)
    assert not at_once(MAX_UNBATCHED_RANKS + 1, shuffle=1)
    assert not at_once(MAX_UNBATCHED_RANKS + 1, trace=[])
    assert Simulator(9, batched=True).communicators[0].join_batched("ring", np.zeros(1), 0) is None


def test_deadlock_names_the_incomplete_collective():
    def task(comm, engine):
        if comm.rank:
            yield from parse_allreduce("halving_doubling")(comm, np.zeros(2))

    with pytest.raises(Deadlock, match="halving_doubling of all ranks, tag 0"):
        Simulator(3, NETWORK, batched=True).run(task)


def test_mismatched_vectors_are_rejected():
    def task(comm, engine):
        yield from parse_allreduce("halving_doubling")(comm, np.zeros(2 + comm.rank))

    with pytest.raises(ProtocolError, match="the vectors differ"):
        Simulator(2, NETWORK, batched=True).run(task)


@pytest.mark.slow
def test_large_runs_are_repeatable():
    run = Run(
        Variant.parse("bsp / allreduce / identity / whole / sgd:0.1"),
        problem("iso", 64, 1, d=5),
        5,
        compute_seconds=lambda worker, step: 1e-4 * (1 + worker % 3),
    )
    one, other = (simulate(run, NETWORK)[0] for _ in range(2))
    assert one.x.tobytes() == other.x.tobytes()
    assert one.curve.rows == other.curve.rows
