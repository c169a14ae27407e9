"""A fake device that repeats every call on CuPy and runs the fused kernels' C source on the CPU."""

from __future__ import annotations

import ctypes
import os
import subprocess
from functools import partial

import cupy
import numpy as np

from mpiddl.devices import cuda
from mpiddl.kernels import C_TYPES
from tests.fake_device import FakeArray, FakeDevice, resolve, unwrapped

NEED_CUSOLVER = ("linalg.qr", "linalg.svd")
SIZED_BY_VALUES = ("flatnonzero", "unique", "union1d", "getitem", "bincount")
PRELUDE = """
#define MATH(F) static inline float F(float x) { return __builtin_##F##f(x); } \\
                static inline double F(double x) { return __builtin_##F(x); }
MATH(sqrt) MATH(rint) MATH(log) MATH(cos)
#define isfinite __builtin_isfinite
static inline float ldexp(float x, int e) { return __builtin_ldexpf(x, e); }
static inline double ldexp(double x, int e) { return __builtin_ldexp(x, e); }
static inline double __longlong_as_double(long long x) {
    double y; __builtin_memcpy(&y, &x, 8); return y;
}
"""


def mirrored(value):
    """Replace fake arrays by CuPy arrays of the same shape, dtype and strides."""
    if isinstance(value, tuple | list):
        return (list if isinstance(value, list) else tuple)(map(mirrored, value))
    if not isinstance(value, FakeArray):
        return value
    reach = 16 + sum(abs(s) * n for s, n in zip(value.strides, value.shape, strict=True))
    memory = cupy.cuda.alloc(32 * reach) + 16 * reach
    return cupy.ndarray(value.shape, value.dtype, memory, value.strides if value.size else None)


def signature(value):
    if isinstance(value, tuple | list):
        return tuple(map(signature, value))
    if isinstance(value, FakeArray | np.ndarray | np.generic):
        return type(value), value.dtype, value.shape, value.strides
    return type(value) if isinstance(value, float | slice) else repr(value)


class MirroredDevice(FakeDevice):
    """Fails where CuPy refuses a call or returns another dtype or shape; builds in `folder`."""

    def __init__(self, folder):
        super().__init__()
        self.folder, self.seen, self.built = folder, set(), {}

    def run(self, kind, name, /, *args, **kwargs):
        result = super().run(kind, name, *args, **kwargs)
        key = kind, name, signature((args, *kwargs.items()))
        if key not in self.seen and name not in NEED_CUSOLVER:
            real = resolve(cupy, kind, name)(*mirrored(args), **dict(mirrored([*kwargs.items()])))
            pairs = zip(result, real, strict=True) if type(result) is tuple else [(result, real)]
            for ours, theirs in pairs:
                assert isinstance(ours, FakeArray) == isinstance(theirs, cupy.ndarray), key
                if isinstance(ours, FakeArray):
                    assert ours.dtype == theirs.dtype, key
                    assert ours.shape == theirs.shape or name in SIZED_BY_VALUES, key
                    assert theirs.flags.c_contiguous or not ours.flags.c_contiguous, key
            self.seen.add(key)
        return result

    def kernel(self, source):
        if source not in self.built:
            self.built[source] = self._compile(source)
        return partial(self._launch, source)

    def _compile(self, source):
        declared = [one.split() for one in f"{source.inputs},{source.outputs}".split(",") if one]
        entries = "".join(
            f"auto &{name} = (({C_TYPES[dtype]} *)arrays[{k}])[i];"
            for k, (dtype, name) in enumerate(declared)
        )
        loop = f"for (long i = 0; i < size; i++) {{ {entries} {source.body} }}"
        function = f'extern "C" void run(long size, void **arrays) {{ {loop} }}'
        path = str(self.folder / f"kernel{len(self.built)}.so")
        flags = "-x c++ - -shared -fPIC -ffp-contract=off -nostdlib -lm -o".split()
        subprocess.run(
            [os.environ.get("CXX", "c++"), *flags, path],
            input=(PRELUDE + function).encode(),
            check=True,
        )
        return ctypes.CDLL(path).run

    def _launch(self, source, *operands):
        cuda(0).kernel(source)(*mirrored(operands))
        arrays = [np.array(one, order="C") for one in np.broadcast_arrays(*unwrapped(operands))]
        pointers = (ctypes.c_void_p * len(arrays))(*(one.ctypes.data for one in arrays))
        self.built[source](ctypes.c_long(arrays[0].size), pointers)
        for k in range(-len(source.outputs.split(",")), 0):
            operands[k].storage[...] = arrays[k]
