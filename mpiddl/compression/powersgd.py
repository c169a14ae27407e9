"""PowerSGD: a low-rank approximation of the mean by one power iteration per message.

Source  Vogels, Karimireddy & Jaggi, "PowerSGD: practical low-rank gradient compression for
        distributed optimization", NeurIPS 2019.  arXiv:1905.13727
Paper   P <- mean_i M_i Q';   orthonormalize P;   Q <- mean_i P' M_i;   the result is P Q.
        Rank i contributes P P' M_i. The next message is warm-started from this Q
Notation
        M (m1, m2): a layer
        r: `rank`
        P (m1, r), Q (r, m2): the factors; Q starts random, the same on all ranks
        `DirectLine`: the base channel state, with one rank's buffers and message counters
        `Factored`: views of a payload; `first` is all P and the uncompressed layers, `second` all
            Q, and `expand` computes P Q
        `rounds`: a generator that yields each array to all-reduce and is sent its mean over ranks
        `contracts`: whether an unbiased compressor must be scaled to be contractive
        `key`: identifies a message and seeds its random numbers
Cost    as factors.py, in two all-reduces: all P with the uncompressed layers, then all Q
Quality with warm=no, and for the first message, the bound of factors.py holds for the mean. A warm
        start has no bound, because the previous Q may be orthogonal to the new input
Differs from the paper: the rows of Q are normalized, and reset to random values if they are zero or
not finite. With parameter servers and gossip there is no all-reduce, so each rank sends its own
factors (`send`), which is a different algorithm. To start uncompressed, use
``after:100*powersgd:4``.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Key, compressors
from mpiddl.compression.direct import DirectLine
from mpiddl.compression.factors import Factors, directions
from mpiddl.compression.low_rank import Factored
from mpiddl.errors import ConfigurationError

__all__ = ["PowerSGD"]


@compressors.register("powersgd")
@dataclass(frozen=True)
class PowerSGD(Factors):
    """Send factors of the mean.

    Parameters
    ----------
    rank : int
        Rank of the approximation; see `OfRank`.
    warm : bool
        Whether to start from the previous message's Q rather than a random one.

    Raises
    ------
    ConfigurationError
        If `rank` is not a positive integer or `warm` is not a boolean.
    """

    warm: bool = True

    linear: ClassVar[bool] = True  # averaged with `rounds`, not by gathering payloads
    at_once: ClassVar[bool] = False  # whether averaging takes a single exchange

    def __post_init__(self) -> None:
        super().__post_init__()
        if type(self.warm) is not bool:
            raise ConfigurationError(
                f"powersgd requires warm=yes or warm=no, got {self.warm!r}: use "
                f"powersgd:{self.rank},warm=no"
            )

    def open(self, like: Array, key: Key, contracts: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,); no scaling is needed."""
        return _State(self, like, key)


class _State(DirectLine):
    """The local factors (`mine`), the averaged factors (`ours`) and a random initial Q."""

    at_once = False  # whether C(v) is known before the first collective

    def __init__(self, compressor: PowerSGD, like: Array, key: Key) -> None:
        super().__init__(compressor, like, key)
        self.warm, self.used = compressor.warm, self.capacity
        self.payload[...] = 0
        self.mine = Factored(compressor, like, self.payload)
        self.ours = Factored(compressor, like, namespace(like).zeros_like(self.payload))
        self.fresh = directions(self.mine.second, key)

    def send(self, v: Array) -> Array:
        """Factor `v` (b,) locally; return the payload, uint8 (used,)."""
        self._begin(self.mine, v)
        self.mine.straighten()  # orthonormalize P
        self.mine.answer(v)  # Q = P' M
        return self.payload

    def rounds(self, v: Array) -> Generator[Array, Array, Array]:
        """All-reduce P, then Q."""
        mine, ours = self.mine, self.ours
        self._begin(ours, v)
        mine.first[...] = ours.first
        ours.first[...] = yield ours.first
        ours.straighten()
        mine.left[...] = ours.left  # left: all P
        mine.answer(v)
        ours.second[...] = mine.second
        if ours.second.size:
            ours.second[...] = yield ours.second
        return ours.expand(self.heard)  # heard: the buffer for the decoded result

    def _begin(self, factors: Factored, v: Array) -> None:
        """Compute P = M Q' for `v` (b,), from the previous Q or a random one."""
        key = self._next(self.key.speaker)  # speaker: the sender's rank
        if not self.warm:
            self.fresh = directions(factors.second, key)
            factors.second[...] = 0
        factors.begin(self.fresh)  # normalize Q, and replace its unusable rows by random ones
        factors.project(v)
