"""Checkpoints do not depend on attribute names, and those of release 0.2.0 resume.

`released/0.2.0/checkpoints.tar.xz` was written by that release and must not be regenerated. Its
folder k holds the checkpoint of `train(VARIANTS[k], folder, [SAVED, "save"])`, and `k.npy` the
models after `SAVED` and `SAVED + RESUMED` steps.
"""

import ast
import inspect
import json
import pkgutil
import tarfile
import textwrap
from pathlib import Path

import numpy as np
import pytest

from mpiddl.architecture.pairwise import PairwiseExchange
from mpiddl.checkpoint import keys, state
from mpiddl.checkpoint.signals import Signals
from mpiddl.checkpoint.state import Decoder, Encoder
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.compression import MessageKey, accordion, channel_types, compressors, countsketch
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.identity import Identity
from mpiddl.core import Core, replica_for
from mpiddl.errors import CheckpointError
from mpiddl.event_log import NoRecorder
from mpiddl.layout import Layout
from mpiddl.optim import optimizers
from mpiddl.recipes import recipes
from mpiddl.runtime.coordinator import Coordinator
from mpiddl.system.extras import LIBRARY_PREFIXES
from mpiddl.variant import Variant
from tests.mpiddl.checkpoint.interrupted_runs import as_format
from tests.mpiddl.checkpoint.released_checkpoints import ARCHIVE, RESUMED, SAVED, VARIANTS, WORKERS
from tests.mpiddl.comm.test_ports import wait_for_both_ports

pytestmark = pytest.mark.slow

ADDED_KEYS = {"mixed_round"}  # optional, and absent from the stored checkpoints


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks share signal handlers, and leave receives posted that MPI would cancel."""
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    monkeypatch.setattr(Signals, "install", lambda self: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


class Model:
    """The owner of a checkpoint with nothing but x."""

    settings = model = dict

    def __init__(self, x):
        self.x = x

    def get_state(self):
        return {"x": self.x}

    def validate(self, state):
        pass

    def restore(self, state):
        self.x[...] = state["x"]


def train(text: str, folder: Path, plan: list[int | str], workers=WORKERS, in_place=False):
    """Take the numbers of steps and make the calls in `plan`; return the workers' models."""
    variant, layout = Variant.parse(text), Layout(("w", "b"), ((5, 4), (3,)))
    size = workers + variant.architecture.servers

    def rank(comm, engine):
        replica = replica_for(variant, np.linspace(-1, 1, layout.size), comm, in_place=in_place)
        buckets = variant.schedule.plan(layout, 8)
        core = Core(variant, layout, buckets, replica, comm, engine, NoRecorder(workers), 0)
        coordinator = Coordinator(core, Model(replica.x))
        for action in plan if core.is_worker else ():
            if isinstance(action, str):
                yield from getattr(coordinator, action)(str(folder))
                continue
            for _ in range(action):
                noise = np.random.default_rng([comm.rank, core.step]).random(layout.size)
                replica.g[...] = replica.x + noise
                yield from core.take_step()
        x = replica.x.copy()
        yield from core.flush()
        yield from coordinator.close(pytest.fail)
        yield from core.close()
        return x

    return np.array(Simulator(size, Network(2.0**-12, 2.0**-30)).run(rank)[:workers])


@pytest.fixture(scope="module")
def released(tmp_path_factory) -> Path:
    folder = tmp_path_factory.mktemp("released")
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(folder)
    return folder


def saved_keys(folder: Path) -> list[list[str]]:
    """Return the sorted keys of every object in a checkpoint."""
    found: list[list[str]] = []
    for file in sorted(folder.glob("*/rank-*.npz")):
        with np.load(file) as archive:
            json.loads(archive["tree"].tobytes(), object_hook=lambda o: found.append(sorted(o)))
    return sorted([key for key in keys if key not in ADDED_KEYS] for keys in found)


