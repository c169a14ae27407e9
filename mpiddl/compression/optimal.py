"""Minimum-variance unbiased sparsification: sample entries in proportion to their magnitude.

Source  Wangni, Wang, Liu & Zhang, "Gradient sparsification for communication-efficient distributed
        optimization", NeurIPS 2018.  arXiv:1710.09854, Algorithm 3
Paper   C(v)_j = v_j / p_j with probability p_j, else 0;   p_j = min(1, |v_j| / u);   u = |v|_1 / k;
        while more p_j reach 1:  u <- (sum of |v_j| with p_j < 1) / (k - number of p_j = 1)
Notation
        k = ceil(ratio b), at least 1: the sum of all p_j
        u: `unit`
Cost    a 4-byte count (k on average); w bytes for the smallest magnitude, usually u, and for each
        larger one; two bits and an index per entry (coding.py)
Quality unbiased, omega = b / k - 1, attained by equal magnitudes. For every v, the variance is
        minimal among probabilities that sum to k. Errors of different senders are independent
Differs from the paper: u is iterated to convergence rather than twice. A vector with a non-finite
entry decodes to NaN.
"""

from dataclasses import dataclass
from typing import Any, ClassVar

from mpiddl.arrays import Array, ceil_div, max_abs, namespace
from mpiddl.compression import MessageKey, Unbiased, coding, compressors
from mpiddl.compression.draws import generator_for
from mpiddl.compression.sparse import COUNT_BYTES, Sparsifier, append_count, read_count
from mpiddl.compression.wire import WireFormat


@compressors.register("optimal")
@dataclass(frozen=True)
class MinVarianceSparsifier(Sparsifier):
    """Send `ratio` b entries on average, chosen by importance sampling."""

    fixed_size: ClassVar[bool] = False
    keeps_scale = True
    keeps_zeros = True
    stalls_under_adam = False

    def wire_format(self, b: int, dtype: Any) -> WireFormat:
        """Return the wire format for up to b entries."""
        return _wire_format(b, dtype, b, self.count(b))

    def error_bound(self, b: int) -> Unbiased:
        """Return the worst-case omega, b / k - 1."""
        return Unbiased(b / self.count(b) - 1 if b else 0.0)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Sample entries of `v` (b,) and encode them."""
        xp = namespace(v)
        scaled, peak = _relative_magnitudes(v)
        unit = _saturation_threshold(scaled, self.count(v.size))
        draws = generator_for(xp, key.sender_rng()).random(v.size, dtype=v.dtype)
        chosen = xp.flatnonzero(draws * unit < scaled)  # with p_j = min(1, |v_j| / u)
        magnitude = xp.maximum(xp.abs(v[chosen]), peak * unit)  # |v_j| / p_j

        least = magnitude.min() if magnitude.size else 0 * peak
        larger = magnitude[magnitude > least]
        wire = _wire_format(v.size, v.dtype, magnitude.size, larger.size)
        fields = wire.views(payload)
        fields.least[...] = least
        fields.larger[...] = larger
        fields.marks[...] = xp.packbits(magnitude > least)
        fields.minus[...] = xp.packbits(v[chosen] < 0)
        coding.write_indices(chosen, v.size, fields.positions)
        return append_count(payload, wire.nbytes - COUNT_BYTES, magnitude.size)

    def decode(self, payload: Array, out: Array, key: MessageKey) -> None:
        """Scatter `payload` into a zeroed `out` (b,); the count is read on the host."""
        xp = namespace(out)
        k = read_count(payload)
        rest = payload.size - _wire_format(out.size, out.dtype, k, 0).nbytes
        fields = _wire_format(out.size, out.dtype, k, rest // out.itemsize).views(payload)
        values = xp.empty(k, out.dtype)
        values[...] = fields.least
        values[xp.flatnonzero(xp.unpackbits(fields.marks))] = fields.larger
        values *= 1 - 2 * xp.unpackbits(fields.minus)[:k].astype(out.dtype)
        out[...] = 0 * fields.least  # NaN if v was not finite
        out[coding.read_indices(fields.positions, out.size, k)] = values


def _wire_format(b: int, dtype: Any, k: int, larger: int) -> WireFormat:
    """Return the wire format of `k` of `b` entries, `larger` of which exceed the minimum."""
    bits = ("uint8", ceil_div(k, 8))
    indices = ("uint8", coding.index_nbytes(b, k))
    return WireFormat(
        least=(dtype, 1),  # the smallest magnitude
        larger=(dtype, larger),  # the magnitudes above it
        marks=bits,  # which entries have those
        minus=bits,  # which entries are negative
        positions=indices,
        count=("uint8", COUNT_BYTES),
    )


def _saturation_threshold(magnitude: Array, k: int) -> Any:
    """Return u such that min(1, magnitude / u) sums to `k`; 0 if at most `k` are nonzero."""
    rest = magnitude[magnitude > 0]
    if rest.size <= k:
        return 0
    while True:
        unit = rest.sum() / k
        unsaturated = rest[rest < unit]
        saturated = rest.size - unsaturated.size
        if not 0 < saturated < k:
            return unit
        rest = unsaturated
        k = k - saturated


def _relative_magnitudes(v: Array) -> tuple[Array, Array]:
    """Return |v| / max |v|, whose sum cannot overflow, and that maximum."""
    xp = namespace(v)
    peak = max_abs(v) if v.size else xp.zeros((), v.dtype)
    scaled = xp.abs(v) / xp.where(peak > 0, peak, 1).astype(v.dtype)
    return xp.where(xp.isfinite(peak), scaled, 0), peak  # sample nothing if v is not finite
