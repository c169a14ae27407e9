"""Shared-memory sums have the bits and the counts of halving-doubling, for any number of ranks."""

import numpy as np
import pytest

from mpiddl.comm import node
from mpiddl.comm.collectives import halving_doubling
from mpiddl.comm.simulated import Simulator


def nodes(n, sync=lambda: None):
    """Return the ranks of a node, which share an ordinary array."""
    memory, ranks = {}, [node.Node([[*range(n)]], rank) for rank in range(n)]
    for one in ranks:
        one.attach(lambda *a: memory.setdefault(0, np.zeros(a[:2], a[2])), sync, lambda: None)
    return ranks


def start(one, key, x, divisor=1):
    return one.start(key, "", x, lambda: one.slots.allreduce(x, x, divisor))


@pytest.mark.slow
@pytest.mark.parametrize("n", [2, 3, 4, 6, 7, 8, 13, 32])
def test_any_interleaving_gives_the_result_of_halving_doubling(n, monkeypatch):
    monkeypatch.setattr(node, "SLOT_BYTES", 1 << 14)
    monkeypatch.setattr(node, "MAX_SHORT_BYTES", 1 << 12)
    random, ranks = np.random.default_rng(n), nodes(n)
    tables = [random.standard_normal((n, b), "f4") for b in (0, 1, 9, 9, 1000, 4096, 4097, 16_385)]
    expected = [table.copy() for table in tables]
    for table in expected:
        world, total = Simulator(n), np.empty_like(table[0])
        ranks[0].sum(table, total)
        world.run(lambda comm, _, table=table: halving_doubling.allreduce(comm, table[comm.rank]))
        assert np.array_equal(total, table[0])
        for comm in world.communicators:
            counted = [(peer, c.messages, c.bytes) for peer, c in comm.traffic.sent_to.items()]
            assert {*counted} == {*halving_doubling.transfers(comm.rank, n, total.size, 4)}
    orders = [random.permutation(len(tables)).tolist() for _ in ranks]
    for rank in random.integers(n, size=1000 * n):
        if orders[rank] and random.random() < 0.1:
            key = orders[rank].pop()
            start(ranks[rank], key, tables[key][rank], n)
        ranks[rank].poll()
    for table, total in zip(tables, expected, strict=True):
        assert np.array_equal(table, total / n)


def test_a_sync_separates_data_from_flags():
    seen, x = [], np.ones(1)
    first, second = nodes(2, lambda: seen.append((first._flags[1][0], x[0])))
    start(first, 0, x)
    assert seen == [(0, 1)]  # before the flag is set
    start(second, 0, np.ones(1))
    seen.clear()
    first.poll()
    assert seen == [(1, 1)]  # before the sum is read
    assert x == 2
