"""ScaleCom: all ranks send the entries at the top-k indices of a rotating leader.

Source  Chen et al., "ScaleCom: scalable sparsified gradient compression for communication-efficient
        distributed training", NeurIPS 2020, Algorithm 1 (CLT-k).  arXiv:2104.11125
Paper   I = the top-k indices of v_l, l = t mod n;   C(v_i)_j = v_ij if j is in I, else 0
Notation
        t: `key.sequence`
        l: `leader`
        I: `indices`
Cost    a broadcast of k indices (coding.py) and an all-reduce of k values, so the payload of a rank
        is independent of n
Quality for fixed v_i and on average over the n leaders, sum_i |C(v_i) - v_i|^2 is at most
        (1 - k / (n b)) sum_i |v_i|^2; delta is near k / b if the residuals are similar. Opposite
        entries cancel in the all-reduce, so heterogeneous data is tolerated
Differs from the paper: the channel keeps the residual; the paper's filter is `lp` (low_pass.py).
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, MessageKey, coding, compressors
from mpiddl.compression.base import Broadcast
from mpiddl.compression.joint import GlobalSparsifier, GlobalSparsifierState
from mpiddl.compression.sparse import nan_unless_finite, topk_indices


@compressors.register("scalecom")
@dataclass(frozen=True)
class ScaleCom(GlobalSparsifier):
    """Send the entries selected by the current leader. See `Sparsifier` for `ratio`."""

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(GlobalSparsifierState):
    def average(self, v: Array) -> Generator[Any, Any, Array]:
        """Broadcast the leader's indices, then average the values at those indices."""
        rank = self.key.sender
        b = v.size
        leader = self._next_key(rank).sequence % self.key.senders
        encoded = namespace(v).empty(coding.index_nbytes(b, self.k), "uint8")
        if rank == leader:
            coding.write_indices(topk_indices(v, self.k), b, encoded)
        indices = coding.read_indices((yield Broadcast(encoded, leader)), b, self.k)
        values = v[indices]
        self.record_sent(indices, values)
        mean = yield values + nan_unless_finite(v)
        return self.scatter(indices, mean)
