"""Conversion and addition of float16 and bfloat16 numbers, both held in float16 arrays for MPI.

NumPy computes float16 in software, and lacks bfloat16. If the program has imported PyTorch, its
vector instructions give the same numbers several times as fast. Ties round to even.
"""

import sys
from typing import Any, NamedTuple

import numpy as np

from mpiddl.arrays import Array, blocks_with_scratch, namespace
from mpiddl.compression import MessageKey, compressors

UNUSED_KEY = MessageKey(seed=0, sender=0, bucket=0)  # rounding draws no random numbers


class HalfFormat(NamedTuple):
    """A 16-bit type, whose largest power of two is 2^`max_exponent`."""

    name: str
    max_exponent: int

    def narrow(self, values: Array, halves: Array) -> None:
        """Round `values`, float32 (b,), into `halves` (b,)."""
        if _can_use_torch(halves):
            self._tensor(halves).copy_(self._tensor(values))
        elif self == FLOAT16:
            halves[...] = values
        else:
            compressors["bf16"]().encode(values, halves.view("uint8"), UNUSED_KEY)

    def widen(self, halves: Array, values: Array) -> None:
        """Convert `halves` (b,) into `values`, float32 (b,)."""
        if _can_use_torch(halves):
            self._tensor(values).copy_(self._tensor(halves))
        elif self == FLOAT16:
            values[...] = halves
        else:
            bits = values.view("uint32")
            bits[...] = halves.view("uint16")
            bits <<= 16

    def add(self, target: Array, other: Array) -> None:
        """Add `other` (b,) to `target` (b,)."""
        if _can_use_torch(target):
            self._tensor(target).add_(self._tensor(other))
            return

        for part, block, total in blocks_with_scratch(target, "float32"):
            addend = namespace(total).empty_like(total)
            self.widen(block, total)
            self.widen(other[part], addend)
            with np.errstate(invalid="ignore"):  # opposite infinities
                total += addend
            self.narrow(total, block)

    def _tensor(self, array: Array) -> Any:
        """Return a PyTorch view of an `array` of float32 or of this type."""
        torch = sys.modules["torch"]
        tensor = torch.from_numpy(array)
        return tensor if array.dtype == np.float32 else tensor.view(getattr(torch, self.name))


FLOAT16 = HalfFormat("float16", max_exponent=15)
BFLOAT16 = HalfFormat("bfloat16", max_exponent=127)


def _can_use_torch(array: Array) -> bool:
    return type(array) is np.ndarray and sys.modules.get("torch") is not None
