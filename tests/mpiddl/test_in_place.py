"""Working in place, as `Trainer` does, saves copies of the model and changes no bit."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from mpiddl.architecture.allreduce import AllReduce
from mpiddl.arrays import BLOCK_ENTRIES, on_host
from mpiddl.comm.simulated import Simulator
from mpiddl.compression.identity import Identity
from mpiddl.core import Core, replica_for
from mpiddl.event_log import NoRecorder
from mpiddl.layout import Layout
from mpiddl.optim.momentum import Momentum
from mpiddl.optim.sgd import SGD
from mpiddl.variant import Variant
from tests.fake_device import FakeDevice

WORKERS = 4
STEPS = 4


def train(text, in_place, entries=83, gradient=None, start=0.0, step=Core.take_step, xp=np):
    """Return the workers' closed cores."""
    variant = Variant.parse(text) if isinstance(text, str) else text
    layout = Layout(("w", "b"), ((entries - 3,), (3,)))
    plan = variant.schedule.plan(layout, 4)

    def rank(comm, engine):
        recorder = NoRecorder(WORKERS)
        recorder.worker_rounds = (STEPS // variant.sync.period,) * WORKERS
        replica = replica_for(variant, xp.full(entries, start, "float32"), comm, in_place=in_place)
        core = Core(variant, layout, plan, replica, comm, engine, recorder, 0)
        random = np.random.default_rng(comm.rank)
        if core.is_worker:
            for _ in range(STEPS):
                replica.g[...] = (
                    replica.x + random.random(entries) if gradient is None else gradient
                )
                yield from step(core)
            yield from core.flush()
        yield from core.close()
        return core

    return Simulator(WORKERS + variant.architecture.servers).run(rank)[:WORKERS]


def models(cores):
    return [on_host(core.replica.x).tobytes() for core in cores]


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "bsp / allreduce / identity / layerwise / adamw:0.1",
        "ssp:2 / allreduce / identity / whole / momentum:0.1,nesterov=yes",
        "local:2 / allreduce / ef+int8",
        "asp / allreduce:quorum=solo",
        "bsp / ps / identity / layerwise",
        "local:2 / ps",
        "bsp / ps:servers=1",
        "local:2 / ps:servers=2",
        "bsp / ps / identity / partitioned:300B,credit=300B / sgd:0.1@sqrt",
        "bsp / ps / identity / whole / sgd:0.1,weight_decay=0.1",
        "bsp / ps / identity / whole / adam:0.1",
        "bsp / ps / ef+topk:0.3",
        "bsp / ps:down=diff+int8",
        "bsp / ps:down=diff+identity",
        "ssp:1 / ps",
        "asp / dc_asgd:0.1",
        "bsp / easgd",
        "bsp / gossip:one_peer_exponential",
        "bsp / gossip:ring,order=cta",
        "bsp / gossip:ring,gamma=0.3",
        "bsp / gossip:ring,gamma=0.3 / diff+topk:0.3",
        "local:2 / gossip:star / identity / layerwise / adam:0.1>sgd:0.7",
        "local:2 / gossip:ring / identity / whole / sgd:0.1>momentum:0.7",
        "ssp:2 / gossip:ring",
        "ssp:2 / gossip:ring,order=cta",
        "asp / gossip:ring,gamma=0.3 / diff+topk:0.3",
        "bsp / dcd:ring",
        "ssp:1 / allreduce:quorum=majority / ef+topk:0.3",
        "asp / allreduce:quorum=solo,accumulate=yes",
        "ssp:1 / ps:servers=1 / ef+int8",
        "asp / easgd:servers=1",
    ],
)
def test_neither_views_nor_blocks_change_a_bit(text, monkeypatch):
    expected = models(train(text, in_place=False))
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 16)
    assert models(train(text, in_place=True)) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "copies"),
    [
        ("bsp / allreduce", 2),  # the model and the gradient
        ("bsp / allreduce / identity / whole / adam:0.1", 4),
        ("bsp / allreduce / int8", 3.25),  # five payloads, and no decoded vector
        ("asp / allreduce:quorum=solo", 4),
        ("bsp / ps", 3),
        ("asp / ps", 3.5),
        ("bsp / gossip:ring", 4),
        ("bsp / gossip:one_peer_exponential", 3),
        ("bsp / gossip:ring / identity / whole / sgd:0.1>momentum:1", 6),
    ],
)
def test_the_copies_of_the_model_that_a_worker_keeps(text, copies):
    entries = 8 * BLOCK_ENTRIES
    train(text, in_place=True)  # imports
    tracemalloc.start()
    try:
        cores = train(text, in_place=True, entries=entries, gradient=1)
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    scratch_blocks = 0.45
    assert copies <= held / WORKERS / cores[0].replica.x.nbytes < copies + scratch_blocks


