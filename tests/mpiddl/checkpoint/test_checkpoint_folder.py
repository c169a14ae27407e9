"""A checkpoint folder with kept, damaged or interrupted saves, and one that another job writes."""

import errno
import fcntl
import os
import shutil
from pathlib import Path

import numpy as np
import pytest

import mpiddl
from mpiddl.checkpoint import lock
from mpiddl.checkpoint.folder import MANIFEST, CheckpointFolder
from mpiddl.errors import CheckpointError, ConfigurationError
from mpiddl.runtime.coordinator import Coordinator
from mpiddl.train.resume import Checkpoints
from tests.mpiddl.bare_core import START, Loop, train
from tests.mpiddl.checkpoint.interrupted_runs import Killed, checkpointed, flip, job_of
from tests.symlinks import linked_copy


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks share signal handlers, and leave receives posted that MPI would cancel."""
    monkeypatch.setattr("mpiddl.comm.simulated.Simulator._require_finished", lambda world: None)
    monkeypatch.setattr("mpiddl.checkpoint.signals.Signals.install", lambda self: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    monkeypatch.setattr(Loop, "model", lambda self: {"x": self.x})


def steps_after(plan, folder, workers=2):
    """Follow `plan` and return the number of steps in the final model."""
    x = train("bsp / allreduce / identity / whole / sgd:1", workers, plan, folder, lambda *_: 1)
    return round((START - x).mean())


def steps_in_model(folder):
    return round((START - mpiddl.load_model(folder)["x"]).mean())


@pytest.fixture
def keep_three(monkeypatch):
    save = Coordinator.save
    monkeypatch.setattr(Coordinator, "save", lambda self, folder: save(self, folder, keep=3))


@pytest.mark.usefixtures("keep_three")
@pytest.mark.parametrize("workers", [2, 3])
def test_damaged_checkpoints_fall_back_on_the_kept_ones(workers, tmp_path, capsys):
    steps_after([1, "save"] * 5, tmp_path)
    assert CheckpointFolder(tmp_path).serials() == [3, 4, 5]
    assert (steps_after(["load"], tmp_path, workers), steps_in_model(tmp_path)) == (5, 5)
    assert "earlier" not in capsys.readouterr().err
    flip(tmp_path / "mpiddl-state-5/rank-1.npz")
    assert steps_after(["load"], tmp_path, workers) == 4
    assert "rank-1.npz is damaged, as its checksum differs; loading the" in capsys.readouterr().err
    for serial in (4, 5):
        (tmp_path / f"mpiddl-state-{serial}/model.npz").unlink()
    assert (steps_after(["load"], tmp_path, workers), steps_in_model(tmp_path)) == (3, 3)
    assert capsys.readouterr().err.count("mpiddl-state-3\n") == 2
    flip(tmp_path / "mpiddl-state-3/rank-0.npz")
    with pytest.raises(CheckpointError, match="state-5/model.npz is missing"):
        steps_after(["load"], tmp_path, workers)


@pytest.mark.usefixtures("keep_three")
def test_a_lost_manifest_falls_back_but_a_newer_format_does_not(tmp_path):
    steps_after([1, "save"] * 2, tmp_path)
    (tmp_path / MANIFEST).write_text('{"version": 99}')
    with pytest.raises(CheckpointError, match="version 99"):
        steps_after(["load"], tmp_path)
    (tmp_path / MANIFEST).unlink()
    assert steps_after(["load", 5, "save", "load"], tmp_path) == 6


@pytest.mark.parametrize("keep", [0, 1.5, True])
def test_keep_must_be_a_positive_integer(keep, tmp_path):
    with pytest.raises(ConfigurationError, match="checkpoint_keep must be a positive integer"):
        Checkpoints(job_of("bsp"), tmp_path, 1, keep)


def test_state_without_a_manifest_is_neither_ignored_nor_replaced(tmp_path):
    steps_after([3, "save"], tmp_path)
    (tmp_path / MANIFEST).unlink()
    assert mpiddl.has_checkpoint(tmp_path)
    for call in ("load", "save"):
        with pytest.raises(CheckpointError, match="holds the state .* is missing"):
            steps_after([call], tmp_path)
    with pytest.raises(CheckpointError, match="holds the state .* is missing"):
        checkpointed(job_of("bsp"), tmp_path)
    assert steps_in_model(tmp_path) == 3


def test_a_crash_in_the_first_save_leaves_an_empty_folder_or_a_checkpoint(tmp_path, monkeypatch):
    live, copies = tmp_path / "live", []
    with monkeypatch.context() as patch:
        patch.setattr(
            "os.fsync", lambda _: copies.append(shutil.copytree(live, tmp_path / str(len(copies))))
        )
        steps_after([3, "save"], live)
    plans = (["load"] * mpiddl.has_checkpoint(copy) + [1, "save"] for copy in copies)
    assert {*map(steps_after, plans, copies)} == {1, 4}
    assert all(len(CheckpointFolder(copy).serials()) == 1 for copy in copies)


@pytest.mark.parametrize("workers", [0, 2, 3], ids=["load_model", "load", "load on another size"])
def test_reading_survives_a_save_that_removes_the_files(workers, tmp_path, monkeypatch):
    live, later, manifest = tmp_path / "live", tmp_path / "later", CheckpointFolder.manifest
    steps_after([1, "save"], live)
    steps_after([1, "save"] * 2, later)

    def replaced_once_read(self):
        found = manifest(self)
        if later.exists():
            shutil.rmtree(live)
            later.rename(live)
        return found

    monkeypatch.setattr(CheckpointFolder, "manifest", replaced_once_read)
    assert (steps_after(["load"], live, workers) if workers else steps_in_model(live)) == 2


def test_a_directory_that_nfs_cached_as_absent_is_found(tmp_path, monkeypatch):
    """As on NFS, a failed lookup is repeated until the parent is listed, here for all ranks."""
    folder, absent, stat, listdir = tmp_path / "new", set(), os.stat, os.listdir

    def cached_stat(path, **options):
        if absent & {Path(path), *Path(path).parents}:
            raise FileNotFoundError(errno.ENOENT, "cached")
        return stat(path, **options)

    def begin(self, reused, begin=CheckpointFolder.begin):
        serial = begin(self, reused)
        absent.add(folder)
        return serial

    def refreshing_listdir(path):
        absent.difference_update({one for one in absent if one.parent == Path(path)})
        return listdir(path)

    monkeypatch.setattr(CheckpointFolder, "begin", begin)
    monkeypatch.setattr(os, "stat", cached_stat)
    with pytest.raises(CheckpointError, match="not visible"):  # the control: no listing helps
        steps_after([2, "save"], folder)
    absent.clear()
    monkeypatch.setattr(os, "listdir", refreshing_listdir)
    assert steps_after([2, "save", 1, "load"], folder) == 2


def is_locked(folder):
    with open(folder / lock.LOCK) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def test_the_lock_is_held_from_the_first_save_until_the_end(tmp_path):
    seen = []
    train("bsp", 1, ["save", 1], tmp_path, lambda *_: seen.append(is_locked(tmp_path)) or 0)
    assert [*seen, is_locked(tmp_path)] == [True, False]


def test_locks_are_bounded_follow_a_replaced_folder_and_are_optional(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "_locks", {})
    monkeypatch.setattr(lock, "MAX_LOCKS", 2)
    folders = [tmp_path / name for name in "abc"]
    for folder in folders:
        lock.lock(str(folder))
    shutil.rmtree(folders[2])
    lock.lock(str(folders[2]))
    assert [*map(is_locked, folders)] == [False, True, True]
    for folder in folders:
        lock.unlock(str(folder))

    def unsupported(*arguments):
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr(fcntl, "flock", unsupported)
    assert steps_after([2, "save", 1, "load"], tmp_path) == 2


def test_a_run_resumes_with_another_step_size_unless_it_is_finished(tmp_path, capsys):
    job, slow = (job_of(f"bsp / allreduce / identity / whole / sgd:{a}") for a in (0.1, 1e-12))
    with pytest.raises(Killed):
        checkpointed(job, tmp_path, kill_at=8)
    saved = np.concatenate([*mpiddl.load_model(tmp_path).values()])
    np.testing.assert_allclose(checkpointed(slow, tmp_path)[0][0].x, saved, atol=1e-9)
    assert "the first 5 rounds ran" in capsys.readouterr().err
    with pytest.raises(CheckpointError, match="finished run .* would never be used"):
        checkpointed(job, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("files_only", [False, True])
@pytest.mark.parametrize("keep", [1, 3])
def test_saving_among_links_leaves_their_targets(files_only, keep, tmp_path, monkeypatch):
    save, original = Coordinator.save, tmp_path / "original"
    monkeypatch.setattr(Coordinator, "save", lambda self, folder: save(self, folder, keep=keep))
    steps_after([1, "save"] * 2, original)
    shutil.copy(original / MANIFEST, original / "mpiddl-state-2")  # as an interrupted save leaves
    (original / "mpiddl-state-3").mkdir()
    for name in ("unfinished", "model.npz"):
        (original / "mpiddl-state-3" / name).touch()
    with linked_copy(original, tmp_path / "fork", files_only=files_only) as fork:
        assert steps_after(["load", *[1, "save"] * 4], fork) == 6
    assert (steps_in_model(original), steps_in_model(fork)) == (2, 6)
    assert not any(path.is_symlink() for path in fork.rglob("*"))


@pytest.mark.slow
@pytest.mark.parametrize("files_only", [False, True])
def test_a_run_continues_from_links_in_its_own_files(files_only, tmp_path):
    job = job_of("bsp")
    with pytest.raises(Killed):
        checkpointed(job, tmp_path / "original", kill_at=8)
    with linked_copy(tmp_path / "original", tmp_path / "fork", files_only=files_only) as fork:
        results, rounds = checkpointed(job, fork)
    assert min(rounds) > 1
    np.testing.assert_array_equal(results[0].curve["loss"], mpiddl.simulate(job)[0].curve["loss"])


def test_dangling_links_create_nothing_and_the_folder_may_be_a_link(tmp_path):
    folder, outside = tmp_path / "folder", tmp_path / "outside"
    for directory in (folder, outside):
        directory.mkdir()
    for name in (lock.LOCK, MANIFEST, "mpiddl-snapshots-0.bin", "mpiddl-state-1"):
        (folder / name).symlink_to(outside / name)
    (tmp_path / "link").symlink_to(folder)
    checkpointed(job_of("bsp"), tmp_path / "link")
    assert mpiddl.has_checkpoint(folder)
    assert (tmp_path / "link").is_symlink()
    assert not [*outside.iterdir()]


def test_a_lock_that_outlives_its_host_is_explained_and_can_be_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "GRACE_PERIOD", 0)
    steps_after([2, "save"], tmp_path)
    with open(tmp_path / lock.LOCK, "w") as stale:  # held, as by an NFSv3 server
        fcntl.flock(stale, fcntl.LOCK_EX)
        print("process 7 on node3", end="", file=stale, flush=True)
        remedy = f"process 7 on node3.* NFSv3 .* host is down.* remove {stale.name} and"
        with pytest.raises(CheckpointError, match=remedy):
            steps_after(["load", 1, "save"], tmp_path)
        os.remove(stale.name)
        assert steps_after(["load", 1, "save", "load"], tmp_path) == 3
