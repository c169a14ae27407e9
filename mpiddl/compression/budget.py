"""Error budget: compress each message as much as a bound on its relative error allows.

Source  Wangni, Wang, Liu & Zhang, "Gradient sparsification for communication-efficient distributed
        optimization", NeurIPS 2018, problem (5): minimum density for a given variance.
        arXiv:1710.09854
Paper   C(v) = D_s(v) with the least s such that |D_s(v) - v|^2 <= a |v|^2
Notation
        a: `lost`
        D_s: `inner` with its parameter s times 1, 2, 4, .., and finally identity, as in
            ``budget:0.1*topk:0.001``, ``budget:0.1*qsgd:1``
Cost    that of D_s, plus a selector byte; a binary search over the candidates
Quality contractive, delta = 1 - a
Differs from the paper: the budget applies to the realized error rather than its expectation, so the
result is biased. If the error of D_s can grow with s, as for ``topk:r*sign``, the selected s may
not be minimal.
"""

from dataclasses import dataclass
from functools import cached_property
from math import sqrt

from mpiddl.arrays import Array, l2_norm, namespace, on_host
from mpiddl.compression import Compressor, Contractive, MessageKey, compressors
from mpiddl.compression.base import IF_INNER_KEEPS_ZEROS
from mpiddl.compression.identity import Identity
from mpiddl.compression.wrappers import AdaptiveWrapper, require_number, scale_parameter
from mpiddl.system.validation import check_interval

MAX_CANDIDATES = 16  # up to 2^15 times the initial parameter


@compressors.register("budget")
@dataclass(frozen=True)
class ErrorBudget(AdaptiveWrapper):
    """Select the strongest compression whose squared error is at most `lost` |v|^2.

    `inner` is the coarsest candidate; its numeric parameter must increase its accuracy.
    """

    lost: float = 0.1

    keeps_scale = True
    keeps_zeros = IF_INNER_KEEPS_ZEROS
    stalls_under_adam = False

    def __post_init__(self) -> None:
        example = f"budget:0.1*{self.inner}"
        check_interval(self.lost, "(0, 1)", "budget requires a relative squared error", example)
        require_number(self.inner, "budget")

    @cached_property
    def delegates(self) -> tuple[Compressor, ...]:
        """The candidate compressors from coarsest to finest, ending with identity."""
        candidates = (scale_parameter(self.inner, 2**step) for step in range(MAX_CANDIDATES))
        return *(compressor for compressor in candidates if compressor != Identity()), Identity()

    def error_bound(self, b: int) -> Contractive:
        """Return delta = 1 - a."""
        return Contractive(1 - self.lost)

    def encode(self, v: Array, payload: Array, key: MessageKey) -> int:
        """Encode `v` (b,) with the first candidate that meets the budget."""
        first = 0
        last = len(self.delegates) - 1 if v.size else 0
        limit = sqrt(self.lost) * l2_norm(v) if v.size else 0

        # Bisect the candidates.
        while first < last:
            middle = (first + last) // 2
            used = self.encode_with(middle, v, payload, key)
            encoded = payload[: used - 1]  # without the selector byte
            within = self._error(middle, encoded, v, key) <= limit  # False for NaN
            if on_host(within.reshape(1))[0]:
                last = middle
            else:
                first = middle + 1

        return self.encode_with(last, v, payload, key)

    def _error(self, index: int, payload: Array, v: Array, key: MessageKey) -> Array:
        """Return the distance of `v` (b,) from the `payload` of the candidate at `index`."""
        decoded = namespace(v).empty_like(v)
        self._codecs[index].decode(payload, decoded, key)
        decoded -= v
        return l2_norm(decoded)
