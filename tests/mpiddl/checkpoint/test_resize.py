"""Resuming on another number of workers or servers, in the simulator.

No test looks into the restored objects. Each continues the training, and compares its end with a
sum of gradients or with a run that was never resized.
"""

import tarfile
import tracemalloc
from dataclasses import dataclass, replace

import numpy as np
import pytest

from mpiddl.architecture.allreduce import AllReduce, AllReduceExchange
from mpiddl.checkpoint import channels, resize
from mpiddl.comm.simulated import Simulator
from mpiddl.compression import BaseChannel, accordion, countsketch
from mpiddl.compression.direct import open_compressor
from mpiddl.compression.draws import device_draws
from mpiddl.compression.error_feedback import ErrorFeedbackState
from mpiddl.errors import CheckpointError
from mpiddl.layout import Layout
from mpiddl.optim import Optimizers
from mpiddl.optim.sgd import SGD
from mpiddl.variant import Variant
from tests.fake_device import FakeDevice
from tests.mpiddl.bare_core import LAYOUT, START, Loop, train
from tests.mpiddl.checkpoint.released_checkpoints import ARCHIVE, SAVED, VARIANTS
from tests.sampling import sweep


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks leave receives posted that MPI would cancel."""
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


def zeros(x, rank, workers, step):
    return 0


def noise(x, rank, workers, step):
    return np.random.default_rng([rank, workers, step]).normal(size=x.size)


SYNCHRONOUS, STALE = ["bsp", "local:3"], ["ssp:2", "ssp:1,period=3"]
FREE = ["asp", "asp:period=3"]
UPDATES = ["identity", "ef+topk:0.4", "ef+after:5*topk:0.4", "mc:0.3+topk:0.4"]
MODELS = ["identity", "diff+topk:0.5", "diana+qsgd:8"]
# synchronizations, architecture, channels, and the rounds that deliver everything still pending
FAMILIES = [
    (SYNCHRONOUS + STALE, "allreduce", UPDATES, 36),
    (SYNCHRONOUS + STALE, "allreduce:reduce=scatter", UPDATES, 36),
    (SYNCHRONOUS + STALE, "allreduce:reduce=auto", ["ef+topk:0.3"], 16),
    (SYNCHRONOUS, "allreduce", ["ef+powersgd:2", "ef+oktopk:0.5", "ef+gtopk:0.5"], 40),
    (SYNCHRONOUS, "shared", ["identity"], 0),
    (SYNCHRONOUS, "dynamic:0", ["identity"], 0),
    (STALE + FREE, "allreduce:quorum=solo", UPDATES, 36),
    (STALE + FREE, "allreduce:quorum=majority,reduce=scatter", UPDATES, 36),
    (SYNCHRONOUS + STALE + FREE, "ps:servers={}", UPDATES, 36),
    (SYNCHRONOUS + STALE + FREE, "ps:servers={},down=diff+topk:0.3", UPDATES, 36),
    (SYNCHRONOUS, "gossip:ring,gamma=0.5", [*MODELS, "ef+topk:0.5"], 0),
    (SYNCHRONOUS, "gossip:one_peer_exponential,order=cta", MODELS, 0),
    (SYNCHRONOUS, "push_sum:directed_random:0.5", ["identity"], 150),
    (["bsp"], "d2:ring", MODELS, 3),
    (FREE, "pairwise:ring", ["identity"], 0),
]


def conservation_error(seed, folder):
    """Take random gradients on three random sizes, then zeros: each must arrive exactly once."""
    rng = np.random.default_rng(seed)
    syncs, architecture, memories, rounds = FAMILIES[seed % len(FAMILIES)]
    sync, channel = rng.choice(syncs), rng.choice(memories)
    schedules = ["whole", "layerwise"]
    if architecture.startswith("ps") or (architecture == "allreduce" and sync in SYNCHRONOUS):
        schedules += ["partitioned:64B,credit=128B"] * ("powersgd" not in channel)
    schedule, sizes = rng.choice(schedules), rng.permutation([1, 2, 3, 4, 5])[:3].tolist()
    optimizer = "sgd:1"
    if channel == "identity" and architecture.startswith(("allreduce", "ps", "shared")):
        optimizer = rng.choice(["sgd:1>sgd:1", "none>sgd:1"])
    total = np.zeros(LAYOUT.size)

    def counted(x, rank, workers, step):
        total[...] += (g := noise(x, rank, workers, step)) / workers
        return g

    def variant():
        parts = sync, architecture.format(rng.integers(3)), channel, schedule, optimizer
        return Variant.parse(" / ".join(parts))

    for stage, workers in enumerate(sizes):
        steps = rng.integers(1, 8, workers if variant().timing_dependent else 1).tolist() * workers

        def plan(rank, stage=stage, steps=steps):
            return ["load"] * bool(stage) + [steps[rank], "save"]

        train(last := variant(), workers, plan, folder, counted, seed)
    # The last job has moved before it loads, and saves and loads on its own size once.
    period, workers = last.sync.period, int(rng.choice([n for n in range(1, 6) if n != sizes[-1]]))
    calls = iter([noise] * 2 * workers)
    plan = [2, "load", "save", "load", period * rounds]
    found = train(variant(), workers, plan, folder, lambda *at: next(calls, zeros)(*at), seed).mean(
        0
    )
    weight = 1 / period if optimizer == "none>sgd:1" else 1 / 0.7 if "mc" in channel else 1
    return np.abs(found - (START - weight * total)).max(), f"{last} on {[*sizes, workers]}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sweep(quick=2, full=20) * len(FAMILIES)))
def test_no_gradient_is_lost_or_applied_twice(seed, tmp_path):
    error, case = conservation_error(seed, tmp_path)
    assert error < 1e-9, case


@pytest.mark.slow
@pytest.mark.parametrize("factor", [0, 4 / 3], ids=["residuals dropped", "their sum kept"])
def test_a_wrong_rule_for_residuals_is_noticed(factor, tmp_path, monkeypatch):
    reshard = channels.reshard
    monkeypatch.setattr(channels, "reshard", lambda *arguments: factor * reshard(*arguments))
    assert conservation_error(2, tmp_path)[0] > 0.01


def global_batch(x, rank, workers, step):
    """Twelve samples of a quadratic per step, however many workers divide them."""
    return x - np.random.default_rng(step).normal(size=(12, x.size))[rank::workers].mean(0)


def same_everywhere(x, rank, workers, step):
    return global_batch(x, 0, 1, step)


LINEAR = [
    "bsp / allreduce / identity / layerwise / adam:0.1@cosine:20",
    "bsp / allreduce / identity / layerwise / lamb:0.1",
    "bsp / allreduce / efg+powersgd:1 / whole / momentum:0.1",
    "bsp / allreduce / ef+gradiveq:1,every=5",
    "bsp / allreduce / ef+after:9*randk:0.5,mask=shared / whole / one_bit_adam:0.01,warmup=9",
    "bsp / allreduce / diff+randk:0.5,mask=shared",
    "bsp / allreduce / lp:0.5+randk:0.5,mask=shared",
    "ssp:2 / allreduce / diana+randk:0.5,mask=shared / layerwise / momentum:0.05",
    "local:3 / allreduce / identity / whole / momentum:0.1>adam:0.1",
    "growing:4,every=2 / allreduce / identity / whole / quasi_global:0.1",
    "local:3 / shared / identity / layerwise / sgd:0.1>adam:0.1",
    "bsp / ps / identity / layerwise / adam:0.1@cosine:20,weight_decay=0.1",
    "bsp / ps:servers=1 / identity / whole / lars:0.1",
    "local:3 / ps:servers=2 / diff+randk:0.5,mask=shared / whole / momentum:0.1>momentum:0.7",
    "local:3 / gossip:ring / identity / whole / momentum:0.1>momentum:0.7",
    "bsp / tracking:ring / identity / whole / momentum:0.1",
    *(f"bsp / {name}:ring" for name in ("d2", "dcd", "ecd")),
]
NONLINEAR = [
    "bsp / allreduce / mc+warmup:2,steps=6,by=2*topk:0.1",
    "bsp / allreduce / ef+variance",
    "bsp / allreduce / ef+accordion:0.3,messages=3,by=3*topk:0.1",
    "bsp / allreduce / clip:5*after:4*powersgd:1",
    "ssp:2 / allreduce / diff+topk:0.3",
    "local:3 / dynamic:0.5 / ef+sign",
    "bsp / ps:servers=2 / lp:0.5+after:9*sign",
]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(("before", "after"), [(4, 3), (2, 4), (3, 1)])
@pytest.mark.parametrize("variant", LINEAR + NONLINEAR)
def test_training_continues_as_if_nothing_had_changed(variant, before, after, tmp_path):
    """The mean model depends on the global batch only, or all workers have the same one."""
    gradient = global_batch if variant in LINEAR else same_everywhere
    expected = train(variant, before, [7, "save", 11], tmp_path, gradient).mean(0)
    train(variant, after, ["load", "save"], tmp_path, gradient)
    found = train(variant, after, ["load", 11], tmp_path, gradient).mean(0)
    np.testing.assert_allclose(found, expected, rtol=0, atol=1e-10)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(("before", "after"), [(4, 2), (2, 3)])
@pytest.mark.parametrize(
    "variant",
    [
        "ssp:1 / gossip:ring,gamma=0.5 / diff+randk:0.5",
        "asp / gossip:ring,gamma=0.5 / diff+topk:0.5",
        "asp:period=3 / gossip:ring / identity",
        "bsp / push_sum:one_peer_exponential,gamma=0.5 / diff+randk:0.7",
        "bsp / tracking:ring,gamma=0.5 / diff+topk:0.7",
        "bsp / allreduce:reduce=scatter / diff+randk:0.7",
        "ssp:1 / allreduce:reduce=auto / diff+topk:0.3",
        "ssp:1 / allreduce:quorum=solo / randk:0.7",
        "ssp:1 / ps:down=diff+randk:0.7 / diana+randk:0.7",
        "bsp / ps:backup=1 / diff+randk:0.7",
        "asp / dc_asgd:0.1,decay=0.9",
        "asp / staleness_aware / randk:0.7",
        "bsp / easgd / diff+randk:0.7",
        "ssp:1 / easgd:servers=1,down=diff+randk:0.7",
    ],
)
def test_both_ends_of_every_channel_agree(variant, before, after, tmp_path):
    """With other references or message counts than the sender's, a receiver misses the optimum."""
    train(variant, before, [8, "save"], tmp_path, noise, shuffle=1)
    train(variant, after, ["load", "save"], tmp_path, zeros)
    found = train(variant, after, ["load", 70], tmp_path, lambda x, *_: 2.5 * (x - 3))
    np.testing.assert_allclose(found, 3, atol=1e-3)


