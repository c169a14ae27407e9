"""gTop-k: approximate the top-k of the sum by merging local top-k vectors along a tree.

Source  Shi, Wang, Zhao, Tang, Wang, Huang & Chu, "A distributed synchronous SGD algorithm with
        global top-k sparsification for low bandwidth networks", ICDCS 2019.  arXiv:1901.04359
Paper   G_i = the k largest entries of v_i;   merge(G, H) = the k largest entries of G + H;
        along a tree of ranks: G = merge(merge(G_0, G_1), merge(G_2, G_3)) ..;   the result is G / n
Notation G: `merged`, at `chosen`
Cost    2 (n-1) top-k payloads in total, compared with n (n-1) for an all-gather
Quality the result is the mean of the ranks' contributions. No delta holds for all vectors: large
        entries that cancel between ranks are never applied, and their residuals grow. This is
        typical near a minimum with heterogeneous data, where scalecom.py works better
Differs from the paper: any number of ranks is supported. As in the paper, local entries that are
not in G return to the residual. The paper discards partial sums that a merge dropped at an index
that ends up in G; here the merging rank keeps them in its residual (`dropped`).
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, MessageKey, compressors, joint
from mpiddl.compression.base import Merge
from mpiddl.compression.joint import GlobalSparsifier, GlobalSparsifierState
from mpiddl.compression.sparse import topk_indices


@compressors.register("gtopk")
@dataclass(frozen=True)
class GTopK(GlobalSparsifier):
    """Global top-k by pairwise merging. See `Sparsifier` for `ratio`."""

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(GlobalSparsifierState):
    bypasses = ("decode",)

    def average(self, v: Array) -> Generator[Any, Any, Array]:
        """Merge the top-k vectors of all ranks and record this rank's contribution."""
        b = v.size
        dtype = v.dtype
        self.dropped = namespace(v).zeros_like(v)
        payload = self.encode_message(v).copy()
        merged = yield Merge(payload, self.capacity, self._join)
        indices, values = joint.unpack_sparse(payload, b, dtype)
        chosen, sums = joint.unpack_sparse(merged, b, dtype)
        self.record_sent(chosen, self.scatter(indices, values)[chosen] - self.dropped[chosen])
        return self.scatter(chosen, sums / self.key.senders)

    def _join(self, first: Array, second: Array) -> Array:
        """Return the top-k payload of the sum of two payloads; the rest goes to `dropped`."""
        b = self.dropped.size
        dtype = self.dropped.dtype
        xp = namespace(first)
        first_indices, values = joint.unpack_sparse(first, b, dtype)
        second_indices, second_values = joint.unpack_sparse(second, b, dtype)

        indices = xp.unique(xp.concatenate((first_indices, second_indices)))
        sums = xp.zeros(indices.size, dtype)
        sums[xp.searchsorted(indices, first_indices)] = values
        sums[xp.searchsorted(indices, second_indices)] += second_values

        largest = topk_indices(sums, self.k)
        payload = joint.pack_sparse(indices[largest], sums[largest], b)
        sums[largest] = 0
        self.dropped[indices] += sums
        return payload
