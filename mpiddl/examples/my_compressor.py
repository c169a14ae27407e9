"""Template for a custom compressor: unbiased random-k sparsification.

Copy this file to FILE.py, edit it, and benchmark it as a plugin:

    python -m mpiddl bench --plugin FILE.py --variant "bsp / allreduce / my_random_k:8 / whole"

A compressor defines `wire_format`, `error_bound`, `encode` and `decode`. The optional `reference`
returns C(v) in plain NumPy. The bench checks the MPI run against it, or else reports UNDECIDED.

To add a compressor to the library, see CONTRIBUTING.md. To train with this one in the simulator:

    python -m mpiddl.examples.my_compressor

Source  Wangni, Wang, Liu & Zhang, "Gradient sparsification for communication-efficient distributed
        optimization", NeurIPS 2018.  arXiv:1710.09854 (with equal probabilities)
Paper   C(v)_j = (b / k) v_j for k = min(`count`, b) of the b entries, drawn at random, else 0
Cost    k values: the receiver draws the same indices from the key, so they are not sent
Quality unbiased: E|C(v) - v|^2 <= omega |v|^2 with omega = b / k - 1
"""

from dataclasses import dataclass
from typing import Any

import numpy as np

import mpiddl
from mpiddl.arrays import Array, namespace
from mpiddl.compression import BaseCompressor, MessageKey, Unbiased, compressors
from mpiddl.compression.wire import WireFormat
from mpiddl.errors import ConfigurationError


@compressors.register("my_random_k")
@dataclass(frozen=True)
class MyRandomK(BaseCompressor):
    """Send `count` random entries; sender and receiver derive the indices from the message key."""

    count: int = 4

    keeps_scale = True  # twice the vector is decoded as twice the result
    keeps_zeros = True  # a zero entry is always decoded as zero
    stalls_under_adam = True  # it sends only signs or a few entries

    def __post_init__(self) -> None:
        if type(self.count) is not int or self.count < 1:
            raise ConfigurationError(
                f"{self.name} requires a whole number of entries, at least 1, got {self.count!r}: "
                f"use {self.name}:8"
            )

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: k values."""
        return WireFormat(values=(dtype, min(self.count, b)))

    def error_bound(self, b: int) -> Unbiased:
        """Return omega = b / k - 1."""
        return Unbiased(max(b / self.count - 1, 0.0))

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the drawn entries of `v` (b,), scaled."""
        wire = self.wire_format(v.size, v.dtype)
        scale = max(v.size / self.count, 1.0)
        values = v[self._indices(v, key)] * scale

        # The receivers must learn of divergence, even if no drawn entry shows it.
        xp = namespace(v)  # NumPy or CuPy
        wire.views(payload).values[...] = xp.where(xp.isfinite(v).all(), values, np.nan)
        return wire.nbytes

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Scatter the values into `out` (b,)."""
        out[...] = 0
        values = self.wire_format(out.size, out.dtype).views(payload).values
        out[self._indices(out, key)] = values

    def reference(self, v: Array, key: MessageKey) -> Array:
        """Return C(v), (b,), in plain NumPy without a payload. Optional; used by the bench."""
        indices = self._indices(v, key)
        compressed = np.zeros_like(v)
        compressed[indices] = v[indices] * max(v.size / self.count, 1.0)
        return compressed

    def _indices(self, v: Array, key: MessageKey) -> Array:
        drawn = key.sender_rng().choice(v.size, size=min(self.count, v.size), replace=False)
        return namespace(v).asarray(drawn)


def main() -> None:
    """Train with the compressor in the simulator."""
    variant = mpiddl.Variant.parse("bsp / allreduce / my_random_k:8 / whole / sgd:0.2")
    job = mpiddl.Run(variant, mpiddl.problem("breast_cancer", workers=8), rounds=200, eval_every=50)
    curve = mpiddl.simulate(job)[0].curve
    assert curve is not None  # rank 0 records the curve
    for clock, loss, nbytes in zip(curve["clock"], curve["loss"], curve["bytes"], strict=True):
        print(f"round {clock:4.0f}   loss {loss:.5f}   bytes {nbytes:8.0f}")


if __name__ == "__main__":
    main()