@pytest.mark.parametrize("index", range(len(VARIANTS)), ids=VARIANTS)
def test_a_released_checkpoint_resumes_and_has_the_current_keys(
    index, released, tmp_path, monkeypatch
):
    text, folder = VARIANTS[index], released / str(index)
    # The stored run of countsketch drew the hashes of its first message for all.
    monkeypatch.setattr(countsketch._State, "_next_key", lambda self, sender: self.key)
    # That of accordion watched the residual too.
    monkeypatch.setattr(accordion._State, "take_update", lambda self, v: v)
    # That of pairwise moved half the difference also where requests crossed.
    monkeypatch.setattr(PairwiseExchange, "_requests_cross", lambda self, requester: False)
    # The asynchronous ones had the arrival order of transfers that need both ports at once.
    monkeypatch.setattr("mpiddl.comm.fabric.Fabric._queue_at_senders", wait_for_both_ports)
    saved, final = np.load(released / f"{index}.npy")
    # Another CPU's BLAS may round differently, which the first steps then show too.
    same_rounding = np.array_equal(train(text, tmp_path, [SAVED, "save"]), saved)
    resumed = train(text, folder, ["load", RESUMED])
    np.testing.assert_allclose(resumed, final, rtol=0, atol=0 if same_rounding else 1e-9)
    assert saved_keys(tmp_path) == saved_keys(folder)


@pytest.mark.parametrize(
    ("former", "recipe", "attribute", "value"),
    [
        ("ef:0.9+qsgd:4", "ecq_sgd", "decode_scale", 1),
        ("ef+qsgd:15", "ecq_sgd:levels=15,decay=1", "decode_scale", 1),
        ("ef+gradiveq:8", "gradiveq", "every", 10),
        *((f"ef+gradiveq:{rank}", f"gradiveq:rank={rank}", "every", 10) for rank in (1, 2, 4)),
    ],
)
def test_a_corrected_recipe_continues_its_former_checkpoint(
    former, recipe, attribute, value, tmp_path, monkeypatch
):
    channels = []
    close = Core.close

    def keep_channel_and_close(core):
        if core.comm.rank == 0:
            channels.append(core.buckets.all[0].exchange.averager.state)
        return close(core)

    monkeypatch.setattr(Core, "close", keep_channel_and_close)
    saved = train(f"bsp / {former}", tmp_path, [SAVED, "save"])
    as_format(1, tmp_path)
    assert np.array_equal(train(str(recipes.parse(recipe)), tmp_path, ["load"]), saved)

    before, after = channels
    assert np.array_equal(after.residual, before.residual)
    assert getattr(before.compressor_state, attribute) != value
    assert getattr(after.compressor_state, attribute) == value
    with pytest.raises(CheckpointError, match="another run"):
        train("bsp / ecq:0.5+qsgd:4", tmp_path, ["load"])


@pytest.mark.parametrize("bucket", [0, 4, 2048])
def test_ecd_psgd_continues_a_checkpoint_of_its_former_quantizer(bucket, tmp_path):
    former = f"bsp / ecd:ring / qsgd:127,bucket={bucket}"
    corrected = str(recipes["ecd_psgd"](bucket=bucket))
    saved = train(former, tmp_path, [SAVED, "save"])
    as_format(1, tmp_path)
    assert np.array_equal(train(corrected, tmp_path, ["load"]), saved)

    expected = train(former, tmp_path, ["load", RESUMED])
    assert np.allclose(train(corrected, tmp_path, ["load", RESUMED]), expected, atol=0.1)
    with pytest.raises(CheckpointError, match="another run"):
        train("bsp / ecd:ring / int8:3", tmp_path, ["load"])


@pytest.mark.parametrize("workers", [WORKERS, WORKERS + 1])
@pytest.mark.parametrize("text", ["bsp / ps", "bsp / gossip:ring"])
def test_steps_by_blocks_share_checkpoints_with_whole_steps(text, workers, tmp_path, monkeypatch):
    monkeypatch.setattr("mpiddl.arrays.BLOCK_ENTRIES", 4)
    monkeypatch.setattr(Model, "after_resize", lambda self: None, raising=False)
    counters = {"closed": False, "steps": SAVED, "bytes": 0, "extra": {}}  # resizing reads them
    monkeypatch.setattr(Model, "get_state", lambda self: {"x": self.x, **counters})
    models = set()
    for saves_in_place in False, True:
        folder = tmp_path / str(saves_in_place)
        train(text, folder, [SAVED, "save"], in_place=saves_in_place)
        for in_place in False, True:
            models.add(train(text, folder, ["load", RESUMED], workers, in_place).tobytes())
    assert len(models) == 1


