"""A release stores a sample only if its format is new, and only within a limit."""

import json
from importlib.util import find_spec

import numpy as np
import pytest

from tests.released import record, samples
from tests.released.formats import format_of
from tests.released.samples import FOLDER, MAX_BYTES, pack, store, stored, unpack

OVER_THE_LIMIT = {"0.7.0"}  # it was recorded without one, and no sample is deleted
TREE = ["dict", [["steps", 10], ["x", ["array", [0, 0]]]]]
FILES = {
    "table.json": {"format": 2, "release": "0.1.0", "rows": [{"loss": 0.5, "name": "a"}]},
    "log.csv": "step,loss\n0,0.5\n",
    "weights.npy": np.zeros(3),
    "rank-0.npz": TREE,
    "options": "--variant auto",
    "mpiddl-lock": "process 1",
    "mpiddl-job-ab12": "",
}


def table(**row):
    return FILES["table.json"] | {"rows": [row]}


OTHER_VALUES = {
    "number": {"table.json": table(loss=1, name="a")},
    "text": {"table.json": table(loss=0.5, name="b") | {"release": "0.2.0"}},
    "more rows": {"log.csv": "step,loss\n0,0.25\n1,0.125\n"},
    "array": {"weights.npy": np.ones(4)},
    "checkpoint": {"rank-0.npz": ["dict", [["steps", 11], ["x", ["array", [0, 0]]]]]},
    "job": {"mpiddl-lock": "process 2", "mpiddl-job-ab12": None, "mpiddl-job-cd34": ""},
    "report": {"report.html": "<p>"},
}
OTHER_FORMATS = {
    "new file": {"laws.json": []},
    "lost file": {"log.csv": None},
    "new key": {"table.json": table(loss=0.5, name="a", low=0.25)},
    "lost key": {"table.json": table(loss=0.5)},
    "text for a number": {"table.json": table(loss="0.5", name="a")},
    "list for a number": {"table.json": table(loss=[0.5], name="a")},
    "version": {"table.json": FILES["table.json"] | {"format": 3}},
    "new column": {"log.csv": "step,loss,lr\n0,0.5,\n"},
    "text in a column": {"log.csv": "step,loss\n0,low\n"},
    "dtype": {"weights.npy": np.zeros(3, np.float32)},
    "dimensions": {"weights.npy": np.zeros((3, 1))},
    "key of a checkpoint": {"rank-0.npz": ["dict", [["clock", 10], ["x", ["array", [0, 0]]]]]},
    "type in a checkpoint": {"rank-0.npz": ["dict", [["steps", 10], ["x", ["list", [0, 0]]]]]},
    "unknown type of file": {"options": "--variant sgd"},
}


def write(folder, files):
    folder.mkdir(parents=True)
    for name, content in files.items():
        path = folder / name
        if content is None:
            continue
        if path.suffix == ".json":
            path.write_text(json.dumps(content))
        elif path.suffix == ".npy":
            np.save(path, content)
        elif path.suffix == ".npz":
            np.savez(path, tree=np.frombuffer(json.dumps(content).encode(), np.uint8))
        else:
            path.write_text(content)
    return folder


@pytest.fixture
def released(tmp_path, monkeypatch):
    """A folder of releases, of which the first has stored FILES."""
    folder = tmp_path / "released"
    folder.mkdir()
    monkeypatch.setattr(samples, "FOLDER", folder)
    store([write(tmp_path / "first" / "kind", FILES)], "1")
    return folder


@pytest.mark.slow
@pytest.mark.parametrize("change", OTHER_VALUES)
def test_other_values_make_no_new_sample(change, released, tmp_path):
    assert store([write(tmp_path / "kind", FILES | OTHER_VALUES[change])], "2") == []
    assert [path.name for path in released.iterdir()] == ["1"]


@pytest.mark.slow
@pytest.mark.parametrize("change", OTHER_FORMATS)
def test_another_format_is_stored_beside_the_earlier_one(change, released, tmp_path):
    folder = write(tmp_path / "kind", FILES | OTHER_FORMATS[change])
    store([folder], "2")
    assert stored("kind") == ["1/kind", "2/kind"]

    unpacked = unpack("2/kind", tmp_path / "unpacked")
    assert contents(unpacked) == contents(folder)


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.slow
def test_a_state_dict_has_the_format_of_its_keys_and_dtypes(tmp_path):
    torch = pytest.importorskip("torch")

    def format_with(state):
        torch.save({"state": state}, tmp_path / "rank-0.pt")
        return format_of(pack(tmp_path))

    first = format_with({"m": torch.zeros(2), "step": 1})
    assert format_with({"m": torch.ones(2), "step": 2}) == first
    assert format_with({"v": torch.zeros(2), "step": 1}) != first
    assert format_with({"m": torch.zeros(2).double(), "step": 1}) != first


@pytest.mark.slow
@pytest.mark.parametrize("kind", record.WRITERS)
def test_a_released_sample_is_not_stored_again(kind, tmp_path):
    """Every sample of the kind is read, as it is when a release is recorded."""
    if kind in ("rule_states", "state_dicts") and not find_spec("torch"):
        pytest.skip("needs PyTorch")
    folder = unpack(stored(kind)[0], tmp_path)
    assert not samples.is_new(f"{kind}.tar.xz", pack(folder))

    (folder / "new.json").write_text("{}")
    assert samples.is_new(f"{kind}.tar.xz", pack(folder))


def test_samples_that_together_exceed_the_limit_are_refused(released, tmp_path, monkeypatch):
    folders = [write(tmp_path / kind, FILES) for kind in ("kind", "one", "other")]
    size = sum(len(pack(folder)) for folder in folders[1:])  # the first is not new

    monkeypatch.setattr(samples, "MAX_BYTES", size - 1)
    with pytest.raises(ValueError, match="exceed"):
        store(folders, "2")
    assert not (released / "2").exists()

    monkeypatch.setattr(samples, "MAX_BYTES", size)
    assert store(folders, "2") == ["one.tar.xz", "other.tar.xz"]


def test_each_release_is_within_the_limit():
    sizes = {
        release.name: sum(path.stat().st_size for path in release.iterdir())
        for release in FOLDER.glob("[0-9]*")
    }
    assert {name for name, size in sizes.items() if size > MAX_BYTES} == OVER_THE_LIMIT
