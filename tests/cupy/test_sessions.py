"""Streams, times, memory and work per round, in the user's own loop and under ``launch``."""

import json
import re
from importlib.util import find_spec

import cupy
import numpy as np
import pytest
from cupy._core import _accelerator

import mpiddl
from mpiddl.arrays import all_finite
from mpiddl.runtime.replicas import checksum
from tests.launcher import launch

STAGED = {"MPIDDL_CUDA_AWARE": "0"}
COLLECTIVES = """
from mpiddl_extras.launch.staging import StagingNotice
notice = StagingNotice()
for nbytes in (4, 500_000_000, 600_000_000):
    notice.for_collective("allreduce", nbytes)
"""
needs_pytorch = pytest.mark.skipif(not find_spec("torch"), reason="PyTorch is not installed")


@pytest.mark.parametrize("cuda_aware", ["0", "1"])
def test_streams_and_times(cuda_aware, tmp_path):
    arguments = ["-m", "tests.cupy.sessions", str(tmp_path)]
    job = launch(2, arguments, extra={"MPIDDL_CUDA_AWARE": cuda_aware})
    assert job.code == 0, job.all


@pytest.mark.parametrize("chosen_by", ["script", "variable"])
def test_the_per_thread_default_stream_gives_the_models_of_numpy(chosen_by):
    variable = {"CUPY_CUDA_PER_THREAD_DEFAULT_STREAM": str(int(chosen_by == "variable"))}
    job = launch(2, ["-m", "tests.cupy.per_thread_stream", chosen_by], extra=variable)
    assert job.code == 0, job.all


def test_a_step_keeps_a_stream_that_was_chosen_by_use():
    stream = cupy.cuda.Stream(non_blocking=True)
    stream.use()
    try:
        with mpiddl.Trainer(cupy.ones(64), "bsp / allreduce") as trainer:
            trainer.step(cupy.ones(64))
            assert cupy.cuda.get_current_stream() == stream
    finally:
        cupy.cuda.Stream.null.use()


@needs_pytorch
def test_a_rule_trains_as_on_the_cpu():
    job = launch(2, ["-m", "tests.cupy.rule_training"])
    assert job.code == 0, job.all


def allocated_fraction(check, v):
    """Return what `check(v)` allocates, over the size of `v`."""
    pool = cupy.cuda.MemoryPool()
    with cupy.cuda.using_allocator(pool.malloc):
        check(v)
    return pool.total_bytes() / v.nbytes


@pytest.mark.parametrize("value", [1, 3e38, np.nan])
@pytest.mark.parametrize("check", [all_finite, checksum])
def test_checks_allocate_no_vector(check, value):
    assert allocated_fraction(check, cupy.full(10**6, value, "float32")[1:]) < 0.1


def test_the_check_for_finite_values_allocates_no_vector_with_cub():
    """CUB is CuPy's default. It computes nothing here, but CuPy allocates as it would."""
    v = cupy.ones(10**6, "float32")
    _accelerator.set_routine_accelerators(["cub"])
    try:
        assert allocated_fraction(all_finite, v) < 0.1
        assert allocated_fraction(v.dot, v) >= 1
    finally:
        _accelerator.set_routine_accelerators([])


@needs_pytorch
def test_the_search_for_spikes_allocates_only_a_block_with_cub(monkeypatch):
    from mpiddl_extras.pytorch.gradients import spikes

    monkeypatch.setattr(spikes, "DEVICE_BLOCK", 10**4)
    detector = spikes.SpikeDetector(protects_memory=True)
    _accelerator.set_routine_accelerators(["cub"])
    try:
        assert allocated_fraction(detector.add, cupy.ones(10**6, "float32")) < 0.1
    finally:
        _accelerator.set_routine_accelerators([])


@needs_pytorch
def test_work_in_a_round_of_int8():
    job = launch(4, ["-m", "tests.cupy.round_costs", "int8"], extra=STAGED)
    assert job.code == 0, job.all
    costs = json.loads(job.out)
    assert 10 < costs["passes"] <= 22, costs
    assert 0 < costs["synchronizations"] <= 143, costs


def test_only_the_first_large_collective_draws_the_notice():
    job = launch(1, ["-c", COLLECTIVES])
    assert re.findall(r"of (\S+) MB.*about (\S+) ms", job.err) == [("500.0", "40.00")], job.all


@needs_pytorch
@pytest.mark.parametrize("cuda_aware", ["0", "1"])
def test_launched_script(cuda_aware, tmp_path):
    arguments = ["-m", "mpiddl", "launch", "--variant", "auto:int8,adaptive_loco_4"]
    arguments += ["-m", "tests.cupy.launched", str(tmp_path)]
    job = launch(2, arguments, extra={"MPIDDL_CUDA_AWARE": cuda_aware})
    assert job.code == 0, job.all
    assert job.err.count("through host memory") == (cuda_aware == "0"), job.all
    assert "the replicas of" not in job.err
    times = re.search(r"104 steps.* (\S+) of (\S+) s waiting; (\S+) s in", job.err)
    waiting, total, in_collectives = (float(seconds) // 3600 for seconds in times.groups())
    assert (waiting, total, in_collectives) == (0, 105, 0), job.err


def test_programs_use_their_freedoms_on_a_gpu():
    arguments = ["-m", "pytest", "-q", "--with-mpi", "-p", "no:cacheprovider"]
    selection = "short and (refused or undone)"
    arguments += ["tests/mpi/mpiddl/test_freedoms.py", "-k", selection]
    job = launch(2, arguments, extra={"FREEDOMS_DEVICE": "cuda", "MPIDDL_TEST_FULL": "0"})
    assert job.code == 0, job.all