@pytest.mark.parametrize("cell", ["ssp:1 / gossip:ring", "asp:period=3 / gossip:ring"])
def test_stale_gossip_continues_from_the_mean_model(cell, tmp_path):
    train(cell, 4, lambda rank: [3 + 3 * rank, "save"], tmp_path, noise, shuffle=1)
    models = train(cell, 4, ["load"], tmp_path, zeros)
    assert np.ptp(models, axis=0).max() > 0.01
    found = train(cell, 3, ["load", 6], tmp_path, zeros, shuffle=1)
    np.testing.assert_allclose(found, [models.mean(0)] * 3, atol=1e-12)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variant", "steps"),
    [
        ("local:2 / easgd", [5, 5, 5, 5]),
        ("local:2 / ps:servers=1 / ef+topk:0.4", [5, 5, 5, 5]),
        ("local:2 / ps", [2, 5, 4, 5]),  # two workers have closed
    ],
)
def test_weights_other_than_one_over_n_are_kept(variant, steps, tmp_path):
    """Without further gradients, the job ends where it would have on its former size."""

    def plan(rank):
        return [steps[rank], "save"] if steps[rank] == 5 else [steps[rank]]

    train(variant, 4, plan, tmp_path, noise, shuffle=1)
    expected = train(variant, 4, lambda r: ["load", 160 * (steps[r] == 5)], tmp_path, zeros, 1)
    found = train(variant, 2, ["load", 160], tmp_path, zeros, 1)
    np.testing.assert_allclose(found[0], expected[1], atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    [
        "ssp:1 / allreduce:reduce=scatter / ef+topk:0.4 / whole / adam:0.1>sgd:1",
        "bsp / allreduce / efg+powersgd:1",
        "bsp / allreduce / diff+accordion:0.3,messages=2,by=3*topk:0.1",
        "local:2 / ps:down=diff+sign / mc+topk:0.4",
        "local:2 / push_sum:ring / diff+topk:0.4",
    ],
)
def test_device_arrays_are_resized_as_host_arrays_are(variant, tmp_path):
    found = []
    for xp in (np, FakeDevice().namespace):
        with device_draws():
            train(variant, 3, [3, "save"], tmp_path, noise, xp=xp)
            found.append(train(variant, 2, ["load", 3], tmp_path, noise, xp=xp))
    np.testing.assert_allclose(*found, atol=1e-12)


