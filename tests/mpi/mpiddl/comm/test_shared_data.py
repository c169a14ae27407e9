"""The bench holds one read-only copy of a data set on each host, or else private ones."""

import os
import resource
import stat
import tracemalloc
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pytest

from bench.harness.sources import shared_sources
from bench.inputs import sharing
from bench.inputs.dataset import LOSSES, Dataset
from bench.inputs.memory import hosts_of
from bench.laws import runs as law_runs
from bench.predictions.adapters import objective_of
from mpiddl.comm import mpi
from tests.bench.tables import table_of

pytestmark = pytest.mark.mpi(min_size=2)


@pytest.fixture(params=[1, 2], ids=["one host", "two hosts"])
def placed(request, monkeypatch):
    monkeypatch.setattr(mpi, "_machine", lambda comm: comm.Split(comm.rank % request.param))
    with mpi.MPICommunicator() as comm:
        yield comm


def dataset(loss):
    features = np.random.default_rng(0).normal(size=(300, 4))
    return Dataset("data", features, np.arange(300.0) % 2, loss)


def matrices(data):
    problem = data.problem(workers=3, seed=0)
    return data.features, problem._rows, objective_of(problem).features


def owner(array):
    """Return the inode of the file that holds `array`, or this process if it is private."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        addresses, access, _, _, inode, *_ = line.split()
        start, end = (int(address, 16) for address in addresses.split("-"))
        if start <= array.ctypes.data < end and access == "r--s":
            return inode
    return os.getpid()


def copies(comm, loss="logistic"):
    """Send a data set, check its values, and return how often the job holds each matrix."""
    name, data = shared_sources(comm, lambda hosts: ["digits", dataset(loss)])
    assert (name, data.digest) == ("digits", dataset(loss).digest)
    for found, expected in zip(matrices(data), matrices(dataset(loss)), strict=True):
        np.testing.assert_array_equal(found, expected)
    held = [value for value in vars(data).values() if np.ndim(value) == 2]
    assert len(held) == (3 if hosts_of(comm)[comm.rank].shares_data else 2)
    assert not any(matrix.flags.writeable for matrix in held)
    return {len(set(comm.allgather(owner(matrix)))) for matrix in matrices(data)}


def test_each_host_has_one_copy(placed, monkeypatch):
    hosts = len(set(placed.allgather(placed.local_ranks)))
    for loss in LOSSES:
        assert copies(placed, loss) == {hosts}
    assert all(host.shares_data for host in hosts_of(placed))

    monkeypatch.delattr(os, "memfd_create", raising=False)
    assert copies(placed) == {hosts}


def test_a_host_whose_file_is_out_of_reach_has_private_copies(placed, monkeypatch):
    if placed.rank == max(placed.local_ranks):
        monkeypatch.setattr(os.path, "samestat", lambda *_: False)
    assert copies(placed) == {placed.size}
    assert not any(host.shares_data for host in hosts_of(placed) if host.ranks > 1)


def test_a_file_has_no_name_and_only_its_owner_can_read_it():
    with ExitStack() as files:
        status = sharing._store(np.ones(3), files).status
    assert (status.st_nlink, stat.S_IMODE(status.st_mode)) == (0, 0o400)


def test_a_file_that_is_cut_short_is_not_used():
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with ExitStack() as stack:
        stack.callback(resource.setrlimit, resource.RLIMIT_FSIZE, limits)
        resource.setrlimit(resource.RLIMIT_FSIZE, (4096, limits[1]))
        stored = sharing._store(np.ones(1000), stack)
    assert stored is None


def test_laws_in_groups_have_the_same_values_and_need_less_memory(monkeypatch):
    run = law_runs.LawRun(
        variant="local:4 / allreduce:tree / identity / whole",
        workers=2,
        steps=8,
        num_models=256,
        step_size=0.01,
        burn_in=2,
        x0=np.zeros(31),
        variable_value=4,
        predicted=1,
    )

    def values_and_peak(group_bytes):
        monkeypatch.setattr(law_runs, "LAW_GROUP_BYTES", group_bytes)
        tracemalloc.start()
        try:
            return law_runs.run_law(comm, table, [run] * 4), tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    with mpi.MPICommunicator() as comm:
        table = table_of("breast_cancer", comm.size)
        together, peak_together = values_and_peak(4 * run.nbytes)
        apart, peak_apart = values_and_peak(run.nbytes)
    if comm.rank == 0:
        np.testing.assert_array_equal(apart, together)
        assert peak_apart < 2 * run.nbytes < peak_together
