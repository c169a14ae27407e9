"""What a rank reads to resume on another number of ranks, and reads that fail."""

import os
import zipfile
from collections import Counter

import numpy as np
import pytest

from mpiddl.checkpoint.averaging import Mean, SavedArrays, Term
from mpiddl.checkpoint.collective import run_on_all_ranks
from mpiddl.checkpoint.stored_arrays import ArchivedArray
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.errors import CheckpointError
from mpiddl.layout import Layout
from tests.mpiddl.bare_core import train

LAYOUT = Layout(("w",), ((40_000,),))


@pytest.fixture(autouse=True)
def in_one_process(monkeypatch):
    """Simulated ranks leave receives posted that MPI would cancel."""
    monkeypatch.setattr(Simulator, "_require_finished", lambda world: None)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


def noise(x, rank, workers, step):
    return np.random.default_rng([rank, step]).normal(size=x.size)


def models_read(variant, before, after, folder):
    """Return the arrays' bytes that the worst rank reads from the archives, in model sizes."""
    train(variant, before, [3, "save"], folder, noise, layout=LAYOUT)
    readers = {}
    counts = Counter()
    construct = SavedArrays.__init__
    open_member = zipfile.ZipFile.open

    def register(self, archives):
        construct(self, archives)
        readers.update(dict.fromkeys(archives, self))

    def open_counted(archive, name):
        member = open_member(archive, name)
        read = member.read

        def read_counted(size):
            counts[readers[archive]] += size
            return read(size)

        if archive in readers:
            member.read = read_counted
        return member

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SavedArrays, "__init__", register)
        patch.setattr(zipfile.ZipFile, "open", open_counted)
        train(variant, after, ["load"], folder, noise, layout=LAYOUT)
    return max(counts.values()) / (8 * LAYOUT.size)


@pytest.mark.slow
@pytest.mark.parametrize(
    "variant",
    [
        "local:2 / allreduce / ef+sign / whole / adam:0.1",
        "bsp / allreduce:reduce=scatter / ef+sign",
        "local:2 / ps / ef+sign / whole / sgd:0.1>momentum:0.5",
        "bsp / ps:servers=2 / diff+sign",
        "ssp:1 / gossip:ring",
        "bsp / push_sum:directed_random:0.5",
    ],
)
def test_reads_do_not_grow_with_the_ranks(variant, tmp_path):
    assert models_read(variant, 10, 9, tmp_path) < models_read(variant, 4, 3, tmp_path) + 1


@pytest.mark.slow
def test_reads_would_grow_if_each_rank_averaged_alone(tmp_path, monkeypatch):
    monkeypatch.setattr(SavedArrays, "compute_together", lambda *arguments: iter(()))
    assert models_read("local:2", 10, 9, tmp_path) > models_read("local:2", 4, 3, tmp_path) + 5


def test_equal_models_are_read_once(tmp_path):
    assert models_read("bsp", 6, 2, tmp_path) == pytest.approx(1, abs=0.05)


@pytest.mark.slow
def test_a_shard_is_not_read_again_for_each_of_its_new_parts(tmp_path):
    variant = "bsp / ps / ef+sign"
    assert models_read(variant, 1, 8, tmp_path) < models_read(variant, 1, 2, tmp_path) + 1


def common_means(arrays, folder):
    """Return the mean of `arrays`, or the error, on ranks 1 and 2 of three; rank 0 only helps."""
    for rank, array in enumerate(arrays):
        np.savez(folder / f"{rank}.npz", **{"0": array})
    mean = Mean(tuple(Term(rank, 0) for rank in range(len(arrays))))

    def program(comm, engine):
        saved = SavedArrays([zipfile.ZipFile(path) for path in sorted(folder.iterdir())])
        saved.compute_alone = None

        def restore():
            return saved.mean(mean) if comm.rank else None

        try:
            yield from saved.compute_together(comm, lambda f: run_on_all_ranks(comm, f), restore)
        except CheckpointError as error:
            return error
        return restore()

    return Simulator(3, Network(1e-4, 1e-9)).run(program)[1:]


@pytest.mark.parametrize("dtype", ["float16", "float32", "complex64"])
@pytest.mark.parametrize("shape", [(), (0, 2), (3, 50_001)])
def test_the_mean_keeps_its_shape_and_dtype(shape, dtype, tmp_path):
    base = np.random.default_rng(0).integers(100, size=shape)
    arrays = [np.asarray(base + rank, dtype) for rank in range(5)]
    for found in common_means(arrays, tmp_path):
        np.testing.assert_array_equal(found, arrays[2], strict=True)


def test_arrays_of_unequal_shapes_give_the_first(tmp_path):
    arrays = [np.ones((2, 3)), np.zeros((2, 3)), np.zeros((3, 2))]
    for found in common_means(arrays, tmp_path):
        np.testing.assert_array_equal(found, arrays[0])


def test_a_read_that_fails_on_one_rank_is_an_error_on_all(tmp_path, monkeypatch):
    blocks = ArchivedArray.blocks

    def fail_in_the_last_file(array):
        for block in blocks(array):
            yield block
            if block[0] == 3:
                raise OSError("stale file handle")

    monkeypatch.setattr(ArchivedArray, "blocks", fail_in_the_last_file)
    for error in common_means([np.full(300_000, rank, "f") for rank in range(4)], tmp_path):
        assert "stale file handle" in str(error)
