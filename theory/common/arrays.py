"""The type of arrays, and their memory."""

import ctypes
import sys
from typing import TypeAlias

import numpy as np
from numpy.typing import NDArray

Floats: TypeAlias = NDArray[np.float64]

# Options of glibc's mallopt, with their values in bytes.
_TRIM_THRESHOLD = (-1, 512 << 20)  # free memory that a process keeps; more than a trial uses
_MMAP_THRESHOLD = (-3, 32 << 20)  # larger blocks go back at once; the most that glibc allows


def reuse_freed_memory() -> None:
    """Let this process keep freed memory, which spares large temporary arrays their page faults."""
    if sys.platform == "linux" and (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)):
        mallopt(*_TRIM_THRESHOLD)
        mallopt(*_MMAP_THRESHOLD)
