"""Reading a checkpoint: its format's number, its workers, its names, and few open files."""

import errno
import json
import os
import resource
import shutil
import zipfile
from contextlib import contextmanager

import numpy as np
import pytest

import mpiddl
from mpiddl.checkpoint import descriptors
from mpiddl.checkpoint.folder import MANIFEST, MAX_NAME_BYTES, require_storable
from mpiddl.checkpoint.stored_arrays import ArchivedArray
from mpiddl.errors import CheckpointError
from tests.mpiddl.bare_core import START, Loop, train
from tests.mpiddl.checkpoint.interrupted_runs import as_format

LOCAL = "local:4 / allreduce / sgd:1"


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks leave receives posted that MPI would cancel."""
    monkeypatch.setattr("mpiddl.comm.simulated.Simulator._require_finished", lambda world: None)
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    monkeypatch.setattr(Loop, "model", lambda self: {"x": self.x})


def follow(variant, workers, plan, folder):
    """Return how far the final models have moved; worker k moves by k in each step."""
    return train(variant, workers, plan, folder, lambda x, rank, *_: -rank) - START


def mean_of(folder, workers=0):
    """Return how far the saved mean has moved, as read by `load_model` or by other `workers`."""
    if workers:
        return follow(LOCAL, workers, ["load"], folder)
    return mpiddl.load_model(folder)["x"] - START


@pytest.mark.parametrize("version", [1, 2, 3])
@pytest.mark.parametrize(
    "architecture", ['gossip:"n=3,servers=1.txt"', 'gossip:"a / "":servers=2"', "ps:servers=2"]
)
def test_the_mean_is_that_of_all_workers(architecture, version, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a ").mkdir()
    for name in "n=3,servers=1.txt", 'a / ":servers=2':
        (tmp_path / name).write_text("0 1\n1 2\n")
    follow(f"local:4 / {architecture} / sgd:1", 3, [1, "save"], tmp_path)
    assert json.loads((tmp_path / MANIFEST).read_text())["workers"] == 3
    as_format(version, tmp_path)
    np.testing.assert_allclose(mean_of(tmp_path), 1)


@pytest.mark.parametrize(
    ("saved", "other"), [("ef+qsgd", "ecq+qsgd"), ("qsgd:4", "qsgd:4,bucket=512")]
)
def test_only_format_1_has_former_spellings(saved, other, tmp_path):
    follow(f"bsp / allreduce / {saved}", 2, [1, "save"], tmp_path)
    for version in 3, 2:
        as_format(version, tmp_path)
        with pytest.raises(CheckpointError, match="another run"):
            follow(f"bsp / allreduce / {other}", 2, ["load"], tmp_path)
    as_format(1, tmp_path)
    assert follow(f"bsp / allreduce / {other}", 2, ["load"], tmp_path).any()


@contextmanager
def spare_descriptors(count):
    """Let this process open only `count` more files."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    numbers = [os.open(os.devnull, os.O_RDONLY) for _ in range(count + 1)]
    for number in numbers:
        os.close(number)
    resource.setrlimit(resource.RLIMIT_NOFILE, (numbers[-1], limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1, 2], ids=["load_model", "one rank", "two ranks"])
def test_more_workers_than_descriptors(workers, tmp_path):
    follow(LOCAL, 13, [1, "save"], tmp_path)
    expected = mean_of(tmp_path, workers)
    np.testing.assert_allclose(expected, 6)
    with spare_descriptors(4):
        found = mean_of(tmp_path, workers)
    np.testing.assert_array_equal(found, expected)


@pytest.fixture
def no_file_stays_open(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (0, 0))


@pytest.mark.usefixtures("no_file_stays_open")
@pytest.mark.parametrize("workers", [0, 2, 3], ids=["load_model", "another size", "load"])
def test_a_save_may_replace_files_that_are_not_open(workers, tmp_path, monkeypatch):
    live, later, read = tmp_path / "live", tmp_path / "later", ArchivedArray.read
    follow(LOCAL, 3, [1, "save"], live)
    follow(LOCAL, 3, [1, "save"] * 2, later)

    def replaced_once_read(array):
        found = read(array)
        if later.exists() and found.dtype == np.uint8:  # a rank's tree
            shutil.rmtree(live)
            later.rename(live)
        return found

    monkeypatch.setattr(ArchivedArray, "read", replaced_once_read)
    np.testing.assert_allclose(mean_of(live, workers), 2)


@pytest.mark.usefixtures("no_file_stays_open")
@pytest.mark.parametrize("damage", ["changed", "truncated", "removed"])
@pytest.mark.parametrize("workers", [0, 2])
def test_damage_is_found_in_files_that_are_not_open(damage, workers, tmp_path):
    follow(LOCAL, 3, [1, "save"], tmp_path)
    path = tmp_path / "mpiddl-state-1/rank-2.npz"
    if damage == "changed":  # within the model, which is all that load_model reads
        path.write_bytes(path.read_bytes().replace((START + 2).tobytes(), START.tobytes()))
    elif damage == "truncated":
        os.truncate(path, 5)
    else:
        path.unlink()
    with pytest.raises(CheckpointError, match="from a copy"):
        mean_of(tmp_path, workers)


@pytest.mark.usefixtures("no_file_stays_open")
@pytest.mark.parametrize("workers", [0, 2])
@pytest.mark.parametrize("successes", [0, 3, 5, 30])
def test_a_lack_of_descriptors_is_no_damage(successes, workers, tmp_path, monkeypatch):
    follow(LOCAL, 3, [1, "save"], tmp_path)
    calls = iter(range(successes, 0, -1))

    def open_or_fail(*arguments, **options):
        if not next(calls, 0):
            raise OSError(errno.EMFILE, "Too many open files")
        return open(*arguments, **options)

    monkeypatch.setattr(descriptors, "open", open_or_fail, raising=False)
    with pytest.raises(CheckpointError, match="open files") as caught:
        mean_of(tmp_path, workers)
    assert "copy" not in str(caught.value)


def test_load_model_reports_a_shortage_as_what_it_is(tmp_path, monkeypatch):
    follow(LOCAL, 2, [1, "save"], tmp_path)
    mean_of(tmp_path)  # imports what it needs
    with pytest.raises(CheckpointError, match="not affected"), spare_descriptors(0):
        mean_of(tmp_path)

    def exhaust(*_):
        raise MemoryError

    monkeypatch.setattr(zipfile.ZipFile, "open", exhaust)
    with pytest.raises(MemoryError):
        mean_of(tmp_path)


def test_accepted_names_are_read_back(tmp_path, monkeypatch):
    names = ["w", "w.npy", "", "../größe/", "a\\b", "\U0001f600", "n" * MAX_NAME_BYTES]
    require_storable(names)
    model = {name: np.array(index) for index, name in enumerate(names)}
    monkeypatch.setattr(Loop, "model", lambda self: model)
    follow("bsp", 1, ["save"], tmp_path)
    assert mpiddl.load_model(tmp_path) == model
