"""Copies of large arrays that take time and memory only where they are written.

Every worker of every run gets its own copy of a rule's global arrays, though most are only read.
So a large array is saved once to a temporary file, and each copy is a private mapping of that file.
The operating system copies a page when anything writes to it, be it NumPy or a BLAS routine.
"""

import ctypes
import mmap
import os
import weakref
from collections.abc import Iterable
from contextlib import suppress
from tempfile import TemporaryFile
from typing import IO, NamedTuple

import numpy as np

from mpiddl.arrays import Array, ceil_div

MIN_MAPPED_BYTES = 2**16  # a smaller array is copied faster than it is mapped
MAP_FAILED = ctypes.c_void_p(-1).value
# Linux describes each page of a process in 8 bytes, whose bits have these meanings.
PAGE_MAP = "/proc/self/pagemap"
PAGE_IS_PRESENT = 1 << 63
PAGE_IS_SWAPPED = 1 << 62
PAGE_IS_THE_FILES = 1 << 61

# A mapping of Python's `mmap` holds a file descriptor, of which there are too few for all copies.
_libc = ctypes.CDLL(None, use_errno=True)
_libc.mmap.restype = ctypes.c_void_p
_libc.mmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t, *[ctypes.c_int] * 3, ctypes.c_long]
_libc.munmap.argtypes = [ctypes.c_void_p, ctypes.c_size_t]


class _Saved(NamedTuple):
    original: Array  # held, so that no other array gets its id
    offset: int
    strides: tuple[int, ...]


class PrivateArrays:
    """The large arrays of one rule, as they were at its first run."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._saved: dict[int, _Saved] = {}

    def __reduce__(self) -> tuple[type, tuple[()]]:
        return PrivateArrays, ()  # another rank saves its own

    def copies_of(self, values: Iterable[object]) -> dict[int, Array]:
        """Return copies of the large arrays among `values`, by the id of the original."""
        copies: dict[int, Array] = {}
        for value in values:
            if isinstance(value, np.memmap) and value.mode == "r":  # nothing can write to it
                copies[id(value)] = value
            elif _is_large(value):
                with suppress(OSError):  # as on a full disk; the caller then copies it in memory
                    copies[id(value)] = self._copy(value)
        return copies

    def _copy(self, array: Array) -> Array:
        if self._file is None:
            self._file = TemporaryFile(buffering=0)
            weakref.finalize(self, self._file.close)
        if id(array) not in self._saved:
            self._saved[id(array)] = _append(self._file, array)
        saved = self._saved[id(array)]
        memory = _map_privately(self._file, saved.offset, array.nbytes)
        return np.ndarray(array.shape, array.dtype, memory, strides=saved.strides).view(type(array))


def may_be_written(copy: Array) -> bool:
    """Return False if no page of a mapped copy has been written. That reads none of its entries."""
    first_page = copy.ctypes.data // mmap.PAGESIZE
    count = ceil_div(copy.nbytes, mmap.PAGESIZE)
    try:
        with open(PAGE_MAP, "rb") as file:
            file.seek(8 * first_page)
            pages = np.frombuffer(file.read(8 * count), np.uint64, count)
    except OSError, ValueError:
        return True
    is_own = (pages & (PAGE_IS_PRESENT | PAGE_IS_SWAPPED) > 0) & (pages & PAGE_IS_THE_FILES == 0)
    return bool(is_own.any())


def _is_large(value: Array) -> bool:
    is_plain = type(value) in (np.ndarray, np.memmap) and not value.dtype.hasobject
    return is_plain and value.nbytes > MIN_MAPPED_BYTES


def _append(file: IO[bytes], array: Array) -> _Saved:
    """Write an array at the next offset that can be mapped, in the order of its memory."""
    end = file.seek(0, os.SEEK_END)
    offset = file.seek(end + -end % mmap.ALLOCATIONGRANULARITY)
    contiguous = array if array.flags.forc else array.copy("K")
    remaining = contiguous.ravel("K").view(np.uint8).data
    while remaining:
        remaining = remaining[file.write(remaining) :]
    return _Saved(array, offset, contiguous.strides)


def _map_privately(file: IO[bytes], offset: int, size: int) -> memoryview:
    access = mmap.PROT_READ | mmap.PROT_WRITE
    address = _libc.mmap(None, size, access, mmap.MAP_PRIVATE, file.fileno(), offset)
    if address == MAP_FAILED:
        raise OSError(ctypes.get_errno(), "mmap failed")
    memory = (ctypes.c_char * size).from_address(address)
    weakref.finalize(memory, _libc.munmap, address, size).atexit = False
    return memoryview(memory)
