"""GradiVeQ: project onto principal components that are periodically fitted to the mean.

Source  Yu et al., "GradiVeQ: vector quantization for bandwidth-efficient gradient aggregation in
        distributed CNN training", NeurIPS 2018.  arXiv:1811.03617
Paper   periodically, average M uncompressed and set Q to r principal components of its rows;
        otherwise rank i sends P_i = M_i Q', and all ranks decode (mean_i P_i) Q
Notation
        M (m1, m2): a layer
        r: `rank`
        P (m1, r), Q (r, m2): the factors; Q has orthonormal rows, and Q' is its transpose
Cost    an all-reduce of r m1 w bytes per matrix, or m1 m2 w once in `every` messages; biases are
        uncompressed
Quality no bound: components outside the span of Q are dropped until the next fit. Exact for a layer
        whose rows stay in an r-dimensional subspace
Differs from the paper: the slices are the rows of a layer's matrix, and the components are fitted
to a single uncentred mean rather than several. Q exists only under a synchronous all-reduce.
"""

from collections.abc import Generator
from dataclasses import dataclass
from typing import ClassVar

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Key, compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.factors import Factors
from mpiddl.compression.low_rank import LowRankFactors
from mpiddl.validation import check_integer


@compressors.register("gradiveq")
@dataclass(frozen=True)
class GradiVeQ(Factors):
    """Send PCA coefficients. Falls back to `Factors` outside a synchronous all-reduce.

    `rank` is the number of principal components; see `LowRankCompressor`. `every` is the refitting
    period in messages, at least 1. The first message of a period is uncompressed.
    """

    every: int = 50

    linear: ClassVar[bool] = True
    single_phase: ClassVar[bool] = False
    fixed_size: ClassVar[bool] = False

    def __post_init__(self) -> None:
        super().__post_init__()
        example = f"gradiveq:{self.rank},every=50"
        check_integer(self.every, 1, "gradiveq requires an integer refitting period", example)

    @property
    def standalone(self) -> Factors:
        """The compressor to use outside a synchronous all-reduce."""
        return Factors(self.rank)

    def open(self, like: Array, key: Key, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(CompressorState):
    single_phase = False

    def __init__(self, compressor: GradiVeQ, like: Array, key: Key) -> None:
        super().__init__(compressor, like, key)
        self.every, self.was_dense = compressor.every, False
        self.local = LowRankFactors(compressor, like, self.payload)
        self.averaged = LowRankFactors(compressor, like, namespace(like).zeros_like(self.payload))

    def decompressed(self) -> Array:
        """Return the decompressed value of this rank's last message, (b,)."""
        return self.sent_vector if self.was_dense else self.local.expand(self.sent_vector)

    def average(self, v: Array) -> Generator[Array, Array, Array]:
        """Average P or, at the start of a period, average `v` and refit Q."""
        self.was_dense = self._next_key(self.key.sender).sequence % self.every == 0
        if self.was_dense:
            self.sent_vector[...] = self.received_vector[...] = v
            self.received_vector[...] = yield self.received_vector
            self.averaged.fit_q(self.received_vector)  # Q = the top right singular vectors
            self.local.all_q[...] = self.averaged.all_q
            return self.received_vector
        self.local.compute_p(v)  # P = M Q'
        self.averaged.plain_and_p[...] = self.local.plain_and_p
        self.averaged.plain_and_p[...] = yield self.averaged.plain_and_p
        return self.averaged.expand(self.received_vector)
