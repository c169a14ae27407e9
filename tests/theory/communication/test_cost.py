"""Communication cost formulas against explicit counts, limiting cases and wrong schedules."""

import numpy as np
import pytest

from tests.mpiddl.architecture.counted_costs import dynamic, eager
from theory.communication.cost import (
    ALLGATHER,
    ALLREDUCE,
    BARRIER,
    SHARED_MEMORY,
    Cost,
    allgatherv,
    allreduce,
    ceil_log2,
    compressed_server,
    floor_log2,
    gossip,
    gossip_over,
    pairwise,
    parameter_server,
    square_side,
)
from theory.communication.cost.double_tree import pieces
from theory.communication.wire import MESSAGE_BYTES, entries_kept, identity, scaled_sign, topk

SIZES = (0, 1, 2, 5, 7, 24, 1000)
RANKS = (1, 2, 3, 4, 5, 6, 7, 8, 13, 16, 100)


def split(b: int, parts: int) -> list[int]:
    """Blocks that differ by one entry at most."""
    return [len(block) for block in np.array_split(np.arange(b), parts)]


def ring(n: int, b: int) -> tuple[int, int]:
    """Messages and entries of a ring, step by step."""
    blocks = split(b, n)
    sent = [blocks[(rank - step) % n] for step in range(2 * (n - 1)) for rank in range(n)]
    return len(sent), sum(sent)


def halving(n: int, b: int) -> tuple[int, int, int]:
    """Messages, entries, and entries on the longest chain of halving and doubling."""
    p = 1 << (n.bit_length() - 1)
    messages, entries, chain, windows, pairs = 2 * (n - p), 2 * (n - p) * b, 0, [b], p // 2
    while pairs:
        halves = [half for window in windows for half in split(window, 2)]
        messages += 2 * 2 * pairs * len(windows)
        entries += 2 * pairs * sum(halves)
        chain += 2 * max(halves)
        windows, pairs = halves, pairs // 2
    return messages, entries, chain + (2 * b if n > p else 0)


@pytest.mark.sampled
@pytest.mark.parametrize("n", RANKS)
@pytest.mark.parametrize("b", SIZES)
def test_counts_equal_the_schedule(n: int, b: int) -> None:
    w = 8
    cost = ALLREDUCE["ring"].at(n=n, b=b, w=w)
    assert (cost.messages, cost.bytes) == tuple(np.multiply(ring(n, b), (1, w)))
    messages, entries, chain = halving(n, b)
    cost = ALLREDUCE["halving_doubling"].at(n=n, b=b, w=w, byte_time=1.0)
    assert (cost.messages, cost.bytes, cost.time) == (messages, w * entries, w * chain)


def test_explicit_counts_for_three_ranks() -> None:
    """Every message of n = 3, b = 5 (blocks 2, 2, 1), w = 1, written out."""
    counts = {
        name: (c.at(n=3, b=5).messages, c.at(n=3, b=5).bytes) for name, c in ALLREDUCE.items()
    }
    assert counts["naive"] == (4, 5 + 5 + 5 + 5)
    assert counts["ring"] == (12, 4 * (2 + 2 + 1))
    assert counts["recursive_doubling"] == (1 + 2 + 1, 5 + 2 * 5 + 5)
    assert counts["halving_doubling"] == (1 + 2 + 2 + 1, 5 + (2 + 3) + (3 + 2) + 5)
    assert counts["tree"] == (4, 20)
    assert counts["torus"] == counts["ring"], "three ranks are one column"
    assert counts["hierarchical"] == counts["halving_doubling"]
    assert counts["double_tree"] == (2 * 2 * 2, 2 * (3 + 3) + 2 * (2 + 2)), "2 trees of 2 edges"
    assert ALLGATHER["ring"].at(n=3, b=5).bytes == 3 * 2 * 5
    assert ALLGATHER["bruck"].at(n=3, b=5).messages == 3 + 3
    assert ALLGATHER["bruck"].at(n=3, b=5).bytes == 3 * (4 + 5) + 3 * (4 + 5)
    assert BARRIER.at(n=3, b=0, latency=1.0) == BARRIER.at(n=3, b=9, latency=1.0)
    assert BARRIER.at(n=3, b=0, latency=1.0).messages == 6
    two_barriers = SHARED_MEMORY.at(n=3, b=5, w=1, latency=1.0, reduce_time=1.0)
    assert (two_barriers.messages, two_barriers.bytes) == (12, 0)
    assert two_barriers.time == 2 * 2 + 2 * 2, "blocks of 2, 2 and 1, of 3 vectors"
    assert gossip(2).at(n=3, b=5, latency=1.0, byte_time=1.0).time == 2 * (1 + 5)


