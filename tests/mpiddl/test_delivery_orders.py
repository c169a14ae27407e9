"""Under any delivery order, runs do not deadlock and their invariants hold."""

from itertools import cycle, pairwise

import numpy as np
import pytest

from mpiddl.comm.collectives import allreduces
from mpiddl.comm.simulated import Simulator
from mpiddl.train import Run, simulate
from tests.absences import pushes_of
from tests.mpiddl.delivery_orders import (
    CLOCKS,
    LAYERS,
    NETWORK,
    check_events,
    job,
    note_order,
    orders,
)

SYNCHRONOUS = [
    *(
        f"bsp / allreduce:{name} / identity / {plan}"
        for name, plan in zip(allreduces, cycle(["layerwise", "whole"]), strict=False)
        if name != "native"  # needs MPI
    ),
    "local:2 / allreduce / ef+topk:0.4 / layerwise",
    "bsp / gossip:ring / identity / layerwise",
    "local:2 / gossip:complete / diff+topk:0.4 / whole",
    "bsp / ps / identity / layerwise",
    "bsp / ps:servers=2,down=diff+topk:0.5 / qsgd:4 / whole",
    "local:2 / ps:servers=1 / ef+sign / layerwise",
    "ssp:0 / ps:servers=9 / identity / layerwise",
]
ASYNCHRONOUS = [
    "ssp:1 / ps / identity / layerwise",
    "ssp:1 / ps:servers=2 / ef+topk:0.4 / whole",
    "ssp:2 / ps:servers=1 / identity / layerwise",
    "ssp:2 / ps:servers=3,down=diff+sign / diff+topk:0.4 / whole",
    "asp / ps / qsgd:4 / whole",
    "asp / ps:servers=2 / identity / layerwise",
]


@pytest.mark.slow
@pytest.mark.parametrize("line", SYNCHRONOUS)
def test_synchronous_runs_are_independent_of_delivery_order(line):
    expected = {n: simulate(job(line, n), NETWORK) for n in range(2, 6)}
    for n, seed in orders():
        with note_order(n, seed):
            found = simulate(job(line, n), NETWORK, shuffle=seed)
            for one, other in zip(expected[n], found, strict=True):
                assert np.array_equal(one.x, other.x)
            for column in found[0].curve.as_dict():
                if column != "seconds":
                    one, other = expected[n][0].curve[column], found[0].curve[column]
                    assert np.array_equal(one, other, equal_nan=True), column


def remote_shards(run, worker):
    """Return the shards of all buckets that are not on the rank of `worker`."""
    layout, of = run.problem.layout, run.variant.architecture
    buckets = run.variant.schedule.plan(layout, 8).buckets
    found = (shard for one in buckets for shard in of.shards(one.span, run.ranks))
    return [shard for shard in found if shard.rank != worker]


def remote_pushes(run):
    """Return the total number of remote pushes and of entries in them."""
    parts = [
        (shard.part, end)
        for worker, end in enumerate(run.worker_rounds)
        for shard in remote_shards(run, worker)
    ]
    return sum(end for _, end in parts), sum((part.stop - part.start) * end for part, end in parts)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("line", ASYNCHRONOUS)
@pytest.mark.parametrize("early", [False, True])
def test_server_invariants_hold_in_any_delivery_order(line, early):
    attained = 0
    for n, seed in orders():
        if early != bool(seed % 2):
            continue
        run = job(line, n, ends=(*[CLOCKS] * (n - 1), CLOCKS // 2) if early else None)
        with note_order(n, seed):
            result = simulate(run, NETWORK, shuffle=seed)[0]
            attained = max(attained, check_events(pushes_of(result), run))
            (pushes, entries), curve = remote_pushes(run), result.curve
            assert curve["messages"][-1] == 2 * pushes
            assert curve["bytes"][-1] == result.events[:, 7:].sum()
            assert (result.events[:, 7:] > 0).all(axis=1).sum() == pushes
            if "identity" in line:
                assert curve["bytes"][-1] == 2 * entries * 8
    if not early:
        assert attained == min(run.variant.sync.staleness, CLOCKS)


def test_checks_detect_a_corrupt_event_record():
    run = job(ASYNCHRONOUS[2], 3)
    event_log = simulate(run, NETWORK, shuffle=1)[0].events
    check_events(event_log, run)
    for change in (event_log[1:], event_log[::-1], np.concatenate([event_log, event_log[-1:]])):
        with pytest.raises(AssertionError):
            check_events(change, run)


def test_delivery_order_affects_an_asynchronous_run():
    line = "asp / ps:servers=1 / identity / whole"
    ends = {simulate(job(line, 3), NETWORK, shuffle=seed)[0].x.tobytes() for seed in range(5)}
    assert len(ends) > 1


# ------------------------------------------------------------------------ the shuffle itself


def test_only_messages_with_the_same_peer_and_tag_stay_ordered():
    def sender(comm):
        for number in range(20):
            yield comm.isend(np.array([float(number)]), 1, number % 2)

    def receiver(comm):
        came, boxes = [], [np.empty(1) for _ in range(20)]
        requests = [comm.irecv(box, 0, number % 2) for number, box in enumerate(boxes)]
        for number, request in enumerate(requests):
            yield request
            came.append((comm.now(), number))
        return [float(box[0]) for box in boxes], came

    ends = set()
    for seed in range(5):
        world = Simulator(2, NETWORK, shuffle=seed)
        values, _ = world.run(lambda comm, _: (sender, receiver)[comm.rank](comm))[1]
        assert values == list(range(20))
        ends.add(world.now)
    assert len(ends) == 5


@pytest.mark.parametrize("shuffle", [None, 3])
def test_trace_has_a_row_for_every_transfer_and_computation(shuffle):
    run, trace = job("bsp / ps / identity / layerwise", 3), []
    run = Run(run.variant, run.problem, CLOCKS, eval_every=2, compute_seconds=2e-3)
    result = simulate(run, NETWORK, shuffle=shuffle, trace=trace)[0]
    moved = [span for span in trace if span.kind == "transfer"]
    assert len(moved) == result.curve["messages"][-1]
    assert sum(span.bytes for span in moved) == result.curve["bytes"][-1]
    assert all(span.rank != span.peer and span.start < span.end for span in moved)
    assert {span.label for span in moved} == {
        f"tag {tag}, lane {bucket}" for tag in (0, 1) for bucket in range(LAYERS)
    }
    busy = [span for span in trace if span.kind == "computation"]
    for rank in range(3):
        mine = [span for span in busy if span.rank == span.peer == rank]
        assert len(mine) == CLOCKS * LAYERS * 2  # forward and backward
        assert np.isclose(sum(span.end - span.start for span in mine), CLOCKS * 2e-3)
        assert all(one.end <= other.start for one, other in pairwise(mine))
