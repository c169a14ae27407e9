"""Difference compression (CHOCO, EF21): send the change from a shared reference vector.

Source  Koloskova, Stich & Jaggi, "Decentralized stochastic optimization and gossip algorithms with
        compressed communication", ICML 2019, Algorithm 1 (CHOCO).  arXiv:1902.00340;  Richtarik,
        Sokolov & Fatkhullin, "EF21: a new, simpler, theoretically better, and practically faster
        error feedback", NeurIPS 2021, Algorithm 2.  arXiv:2106.05203
Paper   q = C(v - h);   send q;   both ends:  h <- h + q
Notation
        v: the vector to compress, of b entries
        h: `mine` at the sender, `theirs[source]` at the receivers
        q: `direct.said()`, the last message sent, decompressed
        omega, or 1 - delta: the bound on E|C(v) - v|^2 / |v|^2
        `rounds`: a generator that yields each array to all-reduce and is sent its mean over ranks
        `contracts`: whether an unbiased compressor must be scaled to be contractive
        `key`: identifies a message and seeds its random numbers
Quality for constant v the error vanishes: each message multiplies |v - h|^2 by at most 1 - delta
Differs from the paper: references start at a value known to all ranks: 0 (EF21 may start at
C(v_0)), or x_0 when models are sent. Non-finite vectors bypass them (`direct`). An unbiased C is
scaled by 1 / (1 + omega). A receiver allocates one reference (b,) per sender on its first message.
Summed messages reveal only the mean of all h, so a switch to a nonlinear compressor resets every h
to that mean.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Key, Memory, memories
from mpiddl.compression.direct import opened, summed

__all__ = ["Difference"]


@memories.register("diff")
@dataclass(frozen=True)
class Difference(Memory):
    """A channel whose sender and receivers keep the same reference vector."""

    refers: ClassVar[bool] = True  # keeps reference vectors

    def open(self, like: Array, key: Key, start: Array | None = None) -> DifferenceLine:
        """Return the state for vectors like `like` (b,), with references at `start` or 0."""
        # opened: the state of a direct channel
        inner = opened(self.compressor, like, key, contracts=True)
        return DifferenceLine(inner, like, start, key.speaker)  # speaker: the sender's rank


class DifferenceLine:
    """Channel state with one reference vector (b,) per sender."""

    transient: ClassVar[tuple[str, ...]] = ("gap",)  # not in checkpoints

    def __init__(self, inner: ChannelState, like: Array, start: Array | None, speaker: int) -> None:
        xp = namespace(like)
        # direct: the wrapped state, which only compresses
        self.direct, self.speaker = inner, speaker
        # at_once: whether C(v) is known before the first collective
        self.capacity, self.at_once = inner.capacity, inner.at_once
        self.start = xp.zeros_like(like) if start is None else start.copy()
        self.mine = self.spoken = self.start.copy()  # spoken: the receivers' estimate of v
        self.theirs: dict[int, Array] = {}
        self.mean = self.start  # mean of all references, used when messages are summed
        self.by_sums = False  # whether the last message went through `rounds`
        self.gap = xp.empty_like(like)  # buffer for v - h

    @property
    def linear(self) -> bool:
        """Whether the next message is averaged with `rounds`."""
        return self.direct.linear

    def send(self, v: Array) -> Array:
        """Encode v - h (b,) and update h; return the payload, uint8 (used,)."""
        if self.by_sums:
            self.by_sums, self.start = False, self.mean.copy()
            self.mine[...] = self.mean
            self.theirs.clear()
        namespace(v).subtract(v, self.mine, out=self.gap)
        payload = self.direct.send(self.gap)
        self._update_own_reference()
        return payload

    def said(self) -> Array:
        """Return the receivers' current estimate of this rank's vector, (b,)."""
        return self.spoken

    def receive(self, source: int, payload: Array) -> Array:
        """Update and return the estimate (b,) for `source`; `send` updates this rank's own."""
        if source == self.speaker:
            return self.spoken
        if source not in self.theirs:
            self.theirs[source] = self.start.copy()
        return self._take(self.theirs[source], self.direct.receive(source, payload))

    def rounds(self, v: Array) -> Generator[Array, Array, Array]:
        """Average C(v - h) over the ranks and update the mean reference."""
        self.by_sums = True
        if self.mean is self.start:
            self.mean = self.start.copy()
        namespace(v).subtract(v, self.mine, out=self.gap)
        # summed: run the collectives, and call back once this rank's C(v) is known
        mean = yield from summed(self.direct, self.gap, self._update_own_reference)
        return self._take(self.mean, mean)

    def _update_own_reference(self) -> None:
        self.spoken = self._take(self.mine, self.direct.said())

    def _take(self, h: Array, change: Array) -> Array:
        """Add `change` (b,) to the reference `h` (b,); return the new estimate."""
        h += change
        return h
