"""Shared memory under MPI: agreement with the simulator, collective errors and cleanup."""

import gc
from pathlib import Path

import numpy as np
import pytest

from mpiddl.architecture import shared
from mpiddl.comm import memory
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problem
from mpiddl.train import Run, run
from mpiddl.variant import Variant
from tests.mpi.comparison import compare

pytestmark = pytest.mark.mpi


def job(line, n):
    made = problem("nc", n, seed=11, d=12, layers=4, zeta2=0.5)
    return Run(Variant.parse(f"{line} / sgd:0.125"), made, 12, eval_every=3)


@pytest.mark.parametrize(
    "line", ["bsp / shared / identity / whole", "local:2 / shared / identity / layerwise"]
)
def test_models_and_curves_match_the_simulator(comm, line):
    compare(comm, job(line, comm.size))


def test_each_rank_gets_a_private_result(comm):
    x = run(job("bsp / shared / identity / whole", comm.size), comm).x
    comm.rendezvous()
    x[...] = comm.rank
    comm.rendezvous()
    assert (x == comm.rank).all()


def test_memory_is_released_after_a_run(comm):
    gc.disable()
    try:
        for schedule in ("layerwise", "partitioned:32B,credit=64B"):
            run(job(f"local:2 / shared / identity / {schedule}", comm.size), comm)
        assert not comm.windows._open
        assert f"{memory.FOLDER}/mpiddl-" not in Path("/proc/self/maps").read_text()
    finally:
        gc.enable()


def test_writes_are_visible_to_all_ranks_and_no_file_is_left(comm):
    table = comm.shared_zeros(np.empty(5, np.float32))
    assert table.shape == (comm.size + 1, 5)
    assert not table.any()
    comm.rendezvous()
    table[comm.rank] = comm.rank + 1
    comm.rendezvous()
    assert table.sum(axis=1).tolist() == [*(5 * k for k in range(1, comm.size + 1)), 0]
    assert not [*Path(memory.FOLDER).glob("mpiddl-*")]


@pytest.mark.parametrize("odd", [0, -1])
def test_a_mapping_failure_on_one_rank_raises_on_all(comm, monkeypatch, odd):
    """Rank 0 cannot make the file, or the last rank does not find it."""
    if comm.rank == odd % comm.size:
        monkeypatch.setattr(memory, "FOLDER", "/none")
        monkeypatch.setattr(memory, "open", _missing, raising=False)
    with pytest.raises(ConfigurationError, match=r"No such file.*use allreduce"):
        comm.shared_zeros(np.empty(5))


def _missing(path, mode):
    raise FileNotFoundError(f"No such file: {path}")


def test_an_oversized_allocation_is_rejected(comm):
    much = np.broadcast_to(np.zeros(1), 1 << 47)  # a petabyte view of one number
    with pytest.raises(ConfigurationError, match="shm-size"):
        comm.shared_zeros(much)


def test_an_array_outlives_its_communicator(comm):
    with comm.split(0) as other:
        view = other.shared_zeros(np.empty(5))[1, 2:]
        if comm.rank:
            view = np.zeros(3)
    assert other.windows._open
    assert view.tolist() == [0, 0, 0]


def test_every_barrier_is_enclosed_by_window_syncs(comm, monkeypatch):
    events, barrier = [], shared.barrier

    def logged(comm):
        yield from barrier(comm)
        events.append("barrier")

    sync = comm.windows.sync
    monkeypatch.setattr(shared, "barrier", logged)
    monkeypatch.setattr(comm.windows, "sync", lambda: (sync(), events.append("sync")))
    run(job("bsp / shared / identity / whole", comm.size), comm)
    assert events[-72:] == ["sync", "barrier", "sync"] * 24