def test_options_that_depend_on_the_size_may_change_with_it(tmp_path):
    for before, after in (
        ("bsp / gossip:hypercube", "bsp / gossip:ring"),
        ("bsp / allreduce:hierarchical:2", "bsp / allreduce:ring"),
        ("asp / allreduce:quorum=4", "asp / allreduce:quorum=2"),
    ):
        expected = train(before, 4, [3, "save"], tmp_path, noise).mean(0)
        np.testing.assert_allclose(train(after, 3, ["load"], tmp_path, zeros)[0], expected)
        with pytest.raises(CheckpointError, match="variant .* there"):
            train(after, 4, ["load"], tmp_path, zeros)
    with pytest.raises(CheckpointError, match="variant .* there"):
        train("asp / ps", 3, ["load"], tmp_path, zeros)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("saved", "loaded", "accepted"),
    [
        ("adam:0.1", "adam:0.01@cosine:20", True),
        ("momentum:0.1@warmup:5,beta=0.5", "momentum:1e-05,beta=0.5", True),
        ("sgd:0.1>sgd:1", "sgd:0.2>sgd:0.5", True),
        ("none>sgd:0.1", "none>sgd:0.2", True),
        ("momentum:0.1,beta=0.5", "momentum:0.1", False),
        ("adam:0.1", "adamw:0.1", False),
        ("sgd:0.1", "none>sgd:0.1", False),
        ("adam:0.1>sgd:1", "sgd:1>adam:0.1", False),
    ],
)
def test_only_the_step_sizes_of_an_optimizer_may_differ(saved, loaded, accepted, tmp_path):
    cell = "local:2 / ps / identity / whole / "
    train(cell + saved, 2, ["save"], tmp_path, noise)
    if accepted:
        found = train(cell + loaded, 2, ["load", 4], tmp_path, noise)
        np.testing.assert_array_equal(found, train(cell + loaded, 2, [4], tmp_path, noise))
    else:
        with pytest.raises(CheckpointError, match="variant .* there"):
            train(cell + loaded, 2, ["load"], tmp_path, noise)