@pytest.mark.slow
@pytest.mark.parametrize("name", ALLREDUCE)
def test_single_rank_empty_vector_and_additive_time(name: str) -> None:
    cost = ALLREDUCE[name]
    alone = cost.at(n=1, b=100, w=8, latency=1.0, byte_time=1.0, reduce_time=1.0)
    assert (alone.messages, alone.bytes, alone.time) == (0, 0, 0.0)
    for n in (2, 3, 100):
        empty = cost.at(n=n, b=0, w=8, latency=1.0, byte_time=1.0, reduce_time=1.0)
        assert empty.bytes == 0
        assert empty.messages > 0
        assert empty.time == round(empty.time), "no bytes: latencies alone"
        free = cost.at(n=n, b=100, w=8, byte_time=1.0, reduce_time=1.0).time
        assert free + cost.at(n=n, b=100, w=8, latency=1.0).time == pytest.approx(
            cost.at(n=n, b=100, w=8, latency=1.0, byte_time=1.0, reduce_time=1.0).time
        )


@pytest.mark.sampled
@pytest.mark.parametrize("n", [2, 3, 5, 8, 100])
@pytest.mark.parametrize("name", ALLREDUCE)
def test_allreduce_respects_the_lower_bounds(name: str, n: int) -> None:
    b = 60 * n
    cost = ALLREDUCE[name]
    assert cost.at(n=n, b=b, byte_time=1.0).time >= 2 * (n - 1) / n * b
    assert cost.at(n=n, b=b, reduce_time=1.0).time >= (n - 1) / n * b
    assert cost.at(n=n, b=b, latency=1.0).time >= np.ceil(np.log2(n))
    assert cost.at(n=n, b=b).bytes >= 2 * (n - 1) * b


def test_lower_bounds_are_attained() -> None:
    assert ALLREDUCE["ring"].at(n=8, b=80, byte_time=1.0).time == 2 * 7 / 8 * 80
    assert ALLREDUCE["halving_doubling"].at(n=8, b=80, reduce_time=1.0).time == 7 / 8 * 80
    assert ALLREDUCE["recursive_doubling"].at(n=8, b=80, latency=1.0).time == 3


def test_folding_costs_only_if_n_is_not_a_power_of_two() -> None:
    for name in ("recursive_doubling", "halving_doubling"):
        time = [
            ALLREDUCE[name].at(n=n, b=8, latency=1.0, byte_time=1.0, reduce_time=1.0).time
            for n in (4, 5, 7, 8)
        ]
        assert time[1] == time[2] == time[0] + 2 * (1 + 8) + 8


def test_logarithms_are_exact() -> None:
    for k in (1, 2, 10, 60):
        assert [floor_log2((1 << k) + e) for e in (-1, 0, 1)] == [k - 1, k, k]
        assert [ceil_log2((1 << k) + e) for e in (-1, 0, 1)] == [k if k > 1 else 0, k, k + 1]


def test_ring_of_whole_vectors_has_a_different_cost() -> None:
    """Negative control: sending the vector instead of a block at every step."""
    n, b = 4, 10
    wrong = Cost(ALLREDUCE["ring"].messages, ALLREDUCE["ring"].bytes * n, ALLREDUCE["ring"].time)
    assert wrong.at(n=n, b=b).messages == ring(n, b)[0]
    assert wrong.at(n=n, b=b).bytes != ring(n, b)[1]


def test_invalid_parameters_are_rejected() -> None:
    with pytest.raises(ValueError, match="costs require n, w >= 1 and no negative size or time"):
        ALLREDUCE["ring"].at(n=0, b=1)
    with pytest.raises(ValueError, match="costs require n, w >= 1 and no negative size or time"):
        ALLREDUCE["ring"].at(n=2, b=1, byte_time=-1.0)


def test_explicit_counts_for_six_ranks_in_two_levels() -> None:
    """Three rows of 2 with halves 3, 2; between them (n = 3) thirds, or a fold and halves."""
    torus = ALLREDUCE["torus"].at(n=6, b=5, latency=1.0)
    assert torus.messages == 2 * 6 * 1 + 2 * 6 * 2
    assert torus.time == 2 * 1 + 2 * 2
    assert ALLREDUCE["torus"].at(n=6, b=5, byte_time=1.0).time == 2 * 3 + 2 * 2 * 1
    assert ALLREDUCE["torus"].at(n=6, b=5, reduce_time=1.0).time == 3 + 2 * 1
    nodes = ALLREDUCE["hierarchical"].at(n=6, b=5, latency=1.0)
    assert nodes.messages == 2 * 6 * 1 + 2 * (1 + 2 + 2 + 1)
    assert nodes.time == 2 * 1 + (1 + 2 + 1)
    assert ALLREDUCE["hierarchical"].at(n=6, b=5, byte_time=1.0).time == 2 * 3 + (3 + 2 * 2 + 3)
    assert ALLREDUCE["hierarchical"].at(n=6, b=5, reduce_time=1.0).time == 3 + (3 + 2)


