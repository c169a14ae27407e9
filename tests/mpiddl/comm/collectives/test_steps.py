"""The steps of the all-reduces: one description gives the messages and the byte counts."""

import gc
import sys

import numpy as np
import pytest

from mpiddl.comm.collectives import (
    double_tree,
    halving_doubling,
    hierarchical,
    naive,
    recursive_doubling,
    ring,
    torus,
    tree,
)
from mpiddl.comm.collectives.steps import run, sent_by
from mpiddl.comm.collectives.subgroup import subgroup_with_hosts
from mpiddl.comm.simulated import Simulator

ENTRIES = 23
OPTIONS = {
    naive: (),
    tree: (),
    recursive_doubling: (),
    halving_doubling: (),
    ring: (),
    torus: (3,),
    hierarchical: (3,),
    double_tree: (32,),
}


@pytest.mark.parametrize("size", [3, 9])
@pytest.mark.parametrize("module", OPTIONS, ids=lambda module: module.__name__.rpartition(".")[2])
def test_an_allreduce_sends_what_its_steps_say(module, size):
    def program(comm, engine):
        x = np.arange(ENTRIES) * (comm.rank + 1.0)
        yield from module.allreduce(comm, x, 0, *OPTIONS[module])
        assert np.array_equal(x, np.arange(ENTRIES) * size * (size + 1) / 2)

        steps = module.steps(comm.rank, size, ENTRIES, x.itemsize, *OPTIONS[module])
        described = {peer: tuple(rest) for peer, *rest in sent_by(steps, x.itemsize) if rest[0]}
        counted = {peer: (one.messages, one.bytes) for peer, one in comm.traffic.sent_to.items()}
        assert described == counted

    Simulator(size, batched=False).run(program)


@pytest.mark.parametrize("size", [1, 2, 3, 4, 7])
@pytest.mark.parametrize("module", [halving_doubling, ring], ids=["halving_doubling", "ring"])
def test_a_mean_into_another_vector_only_reads_its_input(module, size, monkeypatch):
    monkeypatch.setattr("mpiddl.comm.collectives.steps.MIN_SEGMENT_BYTES", 16)
    table = np.random.default_rng(0).standard_normal((size, 101))
    table.flags.writeable = False

    def program(comm, engine):
        expected = table[comm.rank].copy()
        yield from module.allreduce(comm, expected)
        node = subgroup_with_hosts(comm, range(size))  # where long messages travel in segments
        node.uncount_segments = lambda *_: None
        out = np.full(101, np.nan)
        yield from module.allreduce(node, table[comm.rank], mean=True, out=out)
        assert np.array_equal(out, expected / size)

    Simulator(size, batched=False).run(program)


def test_a_pattern_is_asked_once_for_each_rank_and_size_of_vector():
    asked = []

    def pattern(rank, size, entries, itemsize):
        asked.append((rank, entries))
        return ring.steps(rank, size, entries, itemsize)

    def program(comm, engine):
        for entries in 5, 7, 5, 7:
            x = np.ones(entries)
            yield from run(pattern, comm, x, 0)
            assert np.all(x == 2)

    Simulator(2).run(program)
    assert sorted(asked) == [(0, 5), (0, 7), (1, 5), (1, 7)]


@pytest.mark.slow
def test_the_plans_of_a_long_ring_are_not_all_kept():
    size = 500  # all plans together have 3.5 million objects and 200 MB
    comms = Simulator(size).communicators
    gc.collect()
    before = sys.getallocatedblocks()
    for comm in comms:
        next(ring.allreduce(comm, np.zeros(1000)))
    gc.collect()
    assert sys.getallocatedblocks() - before < 1_500_000


@pytest.mark.parametrize("size", [1, 3])
def test_the_ring_sums_a_source_into_x(size):
    sources = np.arange(size * 7.0).reshape(size, 7)
    kept, results = sources.copy(), np.zeros_like(sources)
    Simulator(size).run(
        lambda comm, _: ring.allreduce(comm, results[comm.rank], source=sources[comm.rank])
    )
    assert (results == kept.sum(axis=0)).all()
    assert (sources == kept).all()
