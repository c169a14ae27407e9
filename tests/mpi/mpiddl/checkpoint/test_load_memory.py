"""Saving and loading need no copy of the state in memory, and a failed load is still undone."""

import errno
import os
import tracemalloc

import numpy as np
import pytest

import mpiddl
from mpiddl.checkpoint import spill
from mpiddl.checkpoint.stored_arrays import ArchivedArray
from mpiddl.errors import CheckpointError

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(2), pytest.mark.slow]
ADAM = "local:2 / allreduce / ef+sign / whole / adam:0.1"


@pytest.fixture
def folder(comm, tmp_path):
    return comm.allgather(tmp_path)[0]


def test_save_and_load_allocate_less_than_a_third_of_a_model(comm, folder, monkeypatch):
    gradient = np.ones(2**21, "float32")

    def peak(call):
        tracemalloc.start()
        call(folder)
        _, peak_bytes = tracemalloc.get_traced_memory()
        tracemalloc.stop()
        return peak_bytes / gradient.nbytes

    with mpiddl.Trainer(gradient, ADAM, comm) as trainer:
        trainer.step(gradient)
        peaks = peak(trainer.save), peak(trainer.load)
        monkeypatch.setattr(spill, "MAX_MEMORY_BYTES", np.inf)
        without_file = peak(trainer.load)
    assert max(peaks) < 1 / 3
    assert without_file > 4


@pytest.mark.parametrize("is_disk_full", [False, True])
@pytest.mark.parametrize("variant", [ADAM, "local:2 / shared / identity / whole / adam:0.1"])
def test_a_read_that_fails_within_the_core_changes_no_rank(comm, folder, variant, is_disk_full):
    blocks = ArchivedArray.blocks
    pwrite = os.pwrite
    started = []

    def fail_in_the_third_array(array):
        started.append(array)
        for block in blocks(array):
            yield block
            if comm.rank == 1 and len(started) == 3:
                raise OSError("stale file handle")

    def fill_the_disk(descriptor, data, offset):
        if is_disk_full and offset > 2_000_000:
            raise OSError(errno.ENOSPC, "no space")
        return pwrite(descriptor, data[:100_001], offset)

    def train(loads):
        rng = np.random.default_rng(comm.rank)
        with mpiddl.Trainer(np.zeros(150_000), variant, comm) as trainer:
            for step in range(8):
                trainer.step(rng.normal(size=150_000))
                if step == 1 and loads:
                    trainer.save(folder)
                if step == 4 and loads:
                    with pytest.MonkeyPatch.context() as patch:
                        patch.setattr(ArchivedArray, "blocks", fail_in_the_third_array)
                        patch.setattr(os, "pwrite", fill_the_disk)
                        with pytest.raises(CheckpointError, match="stale file handle"):
                            trainer.load(folder)
        return trainer.params

    np.testing.assert_array_equal(train(loads=True), train(loads=False))


def save_on_one_rank(comm, variant, gradient, folder):
    from mpi4py import MPI

    if comm.rank == 0:
        with mpiddl.Trainer(np.zeros_like(gradient), variant, MPI.COMM_SELF) as trainer:
            trainer.save(folder)
    comm.allgather(None)


@pytest.mark.parametrize("channel", ["identity", "ef+sign", "ef+powersgd"])
def test_a_resized_job_holds_no_more_than_a_new_one(comm, folder, channel):
    variant = f"bsp / allreduce:ring / {channel}"
    gradient = np.ones((2048, 1024), "float32")
    save_on_one_rank(comm, variant, gradient, folder)

    tracemalloc.start()
    with mpiddl.Trainer(gradient, variant, comm) as trainer:
        trainer.step(gradient)
        before, _ = tracemalloc.get_traced_memory()
        trainer.load(folder)
        trainer.step(gradient)
        after, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert max(comm.allgather(after - before)) < gradient.nbytes / 2
