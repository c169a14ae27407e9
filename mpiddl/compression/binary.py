"""Sparse binary compression: replace the largest entries of one sign by their mean.

Source  Sattler, Wiedemann, Mueller & Samek, "Sparse binary compression: towards distributed deep
        learning with minimal communication", IJCNN 2019, Algorithm 2.  arXiv:1805.08768
Paper   m = mean of the k largest v_j;   n = mean of the k largest -v_j;
        C(v)_j = m on the first set if m >= n, else -n on the second set;   0 elsewhere
Cost    a 4-byte count, w bytes for the mean, and the indices (coding.py)
Quality contractive, delta = 1 / max(min(b, 2 k), k + (b - k) / k), approached when one sign has
        equal magnitudes and the other has one large entry among tiny ones
Differs from the paper: indices use Elias-Fano rather than Golomb coding. If fewer than k entries
have a sign, only those are used. The sign that preserves more of |v|^2 is sent; for sets of equal
size this is the one with the larger mean.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

from mpiddl.arrays import Array, ceil_div, namespace, on_host
from mpiddl.compression import Contractive, MessageKey, coding, compressors, sparse
from mpiddl.compression.sparse import COUNT_BYTES, Sparsifier
from mpiddl.compression.wire import WireFormat


@compressors.register("binary")
@dataclass(frozen=True)
class SparseBinary(Sparsifier):
    """Send the indices and mean of the largest entries of one sign. See `Sparsifier`."""

    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: mean, indices, count."""
        bitmap = "uint8", ceil_div(b, 8)
        return WireFormat(mean=(dtype, 1), positions=bitmap, count=("uint8", COUNT_BYTES))

    def error_bound(self, b: int) -> Contractive:
        """Return the worst-case delta."""
        k = self.count(b)
        return Contractive(1 / max(min(b, 2 * k), k + (b - k) / k) if b else 1.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode the mean and the indices of the dominant sign of `v` (b,)."""
        xp = namespace(v)
        fields = self.wire_format(v.size, v.dtype).views(payload)
        sides = [self._largest_positive(v), self._largest_positive(-v)]
        norms = on_host(xp.stack([mean * indices.size**0.5 for indices, mean in sides]))  # of C(v)
        sends_negative = norms[1] > norms[0]
        indices, mean = sides[int(sends_negative)]
        fields.mean[...] = (-mean if sends_negative else mean) + sparse.nan_unless_finite(v)
        used = coding.write_indices(indices, v.size, fields.positions)
        return sparse.append_count(payload, v.itemsize + used, indices.size)

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Set `out` (b,) to the mean at the selected indices and to zero elsewhere."""
        mean = payload[: out.itemsize].view(out.dtype)
        out[...] = 0 * mean  # NaN if v was not finite
        positions = payload[out.itemsize : -COUNT_BYTES]
        indices = coding.read_indices(positions, out.size, sparse.read_count(payload))
        out[indices] = mean

    def _largest_positive(self, v: Array) -> tuple[Array, Array]:
        """Return the indices and the mean of the k largest positive entries of `v` (b,)."""
        xp = namespace(v)
        indices = sparse.topk_indices(xp.maximum(v, 0), self.count(v.size))
        indices = indices[~(v[indices] <= 0)]
        return indices, v[indices].sum() / max(indices.size, 1)
