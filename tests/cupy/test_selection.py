"""The choice of GPU and stream, and the errors without a driver or a GPU."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import cupy
import numpy as np
import pytest

import mpiddl
from mpiddl.arrays import namespace, on_host
from mpiddl.devices import LOCAL_RANK_VARIABLES, cuda, device_of, select
from mpiddl.errors import ConfigurationError
from tests.cupy import mock_runtime
from tests.cupy.mock_runtime import counted, events
from tests.launcher import launch


@pytest.fixture(autouse=True)
def no_launcher(monkeypatch):
    for name in LOCAL_RANK_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    yield
    cuda(0).use()


@pytest.mark.parametrize("rank", range(3))
def test_a_run_stays_on_the_gpu_of_its_local_rank(monkeypatch, rank):
    monkeypatch.setenv("MPI_LOCALRANKID", str(rank))
    variant = mpiddl.Variant.parse("bsp / allreduce / ef+qsgd:4 / layerwise / adam:0.1>sgd:1")
    with counted():
        job = mpiddl.Run(variant, mpiddl.problem("breast_cancer", 2, device="cuda"), 2)
        assert mpiddl.simulate(job)[0].x.device.id == rank % 2
    assert {gpu for _, gpu, _ in events} == {rank % 2}


def test_buffers_are_allocated_on_the_gpu_of_the_array():
    with cupy.cuda.Device(1):
        x = cupy.empty(3)
    assert namespace(x).zeros_like(x).device.id == 1
    assert device_of(x) is select("cuda:1")
    assert cuda() is cuda(0)
    assert cuda(1).name == "mock GPU"


def test_an_index_beyond_the_visible_gpus_is_refused():
    with pytest.raises(ConfigurationError, match="last visible GPU is cuda:1"):
        select("cuda:2")


@pytest.mark.parametrize(("status", "remedy"), [(35, "NVIDIA driver"), (100, "DEVICES='7'")])
def test_no_driver_or_no_gpu_gives_one_line(monkeypatch, status, remedy):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "7")
    monkeypatch.setitem(mock_runtime.failures, "cudaGetDeviceCount", status)
    with pytest.raises(ConfigurationError, match=remedy) as error:
        select()
    assert "\n" not in str(error.value)


@pytest.mark.parametrize("command", ["mpiddl.bench --device cuda", "tests.gpu"])
def test_commands_exit_2_under_the_real_runtime_without_a_gpu(command):
    env = os.environ | {"CUDA_VISIBLE_DEVICES": "", "PYTHONPATH": ""}  # without the emulator
    argv = [sys.executable, "-m", *command.split()]
    done = subprocess.run(argv, env=env, capture_output=True, text=True, timeout=300)
    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1), done.stderr
    assert "a GPU was requested" in done.stderr


@pytest.mark.parametrize("handle", [0, 4096])
def test_another_thread_works_on_the_captured_stream(handle):
    def work(context):
        with context:
            on_host(cupy.ones(3))
        assert cupy.cuda.Device().id == 1  # selecting GPU 0 would create a context there

    with cuda(1).on_stream(handle):
        context = cuda(1).current()
    with counted(), ThreadPoolExecutor() as pool:
        pool.submit(work, context).result()
    assert events == [(kind, 1, handle) for kind in ("launch", "download", "synchronize")]
    assert (cupy.cuda.Device().id, cupy.cuda.get_current_stream(1).ptr) == (0, 0)


def test_another_thread_binds_its_context_on_gpu_0_too(monkeypatch):
    def work(context):
        with context:
            return list(bound)

    bound = []
    context = cuda(0).current()
    monkeypatch.setitem(mock_runtime.HANDLERS, "cudaSetDevice", lambda gpu, *_: bound.append(gpu))
    with ThreadPoolExecutor() as pool:
        assert pool.submit(work, context).result()


TRAINER = """
import sys, cupy, mpiddl
mpiddl.devices.select(sys.argv[1])
with mpiddl.Trainer(cupy.ones(8), "bsp / allreduce") as trainer:
    trainer.step(2 * trainer.params)
"""


@pytest.mark.parametrize(("selected", "warnings"), [("cpu", 1), ("cuda", 0), ("cuda:0", 0)])
def test_ranks_that_are_left_on_gpu_0_get_one_warning(selected, warnings):
    job = launch(2, ["-c", TRAINER, selected])
    assert (job.code, job.err.count("2 ranks train on the same GPU")) == (0, warnings), job.all


def test_doctor_tells_the_gpus_apart_and_sends_direct_messages():
    job = launch(2, ["-m", "mpiddl.bench", "doctor"], extra={"MPIDDL_CUDA_AWARE": "1"})
    text = " ".join(job.out.split())
    assert "ok GPU rank 1: GPU 0000:01:00.0" in text, job.all
    assert "ok CUDA-aware MPI yes" in text, job.all


@pytest.mark.parametrize("shape", [(), (0,), (5,), (2, 3)])
def test_copies_through_pinned_memory(shape):
    x, host = cupy.empty(shape), np.full(shape, 2.5)
    cuda(0).to_device(x, host)
    assert np.array_equal(on_host(x), host)
