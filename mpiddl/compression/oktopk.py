"""Ok-Topk: a sparse all-reduce in which each rank reduces one region of the indices.

Source  Li & Hoefler, "Near-optimal sparse allreduce for distributed deep learning", PPoPP 2022.
        arXiv:2201.07598
Paper   G_i = the k largest entries of v_i;   rank j sums those in region j to S_j;
        entries of S_j of magnitude >= theta are all-gathered and divided by n
Notation
        G_i: `values` at `indices`
        S_j: `sums`
        theta: `threshold`, the k-th largest sum
        `regions`: index ranges that split G_i evenly, on average over the ranks
Cost    an all-to-all of k entries per rank and an all-gather of about k: a rank receives about
        2 k (n-1) / n entries, nearly independent of n. Every 32 messages, also an all-reduce of
        n - 1 numbers and an all-gather of magnitudes
Quality the result is the mean of the ranks' contributions; no general delta, see gtopk.py
Differs from the paper: the local top-k is exact, and the regions are recomputed as often as theta.
The data is not rebalanced before the all-gather, which would save time but no bytes.
"""

from collections.abc import Generator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any, ClassVar

from mpiddl.arrays import Array, ceil_div, namespace, on_host
from mpiddl.compression import ChannelState, MessageKey, compressors, joint
from mpiddl.compression.base import AllGather, AllToAll
from mpiddl.compression.joint import GlobalSparsifier, GlobalSparsifierState
from mpiddl.compression.sparse import topk_indices

REFRESH_INTERVAL = 32  # messages between updates of the regions and theta


@compressors.register("oktopk")
@dataclass(frozen=True)
class OkTopK(GlobalSparsifier):
    """Global top-k by a sparse reduce-scatter and all-gather. See `Sparsifier` for `ratio`."""

    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(GlobalSparsifierState):
    bypasses = ("decode",)

    def average(self, v: Array) -> Generator[Any, Any, Array]:
        """Reduce the local top-k entries by region, then all-gather the largest sums."""
        xp = namespace(v)
        n = self.key.senders
        rank = self.key.sender
        refresh = (self.message_counts[rank] - self.key.sequence) % REFRESH_INTERVAL == 0
        capacity = min(n * self.k, v.size) * v.itemsize + ceil_div(v.size, 8)  # of a payload

        indices, values = joint.unpack_sparse(self.encode_message(v).copy(), v.size, v.dtype)
        if refresh:
            ends = on_host((yield self._region_boundaries(indices))).astype(int).tolist()
            self.regions = list(pairwise([0, *ends, v.size]))

        parts = self._split_by_region(indices, values)
        own_region = yield AllToAll(xp.concatenate(parts), capacity, [len(each) for each in parts])
        sums = self._sum_region(own_region)

        # The threshold is the k-th largest magnitude among the sums of all regions.
        if refresh:
            candidates = abs(sums[topk_indices(sums, min(self.k, sums.size))]).view("uint8")
            gathered = yield AllGather(candidates, self.k * v.itemsize)
            self.threshold = xp.sort(xp.concatenate(gathered).view(v.dtype))[-self.k :][:1]

        large = xp.flatnonzero(~(abs(sums) < self.threshold) & (sums != 0))  # NaN is selected too
        gathered = yield AllGather(joint.pack_sparse(large, sums[large], sums.size), capacity)
        self.received_vector[...] = 0
        for (start, end), payload in zip(self.regions, gathered, strict=True):
            large, received = joint.unpack_sparse(payload, end - start, v.dtype)
            self.received_vector[start + large] = received / n

        self.record_sent(indices, xp.where(self.received_vector[indices] != 0, values, 0))
        return self.received_vector

    def _region_boundaries(self, indices: Array) -> Array:
        """Return the n - 1 boundaries that split this rank's `indices` (k,) evenly."""
        xp = namespace(indices)
        n = self.key.senders
        ends = xp.concatenate((indices, xp.asarray([self.sent_vector.size])))
        return ends[xp.arange(1, n) * self.k // n].astype("float64")

    def _split_by_region(self, indices: Array, values: Array) -> list[Array]:
        starts = namespace(indices).asarray([start for start, _ in self.regions])
        cuts = on_host(namespace(indices).searchsorted(indices, starts)).tolist()
        spans = pairwise([*cuts, indices.size])
        return [
            joint.pack_sparse(indices[i:j] - start, values[i:j], end - start)
            for (i, j), (start, end) in zip(spans, self.regions, strict=True)
        ]

    def _sum_region(self, payloads: list[Array]) -> Array:
        """Sum the payloads for this rank's region, in rank order."""
        start, end = self.regions[self.key.sender]
        sums = namespace(self.sent_vector).zeros(end - start, self.sent_vector.dtype)
        for payload in payloads:
            indices, values = joint.unpack_sparse(payload, sums.size, sums.dtype)
            sums[indices] += values
        return sums
