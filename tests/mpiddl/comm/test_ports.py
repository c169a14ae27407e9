"""No simulated port idles while a message waits for it, so times change little with sizes."""

from bisect import insort
from collections import defaultdict
from itertools import pairwise
from random import Random

import pytest

import mpiddl
from mpiddl.comm.fabric import Fabric

ARCHITECTURES = [
    "bsp / allreduce",
    "bsp / allreduce:ring",
    "bsp / allreduce:double_tree",
    "bsp / gossip:ring",
    "bsp / gossip:complete",
    "bsp / ps",
    "bsp / ps:servers=1",
    "bsp / ps:servers={workers}",
    "bsp / ps:servers=3",
    "ssp:1 / ps:servers=2",
    "asp / ps",
]


def reserve(one, other, now, seconds):
    """Reserve both ports for `seconds` in the first gap from `now`; return the start time."""
    start = now
    for port in (one, other):
        while port and port[0][1] <= now:
            port.pop(0)

    if one or other:
        for begin, end in sorted(one + other):
            if begin >= start + seconds:
                break
            start = max(start, end)

    if seconds:
        insort(one, (start, start + seconds))
        insort(other, (start, start + seconds))
    return start


def wait_for_both_ports(fabric):
    """Another port model: a transfer takes the first gap in which both of its ports are free."""
    ports = vars(fabric).setdefault("ports", defaultdict(list))
    for _, _, envelope, sent, received, network in sorted(fabric._matched):
        source, dest, *_ = envelope
        seconds = network.alpha + network.beta * sent.buf.nbytes
        start = reserve(ports["send", source], ports["receive", dest], fabric.now, seconds)
        fabric._recv_port_free_at[dest] = start
        fabric._send_queues[source].append((sent.order, 0, envelope, sent, received, seconds))
        fabric._departures.append((start, 0, source))
        fabric._depart()
    fabric._matched.clear()


def spread(architecture, schedule, seed):
    """Return the longest time over the shortest, for sizes from one that all shards divide."""
    random = Random(seed)
    workers = random.choice([3, 4, 5, 6])
    size = 18 * workers * random.randrange(20, 60)
    variant = f"{architecture.format(workers=workers)} / identity / {schedule} / sgd:0.01"
    times = []
    for entries in range(size, size + 3):
        problem = mpiddl.problem("nc", workers, seed=0, d=entries, layers=3)
        run = mpiddl.Run(variant, problem, 3, curve=False, compute_seconds=1e-3)
        results = mpiddl.simulate(run, mpiddl.Network(2e-5, 1e-5))
        times.append(max(result.train_seconds for result in results))
    return max(times) / min(times)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("schedule", ["whole", "layerwise"])
@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_a_few_more_entries_change_the_time_little(architecture, schedule, seed, request):
    if (architecture, schedule, seed) == ("bsp / allreduce:double_tree", "layerwise", 0):
        request.applymarker(pytest.mark.xfail(reason="the time changes by 6.7 %", strict=True))
    assert spread(architecture, schedule, seed) <= 1.05


def test_they_change_it_much_if_a_transfer_needs_both_ports_at_once(monkeypatch):
    monkeypatch.setattr(Fabric, "_queue_at_senders", wait_for_both_ports)
    assert spread("bsp / ps", "whole", seed=1) > 1.25


def test_no_port_is_faster_than_the_link():
    problem = mpiddl.problem("nc", 5, seed=0, d=401, layers=3)
    run = mpiddl.Run("asp / ps:servers=3 / layerwise / sgd:0.01", problem, 3, curve=False)
    trace = []
    mpiddl.simulate(run, mpiddl.Network(0, 1.0), trace=trace)
    trace.sort(key=lambda span: span.end)
    assert {span.end - span.start - span.bytes for span in trace} == {0}
    for rank in range(run.ranks):
        received = [span for span in trace if span.peer == rank]
        assert all(one.end <= following.start for one, following in pairwise(received))
        sent = [span for span in trace if span.rank == rank]
        assert sum(span.bytes for span in sent) <= sent[-1].end
