"""Stopping, saving and resuming in the simulator, for every algorithm and under random delays."""

import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

import mpiddl.runtime.snapshots
from mpiddl.architecture import pairwise
from mpiddl.checkpoint.keys import keys_of
from mpiddl.checkpoint.signals import Signals
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.compression import compressors
from mpiddl.compression.error_feedback import ErrorFeedbackState
from mpiddl.core import Core, replica_for
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.event_log import NoRecorder
from mpiddl.layout import Layout
from mpiddl.optim import optimizers
from mpiddl.problems import problem
from mpiddl.recipes import recipes
from mpiddl.runtime.coordinator import Coordinator
from mpiddl.runtime.record import COLUMNS
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.mpiddl.checkpoint.interrupted_runs import Killed, checkpointed, flip, job_of
from tests.mpiddl.comm.test_ports import wait_for_both_ports
from tests.sampling import sweep


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks share signal handlers, and leave receives posted that MPI would cancel."""

    def require_end(world):
        assert not [str(task) for engine in world._engines for task in engine.unfinished]
        assert not [one.label for one in world._fabric.unmatched() if "send" in one.label]

    monkeypatch.setattr(Simulator, "_require_finished", require_end)
    monkeypatch.setattr(Signals, "install", lambda self: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)


def resumed(job, folder, shuffle=None):
    with pytest.raises(Killed):
        checkpointed(job, folder, kill_at=8, shuffle=shuffle)
    results, rounds = checkpointed(job, folder, shuffle=shuffle)
    assert min(rounds) == 6
    return results


def assert_same(found, expected):
    for ours, theirs in zip(found, expected, strict=True):
        assert ours.x.tobytes() == theirs.x.tobytes()
    for column in set(COLUMNS) - {"seconds"}:
        np.testing.assert_array_equal(found[0].curve[column], expected[0].curve[column])
    assert (np.diff(found[0].curve["seconds"]) >= 0).all()


DETERMINISTIC = [
    "ssp:2 / allreduce / ef+topk:0.2 / layerwise / momentum:0.05",
    "ssp:2 / allreduce:reduce=scatter / ef+qsgd:4",
    "ssp:2 / allreduce / diff+randk:0.3",
    "ssp:2 / allreduce / ef+after:4*sign",
    "ssp:2 / allreduce / diff+after:5*topk:0.3",
    "bsp / allreduce:auto / efg+after:2*powersgd:1 / whole / adamw:0.01",
    "bsp / allreduce / diff+after:7*topk:0.3",
    "bsp / allreduce / identity / partitioned:64B,credit=128B / adam:0.01",
    "local:2 / ps:servers=2,down=diff+topk:0.5 / diana+qsgd:4 / whole / adam:0.01>momentum:0.5",
    "bsp / ps / ef+powersgd:1",
    "bsp / ps / mc+warmup*topk:0.1",
    "growing:4,every=3 / shared / identity / layerwise / sgd:0.05>momentum:0.5",
    "bsp / gossip:ring,gamma=0.3 / diff+topk:0.3 / layerwise",
    "bsp / ecd:ring / qsgd:8",
    "local:2 / dynamic:0.05 / ef+sign",
]


@pytest.mark.slow
@pytest.mark.parametrize("variant", DETERMINISTIC)
def test_resumed_run_is_bitwise_identical(variant, tmp_path):
    job = job_of(variant)
    assert_same(resumed(job, tmp_path, shuffle=1), simulate(job))


def catalogue():
    yield from (str(one) for name in recipes if not (one := recipes[name]()).timing_dependent)
    for name in compressors:
        for text in (name, f"{name}:0.3", f"{name}:2"):
            try:
                compressors.parse(text)
            except ConfigurationError:
                continue
            yield f"bsp / allreduce / {text} / whole / sgd:0.01"
            break
        else:
            raise AssertionError(f"no example of {name}")
    for name in set(optimizers) - {"one_bit_adam", "adaptive"}:
        yield f"local:2 / allreduce / identity / whole / {name}:0.01"
    yield "bsp / allreduce / ef+after:3*sign / whole / one_bit_adam:0.01,warmup=3"


@pytest.mark.slow
@pytest.mark.parametrize("variant", sorted(set(catalogue())))
def test_every_recipe_compressor_and_optimizer_resumes(variant, tmp_path):
    job = job_of(variant)
    assert_same(resumed(job, tmp_path), simulate(job))


def test_a_forgotten_residual_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr(ErrorFeedbackState, "transient", ("residual",), raising=False)
    monkeypatch.setattr("mpiddl.checkpoint.state.keys_of", keys_of.__wrapped__)
    job = job_of("bsp / allreduce / ef+topk:0.2")
    assert not np.array_equal(resumed(job, tmp_path)[0].x, simulate(job)[0].x)


@pytest.mark.slow
@pytest.mark.parametrize("variant", ["ssp:2", "bsp / ps:servers=1"])
def test_a_finished_run_continues_with_more_rounds(variant, tmp_path):
    job = job_of(variant, eval_every=1)
    short = replace(job, rounds=4)
    for trained in (4, 0):
        results, rounds = checkpointed(short, tmp_path)
        assert_same(results, simulate(short))
        assert len(rounds) == trained
    assert_same(checkpointed(job, tmp_path)[0], simulate(job))
    with pytest.raises(CheckpointError, match="after round 9 .* rounds=4"):
        checkpointed(short, tmp_path)


def test_workers_that_finished_early_stay_finished(tmp_path):
    job = job_of("bsp / ps / ef+sign", rounds_per_worker=(3, 9, 5, 7))
    results = resumed(job, tmp_path, shuffle=1)
    assert_same(results, simulate(job))
    events, curve = results[0].events, results[0].curve
    by_round = [events[events[:, 4] < clock, 7:].sum() for clock in curve["round"]]
    assert curve["bytes"].tolist() == by_round


ASYNCHRONOUS = [
    "ssp:1 / ps",
    "asp / ps:servers=1",
    "ssp:1 / allreduce:quorum=majority",
    "asp / allreduce:quorum=solo",
    "asp / allreduce:quorum=majority,accumulate=yes",
    "asp / pairwise:ring",
    "ssp:1 / gossip:ring",
    "asp / gossip:ring",
    "bsp / ps:backup=1,servers=1",
    "ssp:2 / easgd",
    "asp / dc_asgd",
]


@pytest.mark.slow
@pytest.mark.parametrize("cell", ASYNCHRONOUS)
def test_the_log_of_a_resumed_asynchronous_run_replays(cell, tmp_path):
    """A replay applies every logged update exactly once, so nothing was lost or repeated."""
    job = job_of(
        f"{cell} / identity / layerwise / momentum:0.02", compute_seconds=lambda w, t: 1e-3 * w
    )
    results = resumed(job, tmp_path, shuffle=3)
    replayed = simulate(
        replace(job, replay_order=mpiddl.event_log.replay_order_of(results[0].events))
    )
    for ours, theirs in zip(results, replayed, strict=True):
        assert ours.x.tobytes() == theirs.x.tobytes()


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


def open_ended(cell, plans, folder, shuffle):
    """Each worker follows its plan of step counts and calls; gradients count its steps."""
    text = cell if cell.count("/") > 1 else f"{cell} / identity / layerwise / sgd:1"
    variant, n = Variant.parse(text), len(plans)
    layout = Layout(("a", "b"), ((1,), (n - 1,)))

    def rank(comm, engine):
        replica, plan = replica_for(variant, np.zeros(n), comm), variant.schedule.plan(layout, 8)
        core = Core(variant, layout, plan, replica, comm, engine, NoRecorder(n), 0)
        coordinator = Coordinator(core, Model(replica.x))
        for action in plans[comm.rank] if core.is_worker else ():
            if isinstance(action, str):
                yield from getattr(coordinator, action)(str(folder))
                continue
            for _ in range(action):
                replica.g[...] = -n * np.eye(n)[comm.rank]
                yield from core.take_step()
        yield from core.flush()
        yield from coordinator.close(pytest.fail)
        yield from core.close()
        if variant.architecture.has_servers:
            yield from core.read_servers(replica.x)
        return replica.x

    world = Simulator(n + variant.architecture.servers, Network(1e-4, 1e-9), shuffle=shuffle)
    return np.mean(world.run(rank), axis=0)


@pytest.mark.slow
@pytest.mark.parametrize("cell", [*ASYNCHRONOUS, "asp:period=3 / ps", "bsp / ps:backup=1"])
def test_unequal_steps_around_a_checkpoint_lose_and_repeat_no_update(cell, tmp_path):
    for seed in range(sweep(quick=2, full=12)):
        before, lost, after = np.random.default_rng(seed).integers(0, 7, (3, 4)).tolist()
        again = [["load", steps] for steps in after]
        plans = [[a, "save", b, *rest] for a, b, rest in zip(before, lost, again, strict=True)]
        for some in (plans, again):  # rolled back in the same job; resumed in a new one
            counts = open_ended(cell, some, tmp_path, seed)
            if any(name in cell for name in ("gossip", "backup", "easgd", "dc_asgd")):
                assert np.isfinite(counts).all()
                assert counts.any()
            else:
                np.testing.assert_allclose(counts, np.add(before, after), atol=1e-12)


@pytest.mark.parametrize("cell", ["bsp / allreduce", "ssp:3 / allreduce", "bsp / gossip:ring"])
@pytest.mark.parametrize("steps", [0, 5])
def test_unequal_steps_in_lockstep_are_an_error(cell, steps, tmp_path):
    with pytest.raises(ConfigurationError, match=rf"rank 1 called close\(\) after {steps} rounds"):
        open_ended(cell, [[6], [steps], [6]], tmp_path, 0)


def test_synchronous_server_continues_without_closed_workers_but_not_paused_ones(tmp_path):
    counts = open_ended("bsp / ps", [[1], [3, "save", 1]], tmp_path, 0)
    assert counts.tolist() == [1, 1 + 2 * 3]
    with pytest.raises(ConfigurationError, match=r"rank 0 called save\(\) after 1 rounds"):
        open_ended("bsp / ps", [[1, "save"], [3, "save"]], tmp_path, 0)


STORED = [
    "ssp:2 / allreduce:reduce=scatter / ef+sign / whole / adam:0.1>sgd:1",
    "ssp:1 / allreduce / mc+after:1*topk:0.5",
    "bsp / allreduce / efg+powersgd:1 / whole / lamb:0.1",
    "local:2 / ps:down=diff+sign / diana+qsgd:4 / whole / sgd:0.1>momentum:0.5",
    "bsp / gossip:ring / diff+topk:0.5 / whole / quasi_global:0.1",
    *(f"bsp / {name}:ring / identity" for name in ("d2", "dcd", "ecd", "tracking", "push_sum")),
    *(cell for cell in ASYNCHRONOUS if "accumulate" not in cell),  # newer than the archive
]


@pytest.mark.slow
def test_checkpoints_of_format_1_still_resume(tmp_path, monkeypatch):
    """The archive holds `open_ended(STORED[k], [[3, "save"]] * 3, k, None)`; keep it as is."""
    shutil.unpack_archive(Path(__file__).parent / "checkpoints-format-1.zip", tmp_path)
    for index, variant in enumerate(STORED):
        with monkeypatch.context() as patch:  # the stored steps ran with these ports
            patch.setattr("mpiddl.comm.fabric.Fabric._queue_at_senders", wait_for_both_ports)
            open_ended(variant, [[3, "save"]] * 3, tmp_path / "new", None)
        expected = open_ended(variant, [["load", 4]] * 3, tmp_path / "new", None)
        found = open_ended(variant, [["load", 4]] * 3, tmp_path / str(index), None)
        if variant.startswith("asp / gossip"):  # the stored steps mixed messages repeatedly
            stored = open_ended(variant, [["load"]] * 3, tmp_path / str(index), None)
            assert (stored > 0).all()
            assert (found > stored + 3).all()  # of 4 steps
        else:
            np.testing.assert_allclose(found, expected, rtol=1e-9, err_msg=variant)


def test_partners_drawn_in_blocks_equal_those_drawn_at_once(monkeypatch):
    job = job_of("asp / pairwise:complete", clocks=40)
    expected = simulate(job)[0].events
    monkeypatch.setattr(pairwise, "PARTNER_BLOCK", 7)
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    np.testing.assert_array_equal(simulate(job)[0].events, expected)


DAMAGE = {
    "rank-2.npz is truncated": ("*/rank-2.npz", lambda p: p.write_bytes(p.read_bytes()[:-9])),
    "checksum differs": ("*/rank-3.npz", flip),
    "rank-1.npz is missing": ("*/rank-1.npz", lambda p: p.unlink()),
    "json is truncated": ("*.json", lambda p: p.write_text(p.read_text()[:40])),
    "json is truncated or damaged": ("*.json", lambda p: p.write_text("[1]")),
    "version 99": ("*.json", lambda p: p.write_text('{"version": 99}')),
    "snapshots-1.bin is truncated or damaged": ("*-1.bin", flip),
}


@pytest.mark.slow
@pytest.mark.parametrize("message", DAMAGE)
def test_a_damaged_checkpoint_is_refused_and_its_model_still_loads(message, tmp_path, monkeypatch):
    monkeypatch.setattr(mpiddl.runtime.snapshots, "MAX_MEMORY_BYTES", 0)
    job, (pattern, damage) = job_of("bsp", clocks=4), DAMAGE[message]
    x = checkpointed(job, tmp_path)[0][0].x
    damage(next(tmp_path.glob(pattern)))
    with pytest.raises(CheckpointError, match=message):
        checkpointed(job, tmp_path)
    np.testing.assert_array_equal(np.concatenate([*mpiddl.load_model(tmp_path).values()]), x)


def test_another_run_is_refused_with_what_differs(tmp_path):
    job = job_of("bsp", clocks=2)
    checkpointed(job, tmp_path)
    others = {
        "variant 'bsp .* there, 'local:2 ": job_of("local:2"),
        "number of ranks 4 there, 3 here": replace(job, problem=problem("nc", 3, seed=2)),
        "seed 2 there, 3 here": replace(job, problem=problem("nc", 4, seed=3, layers=2)),
        "zeta2": replace(job, problem=problem("nc", 4, seed=2, layers=2)),
    }
    for message, other in others.items():
        with pytest.raises(CheckpointError, match=message):
            checkpointed(other, tmp_path)


@pytest.mark.slow
def test_a_crash_at_any_stage_of_a_save_leaves_a_checkpoint(tmp_path, monkeypatch):
    monkeypatch.setattr(mpiddl.runtime.snapshots, "MAX_MEMORY_BYTES", 0)
    job, live, copies = (
        job_of("ssp:1 / allreduce / ef+sign", 3, eval_every=1),
        tmp_path / "live",
        [],
    )
    checkpointed(replace(job, rounds=1), live)
    (live / "notes.txt").write_text("mine")
    with monkeypatch.context() as patch:
        patch.setattr(
            "os.fsync", lambda _: copies.append(shutil.copytree(live, tmp_path / str(len(copies))))
        )
        checkpointed(replace(job, rounds=2), live)
    starts, expected = set(), simulate(job)
    for copy in copies:
        results, rounds = checkpointed(job, copy)
        assert_same(results, expected)
        starts.add(min(rounds))
        assert len(list(copy.glob("mpiddl-state-*"))) == 1
        assert (copy / "notes.txt").exists()
    assert starts == {2, 3}


def test_divergence_does_not_replace_the_checkpoint(tmp_path):
    job = Run(Variant.parse("bsp / ps / identity / whole / sgd:1e30"), problem("diabetes", 2), 30)
    assert checkpointed(job, tmp_path, every=2)[0][0].diverged
    assert all(np.isfinite(layer).all() for layer in mpiddl.load_model(tmp_path).values())


@pytest.mark.parametrize("variant", ["local:2", "asp / ps:servers=1", "asp / gossip:ring"])
def test_spilled_snapshots_give_the_same_curve(variant, monkeypatch):
    job = job_of(variant)
    expected = simulate(job)
    monkeypatch.setattr(mpiddl.runtime.snapshots, "MAX_MEMORY_BYTES", 300)
    monkeypatch.setattr(mpiddl.runtime.record, "BATCH_ENTRIES", 1)
    assert_same(simulate(job), expected)


@pytest.mark.parametrize("variant", ["ssp:2,period=2", "local:2 / ps:servers=1"])
def test_callback_sees_every_round_without_a_curve(variant):
    job, seen = job_of(variant, clocks=3), []
    results = simulate(
        replace(job, curve=False), callback=lambda p: seen.append(p._replace(x=p.x.copy()))
    )
    own = [one for one in seen if one.rank == 0]
    assert len(seen) == 12
    assert [(one.clock, one.step) for one in own] == [(1, 2), (2, 4), (3, 6)]
    assert results[0].curve is None
    assert own[-1].x.tobytes() == results[0].x.tobytes() == simulate(job)[0].x.tobytes()


@pytest.mark.parametrize("folder", ["", "a\0b", "~a\0", "\ud800", 3])
def test_an_impossible_folder_is_refused(folder):
    for function in (mpiddl.has_checkpoint, mpiddl.load_model):
        with pytest.raises(ConfigurationError, match="must be a path"):
            function(folder)


@pytest.mark.slow
@pytest.mark.parametrize("variant", ["bsp / ps", "asp / gossip:ring"])
@pytest.mark.parametrize("options", [{"curve": False}, {"eval_every": 1}])
def test_a_save_writes_no_more_late_in_a_run_than_early(variant, options, tmp_path):
    def sizes(rounds):
        folder = tmp_path / str(rounds)
        checkpointed(job_of(variant, rounds, **options), folder, every=10)
        files = folder.glob("mpiddl-state-*/*"), folder.glob("*.bin")
        return [sum(file.stat().st_size for file in some) for some in files]

    (state, appended), (later_state, later_appended) = sizes(20), sizes(80)
    assert later_state < 1.02 * state
    assert 3 * appended < later_appended < 4.5 * appended


def test_records_of_an_interrupted_save_are_ignored(tmp_path, monkeypatch):
    job = job_of("bsp / ps", 12, eval_every=1)
    with pytest.raises(Killed):
        checkpointed(job, tmp_path, kill_at=7)
    with monkeypatch.context() as patch:
        patch.setattr(
            "mpiddl.checkpoint.folder.CheckpointFolder.commit", lambda *_, **__: open(tmp_path)
        )
        with pytest.raises(CheckpointError, match="cannot access"):
            checkpointed(job, tmp_path)
    (found, rounds), expected = checkpointed(job, tmp_path), simulate(job)
    assert min(rounds) == 6
    assert_same(found, expected)
    assert sorted(found[0].events.tolist()) == sorted(expected[0].events.tolist())