def test_group_sizes() -> None:
    assert [square_side(n) for n in (1, 2, 7, 12, 16, 32, 36)] == [1, 1, 1, 3, 4, 4, 6]
    numbers = {"latency": 1.0, "byte_time": 0.5, "reduce_time": 0.25}
    for n, b in [(12, 7), (12, 0), (13, 5)]:
        ring, halves = (ALLREDUCE[k].at(n=n, b=b, **numbers) for k in ("ring", "halving_doubling"))
        for text in ("torus:1", f"torus:{n}", f"hierarchical:{n}"):
            assert allreduce(text).at(n=n, b=b, **numbers) == ring
        assert allreduce("hierarchical:1").at(n=n, b=b, **numbers) == halves
    assert allreduce("torus:3").at(n=12, b=7, **numbers) == ALLREDUCE["torus"].at(
        n=12, b=7, **numbers
    )
    assert allreduce("native") is None
    assert allreduce("ring") is ALLREDUCE["ring"]


def test_a_double_tree_of_two_ranks_is_a_pipeline() -> None:
    """Each rank is the root of one tree: both halves are sent concurrently, in chunks."""
    assert [int(pieces(b, 4, 8)) for b in (0, 1, 4, 5, 8, 9)] == [1, 1, 1, 2, 2, 3]
    cost = ALLREDUCE["double_tree"]
    for b, w in [(0, 8), (1, 4), (7, 8), (2**18, 4)]:  # 2^18 entries: 2 pieces of 256 KB
        at = cost.at(n=2, b=b, w=w, latency=1.0, byte_time=1.0, reduce_time=1.0)
        count = int(pieces(b, w, 2**18))
        longest = -(-b // 2) * w
        assert (at.messages, at.bytes) == (4 * count, 2 * b * w)
        assert at.time == 2 * count + 3 * longest


def test_allgather_with_variable_message_sizes() -> None:
    # messages of 1, 2 and 0 bytes; the largest delays the neighbouring ranks
    ring = allgatherv("ring", [1, 2, 0], latency=1.0, byte_time=1.0)
    assert (ring.messages, ring.bytes, ring.time) == (6, 6, 6.0)
    bruck = allgatherv("bruck", [1, 2, 0], latency=1.0, byte_time=1.0)
    assert (bruck.messages, bruck.bytes, bruck.time) == (6, 30, 14.0)
    for name in ALLGATHER:
        for n in (1, 2, 5, 8):
            alike = allgatherv(name, [9] * n, latency=0.5, byte_time=0.25)
            assert alike == ALLGATHER[name].at(n=n, b=9, latency=0.5, byte_time=0.25)


def test_gossip_on_any_graph() -> None:
    eye = np.eye(6)
    ring = eye + np.roll(eye, 1, axis=1) + np.roll(eye, -1, axis=1)
    numbers = {"n": 6, "b": 5, "w": 4, "latency": 1.0, "byte_time": 1.0}
    assert gossip_over(ring).at(**numbers) == gossip(2).at(**numbers)
    assert gossip_over(np.ones((6, 6))).at(**numbers) == gossip(5).at(**numbers)
    one_way = eye + np.roll(eye, 1, axis=1)
    assert gossip_over(one_way).at(**numbers) == gossip(1).at(**numbers)
    star = eye.copy()
    star[0], star[:, 0] = 1, 1
    at = gossip_over(star).at(**numbers)
    assert (at.messages, at.bytes) == (10, 10 * 20)
    assert np.isnan(at.time), "a star is not circulant"
    assert gossip_over(np.eye(1)).at(n=1, b=5).messages == 0


def test_parameter_server() -> None:
    """Explicit counts for 4 workers, with one push and one reply per shard."""
    numbers = {"n": 4, "b": 10, "w": 1, "latency": 1.0, "byte_time": 1.0}
    one = parameter_server(1).at(**numbers)
    assert (one.messages, one.bytes, one.time) == (8, 80, 2 * 4 * 11.0)
    two = parameter_server(2).at(**numbers)
    assert (two.messages, two.bytes, two.time) == (16, 80, 2 * 4 * 6.0)
    colocated = parameter_server().at(**numbers)  # shards 3, 3, 2, 2; 3 others each
    assert (colocated.messages, colocated.bytes, colocated.time) == (24, 60, 2 * 3 * 4.0)
    assert parameter_server().at(n=4, b=2).messages == 2 * 3 * 2, "two shards are empty"
    assert parameter_server(8).at(n=4, b=2).messages == 2 * 4 * 2
    for servers in (None, 1, 3):
        empty = parameter_server(servers).at(n=4, b=0, latency=1.0)
        assert (empty.messages, empty.bytes, empty.time) == (0, 0, 0.0)
    alone = parameter_server().at(n=1, b=9, latency=1.0)
    assert (alone.messages, alone.bytes, alone.time) == (0, 0, 0.0)


def test_parameter_server_with_compression() -> None:
    """Dense messages match `parameter_server`; compressed sizes are rounded up per shard."""
    for servers in (None, 1, 2, 3, 8):
        for n, b in [(1, 5), (2, 5), (4, 10), (5, 3), (3, 0)]:
            dense = parameter_server(servers).at(n=n, b=b, w=4)
            cost = compressed_server(servers, n, b, lambda size: 4 * size, lambda size: 4 * size)
            assert (cost.messages, cost.bytes) == (dense.messages, dense.bytes)
            assert np.isnan(cost.time)
    # 31 entries on 2 servers: signs of 16 and 15 entries and a scale up, doubles down, 3 workers
    signs = compressed_server(
        2, 3, 31, lambda size: int(scaled_sign(size, 8)), lambda size: 8 * size
    )
    assert (signs.messages, signs.bytes) == (3 * 2 * 2, 3 * (2 + 8 + 2 + 8 + 31 * 8))
    # 2 entries on 4 colocated servers: the two empty shards need no messages
    ones = compressed_server(None, 4, 2, lambda size: 1, lambda size: 2)
    assert (ones.messages, ones.bytes) == (2 * 3 * 2, 3 * 2 * (1 + 2))


def test_pairwise_averaging_cost() -> None:
    """Each exchange sends a vector and returns a difference of the same size."""
    five = pairwise(5).at(n=3, b=6, w=8)
    assert (five.messages, five.bytes) == (10, 5 * 2 * 48)
    assert np.isnan(five.time)
    assert pairwise(0).at(n=1, b=6, w=8).messages == pairwise(0).at(n=1, b=6).bytes == 0


def test_message_sizes_of_decentralized_algorithms() -> None:
    """31 doubles: alone, with the gradient tracker, and with the uncompressed push-sum weight."""

    def signs(b: int) -> int:
        return int(scaled_sign(b, 8))

    sizes = {name: message(signs, 31, 8) for name, message in MESSAGE_BYTES.items()}
    assert (
        sizes["gossip"] == sizes["d2"] == sizes["dcd"] == sizes["ecd"] == sizes["pairwise"] == 4 + 8
    )
    assert sizes["tracking"] == 8 + 8  # 62 signs, one scale
    assert sizes["push_sum"] == 4 + 8 + 8


def test_gossip_has_no_more_neighbours_than_ranks() -> None:
    assert [gossip(2).at(n=n, b=3, w=4).messages for n in (1, 2, 3, 8)] == [0, 2, 6, 16]


def test_payloads() -> None:
    assert [int(identity(b, 4)) for b in (0, 3)] == [0, 12]
    assert [int(topk(b, 8, 0.3)) for b in (0, 1, 10)] == [
        0,
        8 + 1,
        24 + 2,
    ]  # positions are a bitmap
    assert int(entries_kept(100, 0.07)) == 7  # uses the decimal ratio, not its floating-point value
    assert [int(scaled_sign(b, 4)) for b in (0, 1, 8, 9)] == [4, 5, 5, 6]


def test_eager_and_dynamic_averaging_costs() -> None:
    ring = ALLREDUCE["ring"]  # of 6 doubles on 3 ranks: 12 messages, 2 (3 - 1) 48 bytes
    cost = eager(ring, 4, 2).at(n=3, b=6, w=8)
    assert cost.messages == 4 + 2 * (2 + 12)
    assert cost.bytes == 2 * (2 * 3 * 8 + 192)
    cost = dynamic(ring, ring, 5, 2).at(n=3, b=6, w=8, latency=1.0)
    assert cost.messages == 5 * 12 + 2 * 12
    assert cost.bytes == 5 * 2 * 2 * 8 + 2 * 192
    assert cost.time == (5 + 2) * 4
    gathered_ = dynamic(ring, ALLGATHER["ring"], 5, 2).at(n=3, b=10)
    assert gathered_.bytes == 5 * 2 * 2 * 8 + 2 * 3 * 2 * 10
