"""Run a module with two fake GPUs in place of CUDA: ``python -m tests.fake_cuda MODULE ARGS``."""

from __future__ import annotations

import runpy
import sys

import numpy as np

from mpiddl import devices
from tests.fake_device import FakeDevice


class RoundingDevice(FakeDevice):
    """Like GPUs of two models, these round sums and products unlike the host and each other."""

    def __init__(self, index):
        super().__init__()
        self.index = index

    def __repr__(self):
        return f"fake:{self.index}"

    def run(self, kind, name, /, *args, **kwargs):
        result = super().run(kind, name, *args, **kwargs)
        if name in ("sum", "matmul", "exp", "tanh") and result.dtype.kind == "f":
            result.storage *= 1 + (-1) ** self.index * np.finfo(result.dtype).eps
        return result


if __name__ == "__main__":
    devices.Cuda, devices.gpu_count = RoundingDevice, lambda: 2
    del sys.argv[0]
    try:
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    finally:
        device = devices.select()
        sys.stderr.write(f"{device} ran {len(device.log)} operations\n")
