"""Servers, pipelines and stale gossip reuse their model-sized buffers."""

import tracemalloc

import numpy as np
import pytest

from mpiddl.arrays import BLOCK_ENTRIES
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.core import Core, replica_for
from mpiddl.event_log import NoRecorder
from mpiddl.layout import Layout
from mpiddl.variant import Variant

ENTRIES = BLOCK_ENTRIES + 1
STEPS = 5


def train(text, workers, in_place=True, after_steps=lambda core: ()):
    """Return the closed cores of all ranks, after some steps on a slow network."""
    variant = Variant.parse(text)
    layout = Layout(("w",), ((ENTRIES,),))
    plan = variant.schedule.plan(layout, 4)

    def rank(comm, engine):
        recorder = NoRecorder(workers)
        recorder.worker_rounds = (STEPS,) * workers
        replica = replica_for(variant, np.ones(ENTRIES, "float32"), comm, in_place=in_place)
        core = Core(variant, layout, plan, replica, comm, engine, recorder, 0)
        if core.is_worker:
            while core.clock < STEPS:
                replica.g[...] = 1
                yield from core.take_step()
            yield from after_steps(core)
            yield from core.flush()
        yield from core.close()
        return core

    return Simulator(workers + variant.architecture.servers, Network(1.0, 0)).run(rank)


def replies_leave_from_receive_buffers(text, in_place):
    (server,) = train(text, 3, in_place)[-1].buckets.all[0].exchange.servers
    pairs = zip(server.states, server.recv_buffers.values(), strict=True)
    return all(np.shares_memory(state.payload, buffer) for state, buffer in pairs)


@pytest.mark.parametrize("in_place", [False, True])
@pytest.mark.parametrize(
    "text", ["ssp:1 / ps:servers=1", "asp / dc_asgd:servers=1", "bsp / ps:servers=1,backup=1"]
)
def test_a_server_has_one_buffer_for_each_worker(text, in_place):
    assert replies_leave_from_receive_buffers(text, in_place)


def test_draining_a_pipeline_takes_no_more_memory_than_its_steps():
    def drain(core):
        before, _ = tracemalloc.get_traced_memory()
        tracemalloc.reset_peak()
        yield from core.buckets.all[0].exchange.drain()
        _, peak = tracemalloc.get_traced_memory()
        assert peak - before < 0.5 * core.replica.x.nbytes

    tracemalloc.start()
    try:
        train("ssp:3 / allreduce", 1, after_steps=drain)
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("sync", ["ssp:3", "asp"])
def test_stale_gossip_gives_up_its_spare_send_buffers_before_a_checkpoint(sync):
    counts = []

    def drain(core):
        exchange = core.buckets.all[0].exchange
        before = len(exchange.sends)
        yield from exchange.drain()
        counts.append((before, len(exchange.sends)))

    train(f"{sync} / gossip:ring", 3, after_steps=drain)
    assert max(before for before, _ in counts) > 2
    assert {after for _, after in counts} == {1}