def classes_in_checkpoints(monkeypatch, folder: Path) -> set[type]:
    found, attributes = set(), state._attributes
    monkeypatch.setattr(state, "_attributes", lambda one: found.add(type(one)) or attributes(one))
    for index, text in enumerate(VARIANTS):
        train(text, folder / str(index), [SAVED, "save"])
    like, key = np.zeros(8), MessageKey(0, 0, 0)
    for name in compressors:
        Encoder().encode(Variant.parse(f"bsp / allreduce / {name}").channel.open(like, key), "")
    for name in channel_types:
        Encoder().encode(channel_types[name](Identity()).open(like, key), "")
    for name in optimizers:
        Encoder().encode(optimizers[name](0.1).open(like, (slice(0, 8),)), "")
    return {cls for cls in found if cls.__module__.startswith(LIBRARY_PREFIXES)}


def test_every_built_in_class_in_a_checkpoint_has_keys(monkeypatch, tmp_path):
    found = classes_in_checkpoints(monkeypatch, tmp_path)
    built_in = {cls for cls in found if not cls.__module__.startswith("mpiddl.examples")}
    assert CompressorState in built_in
    assert {cls for cls in built_in if not keys.keys_of(cls).is_builtin} == set()


def assigned(cls: type) -> set[str]:
    """Return the attributes that the methods of `cls` and of its base classes assign."""
    sources = [
        inspect.getsource(c) for c in cls.__mro__ if c.__module__.startswith(LIBRARY_PREFIXES)
    ]
    nodes = [node for source in sources for node in ast.walk(ast.parse(textwrap.dedent(source)))]
    stores = [n for n in nodes if isinstance(n, ast.Attribute) and isinstance(n.ctx, ast.Store)]
    return {node.attr for node in stores if ast.unparse(node.value) == "self"}


@pytest.mark.parametrize("path", keys.KEYS)
def test_every_attribute_has_a_key_or_is_transient(path: str):
    if path.startswith("pytorch"):
        pytest.importorskip("torch")
    cls = pkgutil.resolve_name(f"mpiddl{'_extras' * path.startswith('pytorch')}.{path}")
    known = keys.keys_of(cls)
    assert assigned(cls) - known.transient == set(known.by_attribute)


def channel_state(compressor=None):
    return CompressorState(compressor or Identity(), np.zeros(4), MessageKey(0, 0, 0))


def encoded(value):
    encoder = Encoder()
    return encoder.encode(value, "state"), Decoder(encoder.arrays.__getitem__, np.empty(0))


def test_a_new_attribute_of_a_built_in_class_is_not_silently_left_out():
    channel = channel_state()
    channel.velocity = np.zeros(4)
    with pytest.raises(CheckpointError, match=r"state\.velocity.*keys\.py"):
        encoded(channel)


@pytest.mark.parametrize(("removed", "added"), [("turns", ""), ("", "other"), ("turns", "other")])
def test_a_missing_or_unknown_key_is_refused_before_anything_changes(removed: str, added: str):
    source, target = channel_state(), channel_state()
    source.encode_message(np.ones(4))
    tree, decoder = encoded({"buckets": [source]})
    nodes = tree[1][0][1][1][0][1][1]
    nodes.pop(removed, None)
    nodes.update({added: 1} if added else {})
    for method in (decoder.check, decoder.decode):
        with pytest.raises(CheckpointError, match=f"'{added or removed}'"):
            method(tree, {"buckets": [target]})
        assert target.used == 0


def test_loading_checks_the_keys_before_it_restores_the_model(released, monkeypatch):
    monkeypatch.setattr(Model, "restore", lambda self, state: pytest.fail("restored"))
    path = "compression.error_feedback:ErrorFeedbackState"
    monkeypatch.setitem(keys.KEYS, path, keys.KEYS[path].replace("memory", "other"))
    monkeypatch.setattr(state, "keys_of", keys.keys_of.__wrapped__)
    with pytest.raises(CheckpointError, match="'memory'"):
        train(VARIANTS[0], released / "0", ["load"])


def test_plugins_are_saved_by_reflection():
    class Counting(CompressorState):
        transient = ("buffer",)

        def __init__(self):
            super().__init__(Identity(), np.zeros(4), MessageKey(0, 0, 0))
            self.calls, self.buffer = 0, 0

    source, target = Counting(), Counting()
    source.encode_message(np.ones(4))
    source.calls = source.buffer = 1
    tree, decoder = encoded(source)
    decoder.decode(tree, target)
    assert (target.calls, target.buffer, target.used) == (1, 0, 32)
