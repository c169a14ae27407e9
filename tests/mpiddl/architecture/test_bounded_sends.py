"""However slow the network, no architecture queues more messages the longer it runs."""

import numpy as np
import pytest

from mpiddl import Network, Run, Variant, problem, simulate
from mpiddl.architecture import stale_gossip
from mpiddl.comm import Request
from mpiddl.comm.simulated import SimulatedCommunicator
from mpiddl.event_log import EventRecord

VARIANTS = [
    "asp / gossip:ring",
    "asp / gossip:ring,gamma=0.3 / diff+topk:0.3 / layerwise",
    "ssp:3 / gossip:ring",
    "asp / pairwise:ring",
    "asp / ps:servers=1",
    "asp / allreduce:quorum=solo",
    "ssp:3 / allreduce",
    "bsp / ps:backup=1,servers=1",
]


def most_pending_sends(variant, rounds, monkeypatch):
    sends, counts, isend = [], [], SimulatedCommunicator.isend

    def tracked(comm, *arguments):
        request = isend(comm, *arguments)
        if comm.rank == 1:
            sends[:] = [*(one for one in sends if not one.done), request]
            counts.append(len(sends))
        return request

    with monkeypatch.context() as patch:
        patch.setattr(SimulatedCommunicator, "isend", tracked)
        job = Run(Variant.parse(variant), problem("nc", 3, layers=2), rounds, curve=False)
        simulate(job, Network(1.0, 1e-3))
    return max(counts)


@pytest.mark.slow
@pytest.mark.parametrize("variant", VARIANTS)
def test_pending_sends_are_bounded(variant, monkeypatch):
    monkeypatch.setattr(stale_gossip, "SEND_BYTES", 0)  # as for a large model
    assert most_pending_sends(variant, 50, monkeypatch) <= 2 * 2 * stale_gossip.MIN_SENDS


def test_a_small_model_may_queue_more_but_not_without_bound(monkeypatch):
    assert most_pending_sends(VARIANTS[0], 50, monkeypatch) == 2 * 50
    monkeypatch.setattr(stale_gossip, "MAX_SENDS", 20)
    assert most_pending_sends(VARIANTS[0], 50, monkeypatch) == 2 * 20


@pytest.mark.slow
@pytest.mark.parametrize(("workers", "model_seconds"), [(2, 3), (4, 1), (5, 4)])
def test_a_slow_link_does_not_make_the_mixed_models_old(workers, model_seconds, monkeypatch):
    objective = problem("nc", workers)
    network = Network(alpha=0, beta=model_seconds / objective.start().nbytes)
    job = Run("asp / gossip:ring", objective, 40, compute_seconds=1.0, curve=False)

    def typical_staleness():
        events = simulate(job, network)[0].events
        return np.median([EventRecord(*row).staleness for row in events])

    assert typical_staleness() <= 2  # one model is on its way, and one waits
    monkeypatch.setattr(stale_gossip.StaleGossipExchange, "_limit_queues", lambda self: ())
    assert typical_staleness() > 8


@pytest.mark.parametrize("workers", [2, 4])
def test_a_neighbour_that_stops_receiving_does_not_set_the_pace(workers, monkeypatch):
    """Rank 0 takes its sixth model only once rank 1 has taken 30 steps: waiting would deadlock."""
    resumed = Request()
    listen = stale_gossip.StaleGossipExchange._listen

    def listen_with_pause(exchange, source):
        for count, message in enumerate(listen(exchange, source)):
            yield message
            if exchange.comm.rank == 0 and source == 1 and count == 4:
                yield resumed

    def resume(progress):
        if progress.rank == 1 and progress.step == 30:
            resumed.finish()

    monkeypatch.setattr(stale_gossip.StaleGossipExchange, "_listen", listen_with_pause)
    job = Run("asp / gossip:ring", problem("nc", workers), 40, compute_seconds=1.0, curve=False)
    simulate(job, Network(0.01, 0), callback=resume)
    assert resumed.done
