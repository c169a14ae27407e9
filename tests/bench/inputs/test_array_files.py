"""Every reader of NumPy's files takes what NumPy takes, and drops no appended array."""

import zipfile

import numpy as np
import pytest

from bench.inputs import datasets
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.graphs import read_graph
from mpiddl.system.inputs.times import read_times
from mpiddl_extras.logs.reading.reader import read_log
from theory.common.errors import InputError

VECTOR = np.array([4.0, 2.0, 2.0])
MATRIX = np.eye(3)
# The arrays of a file, and a reader that returns the first of them
READERS = {
    "times": ({"a": VECTOR}, lambda path: read_times(path, path.read_bytes()).seconds),
    "graph": ({"a": MATRIX}, lambda path: read_graph(path, path.read_bytes()).values),
    "data set": ({"X": MATRIX, "y": VECTOR}, lambda path: datasets.read(path).features),
    "log": (
        {"loss": VECTOR},
        lambda path: read_log([path], steps_per_count=1).columns["loss"][0].values,
    ),
}


@pytest.mark.parametrize("name", READERS)
def test_other_files_in_an_archive_are_skipped(name, tmp_path):
    arrays, read = READERS[name]
    np.savez(tmp_path / "a.npz", **arrays)
    with zipfile.ZipFile(tmp_path / "a.npz", "a") as archive:
        archive.writestr("config.json", "{}")

    np.testing.assert_array_equal(read(tmp_path / "a.npz"), next(iter(arrays.values())))


@pytest.mark.parametrize("first", ["save", "savez"])
@pytest.mark.parametrize("second", ["save", "savez"])
@pytest.mark.parametrize("name", READERS)
def test_appended_arrays_are_refused(name, first, second, tmp_path):
    arrays, read = READERS[name]
    with (tmp_path / "a").open("wb") as file:
        for function in first, second:
            if function == "save":
                np.save(file, next(iter(arrays.values())))
            else:
                np.savez(file, **arrays)

    cause = "has one array" if (name, first) == ("data set", "save") else "appended"
    with pytest.raises((ConfigurationError, InputError), match=cause):
        read(tmp_path / "a")


def test_features_that_lie_the_other_way_are_refused_with_their_shape(tmp_path):
    np.savez(tmp_path / "a.npz", X=np.ones((3, 5000)), y=np.ones(5000))
    with pytest.raises(ConfigurationError, match=r"shape \(3, 5000\)"):
        datasets.read(tmp_path / "a.npz")
