"""GradiVeQ: project onto principal components that are periodically fitted to the mean.

Source  Yu et al., "GradiVeQ: vector quantization for bandwidth-efficient gradient aggregation in
        distributed CNN training", NeurIPS 2018.  arXiv:1811.03617
Paper   periodically, average M uncompressed and set Q to r principal components of its rows;
        otherwise rank i sends P_i = M_i Q', and all ranks decode (mean_i P_i) Q
Notation
        M (m1, m2): a layer
        r: `rank`
        P (m1, r), Q (r, m2): the factors; Q has orthonormal rows, and Q' is its transpose
        w: bytes per uncompressed entry
        `mine`, `ours`: this rank's factors, and those of the mean
        `DirectLine`: the base channel state, with one rank's buffers and message counters
        `Factored`: views of a payload; `first` is all P and the uncompressed layers, `second` all
            Q, and `expand` computes P Q
        `rounds`: a generator that yields each array to all-reduce and is sent its mean over ranks
        `contracts`: whether an unbiased compressor must be scaled to be contractive
        `key`: identifies a message and seeds its random numbers
Cost    an all-reduce of r m1 w bytes per matrix, or m1 m2 w once in `every` messages; biases are
        uncompressed
Quality no bound: components outside the span of Q are dropped until the next fit. Exact for a layer
        whose rows stay in an r-dimensional subspace
Differs from the paper: the slices are the rows of a layer's matrix, and the components are fitted
to a single uncentred mean rather than several. Q exists only under a synchronous all-reduce.
"""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Key, compressors
from mpiddl.compression.direct import DirectLine
from mpiddl.compression.factors import Factors
from mpiddl.compression.low_rank import Factored
from mpiddl.errors import ConfigurationError

__all__ = ["GradiVeQ"]


@compressors.register("gradiveq")
@dataclass(frozen=True)
class GradiVeQ(Factors):
    """Send PCA coefficients. Falls back to `Factors` outside a synchronous all-reduce.

    Parameters
    ----------
    rank : int
        Number of principal components; see `OfRank`.
    every : int
        Refitting period in messages, at least 1. The first message of a period is uncompressed.

    Raises
    ------
    ConfigurationError
        If an option is out of range.
    """

    every: int = 50

    linear: ClassVar[bool] = True  # averaged with `rounds`, not by gathering payloads
    at_once: ClassVar[bool] = False  # whether averaging takes a single exchange
    sized: ClassVar[bool] = False  # whether the payload size is fixed

    def __post_init__(self) -> None:
        super().__post_init__()
        if type(self.every) is not int or self.every < 1:
            raise ConfigurationError(
                f"gradiveq requires an integer refitting period of at least 1, got {self.every!r}: "
                f"use gradiveq:{self.rank},every=50"
            )

    @property
    def alone(self) -> Factors:
        """The compressor to use outside a synchronous all-reduce."""
        return Factors(self.rank)

    def open(self, like: Array, key: Key, contracts: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(DirectLine):
    at_once = False  # whether C(v) is known before the first collective

    def __init__(self, compressor: GradiVeQ, like: Array, key: Key) -> None:
        super().__init__(compressor, like, key)
        # all: whether the last message was uncompressed
        self.every, self.all = compressor.every, False
        self.mine = Factored(compressor, like, self.payload)
        self.ours = Factored(compressor, like, namespace(like).zeros_like(self.payload))

    def said(self) -> Array:
        """Return the decompressed value of this rank's last message, (b,)."""
        # meant: the sent message, decoded
        return self.meant if self.all else self.mine.expand(self.meant)

    def rounds(self, v: Array) -> Generator[Array, Array, Array]:
        """Average P or, at the start of a period, average `v` and refit Q."""
        # speaker: the sender's rank; turn: the message's sequence number
        self.all = self._next(self.key.speaker).turn % self.every == 0
        if self.all:
            self.meant[...] = self.heard[...] = v  # heard: the buffer for the decoded result
            self.heard[...] = yield self.heard
            self.ours.learn(self.heard)  # Q = the top right singular vectors
            self.mine.second[...] = self.ours.second
            return self.heard
        self.mine.project(v)  # P = M Q'
        self.ours.first[...] = self.mine.first
        self.ours.first[...] = yield self.ours.first
        return self.ours.expand(self.heard)
