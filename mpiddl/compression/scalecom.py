"""ScaleCom: all ranks send the entries at the top-k indices of a rotating leader.

Source  Chen et al., "ScaleCom: scalable sparsified gradient compression for communication-efficient
        distributed training", NeurIPS 2020, Algorithm 1 (CLT-k).  arXiv:2104.11125
Paper   I = the top-k indices of v_l, l = t mod n;   C(v_i)_j = v_ij if j is in I, else 0
Notation
        v_i: `v`, the vector of rank i, of b entries
        t: `turn`, the message's sequence number
        l: `leader`
        I: `indices`
        k = ceil(ratio b) >= 1
        `Joint`, `JointLine`: base classes of a sparsifier whose entries all ranks select together,
            and of its state for one bucket on one rank
        `rounds`: a generator that yields each collective to run and is sent its result
        `contracts`: whether an unbiased compressor must be scaled to be contractive
        `key`: identifies a message and seeds its random numbers
Cost    a broadcast of k indices (coding.py) and an all-reduce of k values, so the payload of a rank
        is independent of n
Quality for fixed v_i and on average over the n leaders, sum_i |C(v_i) - v_i|^2 is at most
        (1 - k / (n b)) sum_i |v_i|^2; delta is near k / b if the residuals are similar. Opposite
        entries cancel in the all-reduce, so heterogeneous data is tolerated
Differs from the paper: the channel keeps the residual; the paper's filter is `lp` (low_pass.py).
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import Any

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Key, coding, compressors
from mpiddl.compression.base import Broadcast
from mpiddl.compression.joint import Joint, JointLine
from mpiddl.compression.sparse import alarm, largest

__all__ = ["ScaleCom"]


@compressors.register("scalecom")
@dataclass(frozen=True)
class ScaleCom(Joint):
    """Send the entries selected by the current leader. See `Sparsifier` for `ratio`."""

    def open(self, like: Array, key: Key, contracts: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(JointLine):
    def rounds(self, v: Array) -> Generator[Any, Any, Array]:
        """Broadcast the leader's indices, then average the values at those indices."""
        rank, b = self.key.speaker, v.size  # speaker: the sender's rank
        # speakers: the number of senders; turn: the message's sequence number
        leader = self._next(rank).turn % self.key.speakers
        encoded = namespace(v).empty(coding.nbytes(b, self.k), "uint8")
        if rank == leader:
            coding.write(largest(v, self.k), b, encoded)
        indices = coding.read((yield Broadcast(encoded, leader)), b, self.k)
        values = v[indices]
        self.note(indices, values)  # note: record this rank's C(v), for error feedback
        mean = yield values + alarm(v)  # alarm: NaN if v is not finite, else 0
        return self.spread(indices, mean)  # spread: scatter the values into a dense vector
