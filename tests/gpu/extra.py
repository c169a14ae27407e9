"""Print the extra whose CuPy fits the installed PyTorch or, without a CUDA build, the driver."""

import ctypes
from importlib.util import find_spec


def cuda_version():
    if find_spec("torch"):
        import torch

        if torch.version.cuda:
            return int(torch.version.cuda.partition(".")[0])
    version = ctypes.c_int()
    ctypes.CDLL("libcuda.so.1").cuDriverGetVersion(ctypes.byref(version))
    return version.value // 1000


if __name__ == "__main__":
    print("cuda" if cuda_version() >= 13 else "cuda12")
