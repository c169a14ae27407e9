"""``--device cuda`` without a GPU, and PyTorch on the fake device."""

import pytest

from tests.launcher import launch

pytestmark = pytest.mark.slow

STAGED = {"MPIDDL_CUDA_AWARE": "0"}  # fake device memory is host memory


def test_no_gpu_gives_one_line_and_exit_code_2():
    job = launch(2, ["-m", "mpiddl.bench", "--device", "cuda"], extra={"CUDA_VISIBLE_DEVICES": ""})
    assert (job.code, job.all.count("or use the device cpu")) == (2, 1), job.all
    assert "Traceback" not in job.all


MODULES = """
import numpy as np, torch
from mpiddl.comm.mpi import MPICommunicator
from mpiddl_extras.pytorch import flat
from tests.fake_device import FakeArray, FakeDevice
from tests.gpu.two_ranks import MODULE_VARIANTS, train_module

MODULE_VARIANTS += ("adaptive_loco_4",)  # which masks the script's writes on the device

with MPICommunicator() as comm:
    expected, device = [train_module(comm, text, "cpu") for text in MODULE_VARIANTS], FakeDevice()
    flat.as_array = lambda tensor: FakeArray(tensor.detach().numpy(), device)  # in place of DLPack
    torch.from_dlpack = lambda array: torch.from_numpy(array.storage)
    assert np.array_equal([train_module(comm, text, "cpu") for text in MODULE_VARIANTS], expected)
    assert {"linalg.qr", "to_host"} <= {*device.log}
"""


def test_distributed_optimizer_works_on_device_arrays():
    pytest.importorskip("torch")
    job = launch(2, ["-c", MODULES], extra=STAGED)
    assert job.code == 0, job.all
