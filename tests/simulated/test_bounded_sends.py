"""However slow the network, no architecture queues more messages the longer it runs."""

from __future__ import annotations

import pytest

from mpiddl import Network, Run, Variant, problem, simulate
from mpiddl.architecture import stale_gossip
from mpiddl.comm.simulated import SimulatedCommunicator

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


@pytest.mark.parametrize("variant", VARIANTS)
def test_pending_sends_are_bounded(variant, monkeypatch):
    monkeypatch.setattr(stale_gossip, "SEND_BYTES", 0)  # as for a large model
    assert most_pending_sends(variant, 50, monkeypatch) <= 2 * 2 * stale_gossip.MIN_SENDS


def test_a_small_model_may_queue_more_but_not_without_bound(monkeypatch):
    assert most_pending_sends(VARIANTS[0], 50, monkeypatch) == 2 * 50
    monkeypatch.setattr(stale_gossip, "MAX_SENDS", 20)
    assert most_pending_sends(VARIANTS[0], 50, monkeypatch) == 2 * 20
