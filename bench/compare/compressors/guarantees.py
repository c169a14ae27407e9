"""A compressor's stated error constant and message size, checked against measurements.

Constants are compared with the worst error on adversarial vectors, and sizes with the formulas of
`theory` and an entropy lower bound. The error constant bounds E|C(v) - v|^2 / |v|^2: by omega if
the compressor C is unbiased, and by 1 - delta if it is a contraction.
"""

from math import lgamma, log, nan
from typing import Any

import numpy as np

from bench.compare.compressors.costs import SIMULATED_RANKS, amortized, as_allreduce_size
from bench.harness.predict import averaging_cost, formula_parameters, payload_size
from mpiddl.compression import Compressor, Contractive, MessageKey, Unbiased
from mpiddl.compression.wrappers import AdaptiveWrapper, StagedWrapper
from mpiddl.errors import ConfigurationError
from theory.communication.compressors.outcomes import adversarial_vectors
from theory.communication.cost import ALLREDUCE, WITH_REFRESH
from theory.communication.wire import DATA_DEPENDENT, PAYLOAD_BYTES

ENTRIES = 100  # length of the test vectors
# The largest relative standard error that is accepted, and the sample sizes tried to reach it.
MAX_STANDARD_ERROR = 0.05
DRAWS = (20, 400)
AFTER_WARM_UP = 10**6  # a message index beyond any compressor's warm-up
KINDS = {Unbiased: "unbiased", Contractive: "contraction"}


def _error_bound(compressor: Compressor) -> Unbiased | Contractive | None:
    try:
        return compressor.error_bound(ENTRIES)
    except ConfigurationError:  # it has no guarantee
        return None


def guarantee_kind(compressor: Compressor) -> str:
    """Return "unbiased", "contraction" or "neither"."""
    return KINDS.get(type(_error_bound(compressor)), "neither")


def stated_constant(compressor: Compressor) -> float | None:
    """Return omega for an unbiased compressor, delta for a contraction, and otherwise None."""
    bound = _error_bound(compressor)
    return bound.omega if isinstance(bound, Unbiased) else getattr(bound, "delta", None)


def round_trip(compressor: Compressor, x: Any, draw: int = 0) -> tuple[Any, Any]:
    """Round-trip `x` (b,); return the decoded vector and the payload, uint8 (nbytes,)."""
    payload = np.zeros(compressor.wire_format(x.size, x.dtype).nbytes, np.uint8)
    key = MessageKey(0, 0, 0, AFTER_WARM_UP + draw)
    out = np.empty_like(x)
    nbytes = compressor.encode(x, payload, key)
    compressor.decode(payload[:nbytes], out, key)
    return out, payload[:nbytes]


def measured_constant(compressor: Compressor) -> float:
    """Return the largest omega or smallest delta observed on adversarial vectors.

    The relative squared error is averaged over messages. A vector counts only if the standard error
    of that mean is at most 5%.
    """
    rows = adversarial_vectors(ENTRIES, 4, np.random.default_rng(0))
    relative_errors = []
    for x in np.concatenate((rows[:10], rows[-4:])):
        errors: list[float] = []
        for draws in DRAWS:
            for draw in range(len(errors), draws):
                decoded, _ = round_trip(compressor, x, draw)
                errors.append(((decoded - x) ** 2).sum())
            mean = np.mean(errors)
            if np.std(errors) <= MAX_STANDARD_ERROR * mean * np.sqrt(draws):
                relative_errors.append(float(mean / (x**2).sum()))
                break

    worst = max(relative_errors, default=nan)
    return 1 - worst if guarantee_kind(compressor) == "contraction" else worst


COLLECTIVES = ALLREDUCE["halving_doubling"], "bruck"  # as used by `measure_average`


def predicted_bytes(compressor: Any, decoded: Any, payload: Any) -> float | None:
    """Return the predicted bytes for the vector `decoded` (b,), or None without a formula.

    For a linear compressor this is the traffic of one average, as in `MeasuredAverage`. An adaptive
    compressor records its choice in the last byte of `payload`.
    """
    while isinstance(compressor, StagedWrapper):  # use its final stage
        compressor = compressor.inner
    if isinstance(compressor, AdaptiveWrapper):
        chosen = predicted_bytes(compressor.delegates[payload[-1]], decoded, payload[:-1])
        return None if chosen is None else chosen + 1

    if compressor.name in WITH_REFRESH:  # a periodic, more expensive message
        parameters = formula_parameters(compressor, decoded.itemsize)
        formula = WITH_REFRESH[compressor.name]
        means = formula(*COLLECTIVES, SIMULATED_RANKS, decoded, decoded.itemsize, **parameters)
        return as_allreduce_size(amortized(compressor, *(mean.bytes for mean in means)))
    if compressor.allreducible:
        cost = averaging_cost(compressor, decoded.size, decoded.itemsize, SIMULATED_RANKS)
        return None if cost is None else as_allreduce_size(cost.bytes)

    if compressor.name in PAYLOAD_BYTES:  # the size depends only on the length
        return payload_size(compressor, decoded.itemsize)(decoded.size)
    if compressor.name not in DATA_DEPENDENT:
        return None
    # The formula takes integer levels; the smallest nonzero one is 1.
    if compressor.name == "elias":
        decoded = np.rint(decoded / np.abs(decoded[decoded != 0]).min())
    parameters = formula_parameters(compressor, decoded.itemsize)
    return DATA_DEPENDENT[compressor.name](decoded, decoded.itemsize, **parameters)


def entropy(decoded: Any, nbytes: float) -> float | None:
    """Return a lower bound on the bits per entry needed to encode the vector `decoded` (b,).

    The positions of k nonzero entries take log2 C(b, k) bits. Their values take their empirical
    entropy, or their full width if few repeat. Returns None if the actual size `nbytes` is
    smaller, which means that the receiver has side information.
    """
    b = decoded.size
    nonzero = decoded[decoded != 0]
    position_bits = (lgamma(b + 1) - lgamma(nonzero.size + 1) - lgamma(b - nonzero.size + 1)) / log(
        2
    )

    _, counts = np.unique(nonzero, return_counts=True)
    if counts.size > nonzero.size / 8:
        value_bits = 8.0 * nonzero.nbytes
    else:
        value_bits = float((counts * np.log2(nonzero.size / counts)).sum())

    bits = position_bits + value_bits
    return bits / b if bits <= 8 * nbytes else None
