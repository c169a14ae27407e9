"""Top-k sparsification: send the k entries of largest magnitude.

Source  Aji & Heafield, "Sparse communication for distributed gradient descent", EMNLP 2017.
        arXiv:1704.05021;  Stich, Cordonnier & Jaggi, "Sparsified SGD with memory", NeurIPS 2018.
        arXiv:1809.07599;  topk:r*D is Basu et al., "Qsparse-local-SGD", NeurIPS 2019,
        arXiv:1906.02367, and topk:r*sign the sparse ternary compression of Sattler, Wiedemann,
        Mueller & Samek, "Robust and communication-efficient federated learning from non-iid data",
        IEEE TNNLS 2020, Algorithm 1.  arXiv:1903.02891
Paper   C(v)_j = v_j if |v_j| is among the k largest, else 0
Notation b: the entries of v;   k = ceil(ratio b);   r: `ratio`;   D: `inner`
Cost    k values (w bytes each, or encoded by `inner`) and their indices (coding.py)
Quality contractive, delta = k / b (attained when all magnitudes are equal), times that of `inner`;
        topk:r*sign has min(k / b, 1 / k)
Differs from the paper: ties go to the lowest indices. A message has k slots even if fewer entries
are nonzero, and a zero stays zero under any `inner` (sparse_entries.py). NaN counts as the largest
magnitude, so it always propagates.
"""

from dataclasses import dataclass
from typing import Any

from mpiddl.arrays import Array, has_several_blocks
from mpiddl.compression import Contractive, MessageKey, bitmap_topk, compressors
from mpiddl.compression.coding import uses_bitmap
from mpiddl.compression.sparse import IndexedSparsifier, Sparsifier, topk_indices
from mpiddl.compression.wire import WireFormat


@compressors.register("topk")
@dataclass(frozen=True)
class TopK(Sparsifier, IndexedSparsifier):
    """Send the largest entries. The fraction is `ratio`, and `inner` compresses their values.

    The base classes in sparse.py write and read the payload.
    """

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format: k values, then their indices."""
        return self.wire_format_for(b, self.count(b), dtype)

    def error_bound(self, b: int) -> Contractive:
        """Return delta = k / b, times that of k values in `inner`."""
        k = self.count(b)
        return Contractive(self.value_compressor.delta_after_topk(b, k) if b else 1.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Write the k largest entries of `v` (b,) into `payload`; return the bytes used."""
        if self._works_by_blocks(v):
            k = self.count(v.size)
            if cutoff := bitmap_topk.find_cutoff(v, k):
                return bitmap_topk.encode(v, k, cutoff, payload)

        largest = topk_indices(v, self.count(v.size))
        return self.encode_entries(v, largest, payload, key)

    def _works_by_blocks(self, v: Array) -> bool:
        if v.size < bitmap_topk.MIN_ENTRIES:
            return False
        is_plain = type(self) is TopK and not self.inner  # a subclass may have another payload
        return is_plain and has_several_blocks(v) and uses_bitmap(v.size, self.count(v.size))

    def split_count(self, payload: Array, b: int) -> tuple[Array, int]:
        """Return `payload` and its number of entries, which follows from `b` and is not sent."""
        return payload, self.count(b)
