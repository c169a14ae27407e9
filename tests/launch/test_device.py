"""``--device cuda`` and the two-rank part of ``make gpu-check``, on fake GPUs."""

from __future__ import annotations

import re

import pytest

from tests.launcher import launch

BENCH = ["-m", "tests.fake_cuda", "mpiddl.bench", "--device", "cuda", "--quick"]
STAGED = {"MPIDDL_CUDA_AWARE": "0"}  # fake device memory is host memory


def check_bench(ranks, folder, *options):
    job = launch(ranks, [*BENCH, "--out", str(folder), *options], extra=STAGED)
    assert job.code == 0, job.all
    assert "HOLDS" in job.out
    assert not re.search("FAILS|UNDECIDED", job.out), job.out
    assert {*re.findall(r"fake:(\d) ran \d{4}", job.err)} == {"0", "1"}, job.err
    replay = launch(1, ["-m", "mpiddl.bench", "replay", str(folder)])
    assert replay.code == 0, replay.all


@pytest.mark.full
def test_quick_bench_holds(tmp_path):
    check_bench(4, tmp_path)


@pytest.mark.full
def test_random_compressors_hold_and_replay_without_a_gpu(tmp_path):
    variants = "--variant", "ssp:1 / ps / qsgd:15 / whole", "--variant", "rand-k"
    check_bench(2, tmp_path, "--problem", "breast_cancer", *variants)


def test_no_gpu_gives_one_line_and_exit_code_2():
    job = launch(2, ["-m", "mpiddl.bench", "--device", "cuda"], extra={"CUDA_VISIBLE_DEVICES": ""})
    assert (job.code, job.all.count("or use the device cpu")) == (2, 1), job.all
    assert "Traceback" not in job.all


def test_collectives_and_training_with_both_stagings():
    program = ["-m", "tests.fake_cuda", "tests.gpu.two_ranks", "1000"]
    job = launch(2, program, extra={"MPIDDL_CUDA_AWARE": "1"})
    assert (job.code, job.out.count("on fake:0 and fake:1 equals NumPy")) == (0, 2), job.all


MODULES = """
import numpy as np, torch
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.pytorch import flat
from tests.fake_device import FakeArray, FakeDevice
from tests.gpu.two_ranks import MODULE_VARIANTS, train_module

with MPICommunicator() as comm:
    expected, device = [train_module(comm, text, "cpu") for text in MODULE_VARIANTS], FakeDevice()
    flat.as_array = lambda tensor: FakeArray(tensor.detach().numpy(), device)  # in place of DLPack
    flat.as_tensor = lambda array: torch.from_numpy(array.storage)
    assert np.array_equal([train_module(comm, text, "cpu") for text in MODULE_VARIANTS], expected)
    assert {"linalg.qr", "to_host"} <= {*device.log}
"""


@pytest.mark.full
def test_distributed_optimizer_works_on_device_arrays():
    pytest.importorskip("torch")
    job = launch(2, ["-c", MODULES], extra=STAGED)
    assert job.code == 0, job.all
