"""CuPy accepts every call, and the fused kernels compile and compute what NumPy does."""

from __future__ import annotations

import cupy
import numpy as np
import pytest

from mpiddl.compression import channel_types
from mpiddl.devices import cuda
from mpiddl.kernels import KERNEL_NAMES, KernelSource
from tests import device_checks as checks
from tests.cupy import mock_runtime
from tests.cupy.mirror import MirroredDevice
from tests.fake_device import FUNCTIONS, FakeDevice, resolve
from tests.unit.test_device_values import NUMPY_ONLY, awkward_vectors

every_dtype = pytest.mark.parametrize("dtype", checks.DTYPES)
NORMAL = ("factors", "powersgd", "gradiveq")  # C and NumPy may round log and cos differently


@pytest.fixture(scope="module")
def device(tmp_path_factory):
    return MirroredDevice(tmp_path_factory.mktemp("kernels"))


@every_dtype
@pytest.mark.parametrize("text", checks.COMPRESSORS)
def test_compressor(device, text, dtype):
    for v in (checks.vector(dtype), *(() if text in NORMAL else awkward_vectors(dtype))):
        checks.check_compressor(device, text, v, exact=text not in NORMAL)


@every_dtype
@pytest.mark.parametrize("text", checks.OPTIMIZERS)
def test_optimizer(device, text, dtype):
    checks.check_optimizer(device, text, dtype)


@every_dtype
@pytest.mark.parametrize("name", checks.PROBLEMS)
def test_problem(device, name, dtype, clothes):
    checks.check_problem(device, name, dtype)


CELLS = (
    *("asp / ps", "ssp:1 / dc_asgd", "local:2 / easgd", "asp / allreduce:quorum=solo"),
    *("ssp:1 / gossip:ring", "asp / gossip:ring", "bsp / push_sum:ring", "bsp / tracking:ring"),
    "bsp / dynamic:0.01",
)
CHANNELS = (
    *(f"{memory}+sign" for memory in channel_types),
    *("ef+countsketch:0.1", "ef+scalecom:0.1", "ef+variance", "terngrad:shared", "ef+accordion"),
)


@pytest.mark.parametrize(
    "text",
    [
        *checks.VARIANTS,
        *(f"{cell} / identity / whole / sgd:0.1" for cell in CELLS),
        *(f"bsp / allreduce / {channel} / whole / sgd:0.1" for channel in CHANNELS),
    ],
)
def test_training(device, text):
    checks.check_training(device, text, exact="powersgd" not in text)


@pytest.mark.parametrize("text", checks.VARIANTS)
def test_trainer_resumes(device, text, tmp_path):
    checks.check_trainer(device, text, tmp_path, exact="powersgd" not in text)


def nvrtc(source):
    args, kwargs = mock_runtime.sources[source]
    mock_runtime.compile_with_nvrtc(source, *args, **kwargs)


def test_every_fused_kernel_is_value_checked_and_compiles_with_nvrtc(device):
    for dtype in checks.DTYPES:
        for text in checks.COMPRESSORS:
            checks.check_compressor(device, text, checks.vector(dtype), exact=text not in NORMAL)
        for text in checks.OPTIMIZERS:
            checks.check_optimizer(device, text, dtype)
    assert {source.name for source in device.built} == set(KERNEL_NAMES)
    for source in device.built:
        nvrtc(next(text for text in mock_runtime.sources if source.body in text))


def test_nvrtc_rejects_invalid_source():
    cuda(0).kernel(KernelSource("", "float32 a0", "a0 = undeclared;", "invalid"))(
        cupy.empty(1, "f")
    )
    with pytest.raises(cupy.cuda.compiler.CompileException, match="undeclared"):
        nvrtc(next(reversed(mock_runtime.sources)))


def test_wrong_kernel_source_is_detected(tmp_path):
    class Wrong(MirroredDevice):
        def kernel(self, source):
            return super().kernel(source._replace(body=source.body.replace(" - ", " + ")))

    with pytest.raises(AssertionError, match="Mismatched elements"):
        checks.check_optimizer(Wrong(tmp_path), "adam:0.1", "float32")


def test_call_that_only_cupy_refuses_is_detected(device):
    FakeDevice().array([1]).astype(np.longdouble)
    with pytest.raises((ValueError, TypeError, KeyError)):
        device.array([1]).astype(np.longdouble)


def test_functions_of_the_fake_device_exist():
    assert all(callable(resolve(cupy, "function", name)) for name in FUNCTIONS)


@pytest.mark.parametrize("name", NUMPY_ONLY)
def test_cupy_refuses_what_the_fake_device_refuses(name):
    with pytest.raises((TypeError, ValueError, AttributeError, NotImplementedError)):
        NUMPY_ONLY[name](cupy, cupy.ones(2, "uint8"))
