"""The fused kernels compile and compute what NumPy does, and the fake device is true to CuPy."""

from unittest.mock import patch

import cupy
import numpy as np
import pytest

from mpiddl.arrays import kernels
from mpiddl.arrays.kernels import KERNEL_NAMES, KernelSource
from mpiddl.devices import Cuda, cuda
from tests import device_checks as checks
from tests.cupy import emulator, mock_runtime
from tests.device_cases import NUMPY_ONLY
from tests.fake_device import FUNCTIONS, resolve


@pytest.fixture
def compared(monkeypatch):
    """Compare every fused kernel that runs with NumPy, bitwise; return the set of their names."""
    launch = kernels._launch
    names = set()

    def launch_and_compare(function, xp, args, constants):
        by_id = {id(arg): arg.get() for arg in args if isinstance(arg, cupy.ndarray)}
        copies = [by_id.get(id(arg), arg) for arg in args]  # an input may also be the output
        scratch = kernels._scratch_position(function)
        expected = [*copies, function(np, *copies, **constants)]
        found = [*args, launch(function, xp, args, constants)]
        is_rounded = "cos" in function.__code__.co_names  # differently in C and NumPy
        for position, (ours, theirs) in enumerate(zip(found, expected, strict=True)):
            if isinstance(ours, cupy.ndarray) and position != scratch:
                checks.assert_same(ours.copy(), np.asarray(theirs), exact=not is_rounded)
        names.add(kernels._kernel_name(function))
        return found[-1]

    monkeypatch.setattr(kernels, "_launch", launch_and_compare)
    monkeypatch.setattr(emulator.kernels, "flushes_subnormals", False)
    return names


def nvrtc(source):
    args, kwargs = mock_runtime.sources[source]
    with patch.dict(mock_runtime.HANDLERS, cuModuleLoadData=lambda *_: 0):  # it is for a real GPU
        mock_runtime.compile_with_nvrtc(source, *args, **kwargs)


@np.errstate(all="ignore")
def test_every_fused_kernel_equals_numpy_and_compiles_with_nvrtc(compared):
    for dtype in checks.DTYPES:
        for text in checks.COMPRESSORS:
            for v in (checks.vector(dtype), *checks.awkward_vectors(dtype)):
                checks.round_trip(cupy, text, v)
        for text in checks.OPTIMIZERS:
            checks.check_optimizer(cuda(0), text, dtype, exact=False)
    checks.check_training(cuda(0), "bsp / gossip:ring,gamma=0.3", exact=False, steps=1)
    assert compared == set(KERNEL_NAMES)
    for source in cuda(0)._kernels:
        nvrtc(next(text for text in mock_runtime.sources if source.body in text))


def test_nvrtc_rejects_invalid_source():
    source = KernelSource("", "float32 a0", "a0 = undeclared;", "invalid")
    with pytest.raises(RuntimeError, match="undeclared"):
        cupy.ElementwiseKernel(*source)(cupy.empty(1, "float32"))
    with pytest.raises(cupy.cuda.compiler.CompileException, match="undeclared"):
        nvrtc(next(reversed(mock_runtime.sources)))


def test_wrong_kernel_source_is_detected(compared, monkeypatch):
    def wrong_kernel(gpu, source):
        return cupy.ElementwiseKernel(*source._replace(body=source.body.replace(" - ", " + ")))

    monkeypatch.setattr(Cuda, "kernel", wrong_kernel)
    with pytest.raises(AssertionError, match="Mismatched elements"):
        checks.round_trip(cupy, "int8", checks.vector("float32"))


def test_functions_of_the_fake_device_exist():
    assert all(callable(resolve(cupy, "function", name)) for name in FUNCTIONS)


@pytest.mark.parametrize("name", NUMPY_ONLY)
def test_cupy_refuses_what_the_fake_device_refuses(name):
    with pytest.raises((TypeError, ValueError, AttributeError, NotImplementedError)):
        NUMPY_ONLY[name](cupy, cupy.ones(2, "uint8"))