@pytest.mark.slow
@np.errstate(all="ignore")
@pytest.mark.parametrize("text", ["bsp / ps", "local:2 / gossip:ring"])
@pytest.mark.parametrize(
    ("start", "gradient"),
    [(-0.0, 0.0), (-0.0, -0.0), (1e30, 1.0), (3e38, 3e38), (np.nan, 1.0)],
    ids=["zero", "negative zero", "large model", "only the update overflows", "NaN"],
)
def test_blocks_change_nothing_for_extreme_values(text, start, gradient, monkeypatch):
    def outcome():
        cores = train(f"{text} / identity / whole / sgd:1", True, start=start, gradient=gradient)
        return models(cores), [core.updates_finite for core in cores]

    expected = outcome()
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 16)
    assert outcome() == expected


@pytest.mark.parametrize("text", ["bsp / ps", "ssp:1 / ps", "bsp / gossip:ring"])
def test_messages_that_arrive_do_not_touch_the_model(text, monkeypatch):
    """So a step that fails while it waits leaves a whole model."""

    def step(core):
        core.mark_ready(1)
        core.mark_ready(0)
        before = models([core])
        yield core.comm.emulate_compute(seconds=10)
        assert models([core]) == before
        yield from core.finish_step()
        assert models([core]) != before

    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 16)
    train(text, in_place=True, step=step)


@np.errstate(all="ignore")
def test_an_update_that_overflows_is_noticed_although_its_gradient_is_finite():
    cores = train("bsp / gossip:ring / identity / whole / sgd:100", in_place=True, gradient=1e38)
    assert not any(core.updates_finite for core in cores)


@pytest.mark.parametrize("text", ["bsp / ps", "bsp / gossip:ring"])
def test_a_device_array_is_stepped_whole_with_the_same_result(text, monkeypatch):
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 16)
    on_device = train(text, in_place=True, gradient=0.3, xp=FakeDevice().namespace)
    assert models(on_device) == models(train(text, in_place=True, gradient=0.3))


def test_a_users_architecture_keeps_its_gradient():
    class Own:
        def __getattr__(self, name):
            return getattr(AllReduce(), name)

    own = Own()
    variant = replace(Variant.parse("local:2 / allreduce"), architecture=own)
    replica = replica_for(variant, np.zeros(3), None, in_place=True)
    assert not replica.in_place
    assert replica.g is not replica.delta


@pytest.mark.parametrize("text", ["bsp / ps", "bsp / gossip:ring"])
def test_subclasses_of_identity_and_sgd_get_whole_vectors(text, monkeypatch):
    class Halving(Identity):
        def decode(self, payload, out, key):
            out[...] = payload.view(out.dtype) / 2

    class WithMomentum(SGD):
        def open(self, like, layers):
            return Momentum(self.rate).open(like, layers)

    plain = Variant.parse(text)
    variants = [
        replace(plain, channel=replace(plain.channel, compressor=Halving())),
        replace(plain, optimizers=replace(plain.optimizers, outer=WithMomentum(0.5))),
    ]
    expected = [models(train(variant, in_place=False)) for variant in variants]
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 16)
    assert [models(train(variant, in_place=True)) for variant in variants] == expected
