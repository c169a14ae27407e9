"""AdaComp: send the entries that one more such gradient would make the largest of their bin.

Source  Chen, Choi, Brand, Agrawal, Zhang & Gopalakrishnan, "AdaComp: adaptive residual gradient
        compression for data-parallel distributed training", AAAI 2018.  arXiv:1712.02679
Paper   C(v)_j = v_j if |v_j + d_j| >= the largest |v_l| in the bin of j, else 0;
        v is the residual plus the gradient d
Notation
        s: `size`, the number of consecutive entries in a bin
        d: `update`
Cost    a 4-byte count, the values (w bytes each, or encoded by `inner`) and their indices
Quality contractive, delta >= 1 / s, approached where d = 0 and all magnitudes are nearly equal.
        With `inner`, at least 1 / b of that times the delta of `inner`
Differs from the paper: the largest entry of a bin is always sent, which makes C contractive.
Without error feedback, or inside another sparsifier or an adaptive wrapper, d = v.
``adacomp:500*sign`` sends the mean magnitude of the selected entries; the paper sends the mean of
the bin maxima.
"""

from dataclasses import dataclass, field

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.compression import ChannelState, Contractive, MessageKey, compressors
from mpiddl.compression.coding import padded_rows
from mpiddl.compression.direct import CompressorState, UpdateAwareState
from mpiddl.compression.sparse import VariableSparsifier
from mpiddl.system.validation import check_flag, check_integer


def _select(v: Array, update: Array, size: int) -> Array:
    """Return the sorted indices at which |v + update| or |v| reaches the bin's largest |v|."""
    xp = namespace(v)
    size = max(1, min(size, v.size))
    bins = padded_rows(xp.abs(v), size)  # one bin per row
    with np.errstate(over="ignore"):
        ahead = padded_rows(xp.abs(v + update), size)
    is_small = xp.maximum(ahead, bins) < bins.max(axis=1)[:, None]  # false for NaN, which is sent
    is_sent = ~is_small & (bins != 0)
    return xp.flatnonzero(is_sent.reshape(-1)[: v.size])


@compressors.register("adacomp")
@dataclass(frozen=True)
class AdaComp(VariableSparsifier):
    """Sparsify with a separate threshold for each bin of `size` entries."""

    size: int = 500
    feedback: bool = field(default=False, kw_only=True)  # see `UpdateAwareState`

    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = True

    def __post_init__(self) -> None:
        check_integer(self.size, 1, "adacomp requires an integer bin size", "adacomp:500")
        check_flag(self.feedback, "adacomp", "feedback")

    def error_bound(self, b: int) -> Contractive:
        """Return the infimum of delta over all vectors and updates."""
        if self.inner:
            return Contractive(super().error_bound(b).delta / self.size)
        return Contractive(1 / min(b, self.size) if b else 1.0)

    def select(self, v: Array, key: MessageKey) -> Array:
        """Return the sorted indices to send if `v` (b,) holds no residual."""
        return _select(v, v, self.size)

    def open(self, like: Array, key: MessageKey, contractive: bool) -> ChannelState:
        """Return the state that selects by the update, unless a subclass selects in its own way."""
        is_inherited = type(self).select is AdaComp.select and type(self).encode is AdaComp.encode
        return (_State if is_inherited else CompressorState)(self, like, key)


class _State(UpdateAwareState):
    compressor: AdaComp

    def encode_with_update(self, v: Array, update: Array, key: MessageKey) -> int:
        indices = _select(v, update, self.compressor.size)
        return self.compressor.encode_counted(v, indices, self.payload, key)
