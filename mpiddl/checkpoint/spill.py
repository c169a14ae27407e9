"""Temporary copies of arrays, kept in an unnamed file so that they need no memory."""

import os
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from math import prod
from weakref import finalize

import numpy as np

from mpiddl.arrays import Array, block_slices, on_host
from mpiddl.checkpoint.stored_arrays import NUMERIC_KINDS, HostArray, StoredArray, host_blocks

MAX_MEMORY_BYTES = 1 << 19  # of all copies together, so that a small model needs no file


class SpillFile:
    """A file in the temporary directory, which is removed with the last reference to its arrays."""

    def __init__(self) -> None:
        self._bytes_in_memory = 0
        self._end = 0

    @cached_property
    def descriptor(self) -> int:
        """The descriptor of the file, which is created on first use."""
        file = tempfile.TemporaryFile(buffering=0)
        finalize(self, file.close)
        return file.fileno()

    def put(self, array: Array) -> StoredArray:
        """Return a copy of `array`. It stays in host memory if the file cannot be written."""
        is_large = self._bytes_in_memory + array.nbytes > MAX_MEMORY_BYTES
        if is_large and array.dtype.kind in NUMERIC_KINDS:
            with suppress(OSError):
                return self._append(array)

        self._bytes_in_memory += array.nbytes
        return copy_in_memory(array)

    def _append(self, array: Array) -> StoredArray:
        start = self._end
        for block in host_blocks(array):
            data = block.view(np.uint8).data
            while data:
                written = os.pwrite(self.descriptor, data, self._end)
                self._end += written
                data = data[written:]
        return _SpilledArray(self, start, like=array)


def copy_in_memory(array: Array) -> StoredArray:
    """Return a copy of `array` in host memory."""
    return HostArray(np.array(on_host(array.reshape(-1))).reshape(array.shape))


class _SpilledArray(StoredArray):
    def __init__(self, file: SpillFile, offset: int, like: Array) -> None:
        self._file = file
        self._offset = offset
        self._shape = like.shape
        self._dtype = like.dtype

    def read(self) -> Array:
        return self.read_part(slice(0, prod(self._shape))).reshape(self._shape)

    def read_part(self, part: slice) -> Array:
        entries = np.empty(part.stop - part.start, self._dtype)
        missing = entries.view(np.uint8).data
        offset = self._offset + part.start * entries.itemsize
        while missing:
            count = os.preadv(self._file.descriptor, [missing], offset)
            if not count:
                raise OSError("a temporary file was truncated")
            missing = missing[count:]
            offset += count
        return entries

    def fits(self, target: Array) -> bool:
        return bool((target.shape, target.dtype) == (self._shape, self._dtype))

    def blocks(self) -> Iterator[Array]:
        return map(self.read_part, block_slices(prod(self._shape)))