class OwnState(ErrorFeedbackState):
    pass


@dataclass(frozen=True)
class OwnMemory(BaseChannel):
    name, has_residual = "own", True

    def open(self, like, key, start=None):
        return OwnState(open_compressor(self.compressor, like, key), like)


class OwnExchange(AllReduceExchange):
    pass


class OwnArchitecture(AllReduce):
    def open(self, context):
        return OwnExchange(context, super().open(context).averager)


class OwnOptimizer:
    def __init__(self, like, stateful):
        self.total = np.zeros_like(like) if stateful else None

    def apply(self, x, direction, t):
        x -= direction


@dataclass(frozen=True)
class OwnRule(SGD):
    stateful: bool = True

    def open(self, like, layers):
        return OwnOptimizer(like, self.stateful)


def test_a_plugin_with_state_is_refused_by_name(tmp_path):
    plain = Variant.parse("local:2 / allreduce / topk:0.5")
    for name, change in {
        "OwnState": {"channel": OwnMemory(plain.channel.compressor)},
        "OwnExchange": {"architecture": OwnArchitecture()},
        "OwnOptimizer": {"optimizers": Optimizers(OwnRule(1), SGD(1))},
    }.items():
        train(replace(plain, **change), 3, [3, "save", "load"], tmp_path, noise)
        with pytest.raises(CheckpointError, match=f"no rule .*{name} among another number"):
            train(replace(plain, **change), 2, ["load"], tmp_path, noise)
    stateless = replace(plain, optimizers=Optimizers(OwnRule(1, False), SGD(1)))
    expected = train(stateless, 3, [4, "save"], tmp_path, noise)[0]
    np.testing.assert_array_equal(train(stateless, 2, ["load"], tmp_path, noise)[0], expected)


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("workers", [2, 4])
@pytest.mark.parametrize("index", range(len(VARIANTS)), ids=VARIANTS)
def test_a_released_checkpoint_resumes_on_another_size(index, workers, tmp_path, monkeypatch):
    """Its owner saved x only, so the other entries of a `Session`'s state are added here."""
    with tarfile.open(ARCHIVE) as archive:
        names = (one for one in archive if one.name.removeprefix("./").startswith(f"{index}/"))
        archive.extractall(tmp_path, names)
    decode, session = resize.LazyDecoder.decode, Loop(None).get_state() | {"steps": SAVED}

    def with_session(*arguments):
        value = decode(*arguments)
        return session | value if type(value) is dict and [*value] == ["x"] else value

    monkeypatch.setattr(resize.LazyDecoder, "decode", with_session)
    # The stored run of countsketch drew the hashes of its first message for all.
    monkeypatch.setattr(countsketch._State, "_next_key", lambda self, sender: self.key)
    # That of accordion watched the residual too.
    monkeypatch.setattr(accordion._State, "take_update", lambda self, v: v)
    text, old, new = VARIANTS[index], tmp_path / str(index), tmp_path / "new"

    def gradient(x, rank, workers, step):
        return x + np.random.default_rng([rank, step]).random(x.size)

    found = train(text, workers, ["load", 6], old, gradient)
    assert np.abs(found - train(text, workers, [6], new, gradient)).max() > 1e-3
    if not Variant.parse(text).timing_dependent:
        train(text, 3, [SAVED, "save"], new, gradient)
        np.testing.assert_allclose(found, train(text, workers, ["load", 6], new, gradient), 1e-7)


@pytest.mark.slow
def test_memory_does_not_grow_with_the_ranks_that_saved(tmp_path):
    layout, peaks = Layout(("w",), ((50_000,),)), []
    variant = "local:2 / ps / ef+sign / whole / adam:0.1>momentum:0.5"
    for workers in (3, 9):
        train(variant, workers, [1, "save"], tmp_path, zeros, layout=layout)
        tracemalloc.start()
        train(variant, 1, ["load"], tmp_path, zeros, layout=layout)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < peaks[0] + 2 * 8 * layout.size  # six more workers saved 30 such vectors
