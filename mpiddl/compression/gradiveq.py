"""GradiVeQ: project onto principal components that are periodically fitted to the mean.

Source  Yu et al., "GradiVeQ: vector quantization for bandwidth-efficient gradient aggregation in
        distributed CNN training", NeurIPS 2018.  arXiv:1811.03617
Paper   periodically, average M uncompressed and set Q to r principal components of its rows;
        otherwise rank i sends P_i = M_i Q', and all ranks decode (mean_i P_i) Q
Notation P (m1, r), Q (r, m2): the factors; Q has orthonormal rows, and Q' is its transpose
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
from mpiddl.compression import ChannelState, MessageKey, compressors
from mpiddl.compression.direct import CompressorState
from mpiddl.compression.factors import SufficientFactors
from mpiddl.compression.low_rank import LowRankFactors
from mpiddl.system.validation import check_integer


@compressors.register("gradiveq")
@dataclass(frozen=True)
class GradiVeQ(SufficientFactors):
    """Send PCA coefficients, or `SufficientFactors` outside a synchronous all-reduce.

    `rank` components are refitted every `every` messages, starting with an uncompressed message.
    """

    every: int = 50

    allreducible: ClassVar[bool] = True
    single_phase: ClassVar[bool] = False
    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = False
    stalls_under_adam = False

    def __post_init__(self) -> None:
        super().__post_init__()
        example = f"gradiveq:{self.rank},every=50"
        check_integer(self.every, 1, "gradiveq requires an integer refitting period", example)

    @property
    def without_collectives(self) -> SufficientFactors:
        """The compressor to use outside a synchronous all-reduce."""
        return SufficientFactors(self.rank)

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the channel state for vectors like `like` (b,)."""
        return _State(self, like, key)


class _State(CompressorState):
    single_phase = False
    bypasses = ("encode", "decode")

    def __init__(self, compressor: GradiVeQ, like: Array, key: MessageKey) -> None:
        super().__init__(compressor, like, key)
        self.every = compressor.every
        self.was_dense = False
        self.own_factors = LowRankFactors(compressor, like, self.payload)
        mean_payload = namespace(like).zeros_like(self.payload)
        self.mean_factors = LowRankFactors(compressor, like, mean_payload)

    def decompressed(self) -> Array:
        return self.sent_vector if self.was_dense else self.own_factors.expand(self.sent_vector)

    def average(self, v: Array) -> Generator[Array, Array, Array]:
        """Average P or, at the start of a period, average `v` and refit Q."""
        self.was_dense = self._next_key(self.key.sender).sequence % self.every == 0
        if self.was_dense:
            self.sent_vector[...] = self.received_vector[...] = v
            self.received_vector[...] = yield self.received_vector
            self.mean_factors.fit_q(self.received_vector)  # Q = the top right singular vectors
            self.own_factors.all_q[...] = self.mean_factors.all_q
            return self.received_vector
        self.own_factors.compute_p(v)  # P = M Q'
        self.mean_factors.plain_and_p[...] = self.own_factors.plain_and_p
        self.mean_factors.plain_and_p[...] = yield self.mean_factors.plain_and_p
        return self.mean_factors.expand(self.received_vector)
