"""The compressors as formulas on dense vectors, without payloads or communication.

A definition maps the inputs v (T, n, b) of T messages of n workers to the decompressed messages
C(v) of the same shape. `streams(t, i, layer)` is the random generator of worker i for message t,
or with i = None the one that workers share. Inputs must have no zeros or ties, and b is a square.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from math import ceil, isqrt
from statistics import NormalDist
from typing import Any

import numpy as np

from theory.common.choices import SCALED_SIGN
from theory.communication.basic_compressors import (
    atomo,
    inclusion_probabilities,
    qsgd,
    random_k,
    top_k_mask,
)
from theory.communication.compressors.outcomes import MOMENTS

type Array = Any
INNER_RATIO = 0.05  # wrappers are defined around top-k of this ratio; per-layer around random-k


@dataclass(frozen=True)
class DefinitionContext:
    """A compressor's options by name, and its random streams."""

    options: Mapping[str, Any]
    streams: Callable[[int, int | None, int], np.random.Generator]
    updates: Array = None  # under error feedback, the inputs without the residual


type Definition = Callable[[Array, DefinitionContext], Array]
type Options = Mapping[str, Any]
type Random = np.random.Generator


def _entries_kept(ratio: float, b: int) -> int:
    return min(b, max(1, ceil(ratio * b - 1e-9)))


def _topk_mask(v: Array, ratio: float) -> Array:
    return top_k_mask(v, _entries_kept(ratio, v.shape[-1]))


def _topk(v: Array, ratio: float) -> Array:
    return v * _topk_mask(v, ratio)


def _keep_above(v: Array, threshold: float) -> Array:
    """Keep the magnitudes that reach the threshold, and at least the largest."""
    return v * (abs(v) >= min(threshold, abs(v).max()))


def _block_maxima(v: Array, size: int) -> Array:
    """Return, for each entry, the largest magnitude in its block of `size` entries."""
    entries = np.arange(v.shape[-1])
    return np.maximum.reduceat(abs(v), entries[::size], axis=-1)[..., entries // size]


def _matrix(v: Array) -> Array:
    return v.reshape(*v.shape[:-1], isqrt(v.shape[-1]), -1)


def _stateless(rule: Callable[[Array, Options, Random], Array], shared: bool = False) -> Definition:
    """Return the definition that applies `rule` to each message (b,) separately."""

    def definition(v: Array, context: DefinitionContext) -> Array:
        result = np.empty_like(v)
        is_shared = shared or context.options.get("mask") == "shared"
        for t, i in np.ndindex(v.shape[:2]):
            rng = context.streams(t, None if is_shared else i, 0)
            result[t, i] = rule(v[t, i], context.options, rng)
        return result

    return definition


def _deterministic(name: str, parameter: Callable[[Options, int], Any]) -> Definition:
    """Return the definition from the exact mean, which is the only outcome."""
    return _stateless(
        lambda v, options, _: MOMENTS[name](v[None], parameter(options, v.size))[0][0]
    )


# --- Quantizers ---


def _stochastic_round(v: Array, low: Array, high: Array, rng: Random) -> Array:
    """Round each magnitude to `low` or `high`, with probabilities that make it unbiased."""
    up = rng.random(v.size) < (abs(v) - low) / (high - low)
    return np.sign(v) * np.where(up, high, low)


def _natural(v: Array, options: Options, rng: Random) -> Array:
    """Round at random to an adjacent power of two."""
    low = 2 ** np.floor(np.log2(abs(v)))
    return _stochastic_round(v, low, 2 * low, rng)


def _dithering(v: Array, options: Options, rng: Random) -> Array:
    """Round |v_j| / |v| at random to an adjacent one of 0, 2^(1 - levels), ..., 1/2, 1."""
    levels = np.linalg.norm(v) * np.array([0, *2.0 ** np.arange(1 - options["levels"], 1)])
    upper = np.searchsorted(levels, abs(v))
    return _stochastic_round(v, levels[upper - 1], levels[upper], rng)


def _qsgd(v: Array, options: Options, rng: Random) -> Array:
    bucket = np.arange(v.size) // (options["bucket"] or v.size)
    norms = np.sqrt(np.bincount(bucket, v * v))[bucket]
    return qsgd(v, options["levels"], rng.random(v.size), norms)


def _terngrad(v: Array, context: DefinitionContext) -> Array:
    """Round at random to -1, 0 or 1 times the largest magnitude, the own or that of all workers."""
    scale = abs(v).max(axis=(1, 2) if context.options["scale"] == "shared" else 2, keepdims=True)
    if bucket := context.options.get("bucket"):
        scale = _block_maxima(v, bucket)
    rounded = _stateless(lambda u, _, rng: np.floor(u + rng.random(u.size)))
    return scale * rounded(v / scale, context)


# --- Sparsifiers ---


def _mask(b: int, k: int, rng: Random) -> Array:
    return np.isin(np.arange(b), rng.choice(b, k, replace=False, shuffle=False))


def _randk(v: Array, options: Options, rng: Random) -> Array:
    k = _entries_kept(options["ratio"], v.size)
    return random_k(v, k, _mask(v.size, k, rng))


def _bernoulli(v: Array, options: Options, rng: Random) -> Array:
    """Keep each entry with the probability `ratio`, scaled so that the result is unbiased."""
    b = v.size
    p = options["ratio"]
    expected_count = b * p + (1 - p) ** b  # an empty message gets one entry
    return v * _mask(b, max(1, rng.binomial(b, p)), rng) * b / expected_count


def _optimal_sampling(v: Array, options: Options, rng: Random) -> Array:
    """Keep entry j with the probability p_j = min(1, c |v_j|), divided by p_j."""
    p = inclusion_probabilities(abs(v), _entries_kept(options["ratio"], v.size))
    return v / p * (rng.random(v.size) < p)


def _sampled_threshold(v: Array, options: Options, rng: Random) -> Array:
    """Estimate top-k's threshold from m random entries, and keep at most k that reach it."""
    ratio = options["ratio"]
    m = ceil(options["sample"] * v.size)
    threshold = np.sort(abs(v[rng.integers(v.size, size=m)]))[-_entries_kept(ratio, m)]
    return v if _entries_kept(ratio, v.size) == v.size else _topk(_keep_above(v, threshold), ratio)


def _gaussiank(v: Array, options: Options, rng: Random) -> Array:
    """Take the threshold from a fitted normal distribution, and correct it up to three times."""
    k = _entries_kept(options["ratio"], v.size)
    threshold = NormalDist(abs(v.mean()), v.std()).inv_cdf(1 - options["ratio"] / 2)
    for _ in range(3):
        count = np.count_nonzero(_keep_above(v, threshold))
        if 3 * count < 2 * k:
            threshold *= 0.5
        elif 3 * count > 4 * k:
            threshold *= 1.5

    kept = _keep_above(v, threshold)
    is_near_k = 3 * abs(np.count_nonzero(kept) - k) <= k
    return kept if is_near_k and k < v.size else _topk(v, options["ratio"])


def _adacomp(v: Array, context: DefinitionContext) -> Array:
    """Keep the entries that reach their bin's maximum, now or after one more such update."""
    updates = v if context.updates is None else context.updates
    maxima = _block_maxima(v, context.options["size"])
    return v * ((abs(v + updates) >= maxima) | (abs(v) == maxima))


def _variance_gated(v: Array, context: DefinitionContext) -> Array:
    # An entry is sent once its square exceeds `times` the decayed sum of its squared increments.
    result = np.empty_like(v)
    squares = 0.0 * v[0]
    unsent = 0.0 * v[0]
    for t, r in enumerate(v):
        squares = squares + (r - unsent) ** 2
        sent = (r**2 > context.options["times"] * squares) | _topk_mask(r, 0)
        result[t] = r * sent
        unsent = r * ~sent
        squares = 0.999 * squares * ~sent
    return result


# --- Sparsifiers whose workers select the entries together ---


def _gtopk(v: Array, context: DefinitionContext) -> Array:
    """Add the workers' top k in pairs along a tree, and take the top k after each addition."""
    ratio = context.options["ratio"]
    n = v.shape[1]
    sent = _topk(v, ratio)
    sums = _topk(v, ratio)
    for distance in 2 ** np.arange((n - 1).bit_length()):
        for i in range(0, n - distance, 2 * distance):
            both = sums[:, i] + sums[:, i + distance]
            sums[:, i] = _topk(both, ratio)
            sent[:, i] -= both - sums[:, i]  # what a merge drops stays with the merging worker
    return sent * (sums[:, :1] != 0)


def _oktopk(v: Array, context: DefinitionContext) -> Array:
    """Keep a worker's top k where the sum of all reaches a threshold, renewed every 32 messages."""
    ratio = context.options["ratio"]
    magnitudes = abs(_topk(v, ratio).sum(axis=1, keepdims=True))
    thresholds = np.sort(magnitudes)[..., -_entries_kept(ratio, v.shape[2]), None]
    return _topk(v, ratio) * (magnitudes >= thresholds[np.arange(len(v)) // 32 * 32])


def _scalecom(v: Array, context: DefinitionContext) -> Array:
    """Keep, on all workers, the entries that are the top k of worker t mod n."""
    t = np.arange(len(v))
    return v * _topk_mask(v[t, t % v.shape[1]], context.options["ratio"])[:, None]


def _countsketch(v: Array, context: DefinitionContext) -> Array:
    """Keep the entries that are the top k of the mean, as a count sketch estimates it."""
    options = context.options
    b = v.shape[2]
    columns = options["columns"] * _entries_kept(options["ratio"], b)
    block = np.arange(b) // columns
    shape = (options["rows"], ceil(b / columns))

    # Each row of the sketch adds every entry, with a random sign, into one of its columns.
    estimates = np.empty((len(v), b))
    for t, mean in enumerate(v.mean(axis=1)):
        rng = context.streams(t, None, 0)  # each message has its own hashes
        hashes = (np.arange(b) + rng.integers(columns, size=shape)[:, block]) % columns
        signs = rng.choice([-1.0, 1.0], size=shape)[:, block]
        sketch = signs[..., None] * (hashes[..., None] == np.arange(columns))  # (rows, b, columns)
        estimates[t] = np.median(mean[None] @ sketch @ sketch.mT, axis=0)
    return v * _topk_mask(estimates, options["ratio"])[:, None]


# --- Low rank: the rank must be less than half the matrix's side ---


def _random_projection(v: Array, options: Options, rng: Random) -> Array:
    """Project the matrix M onto the columns of M Q, for a Gaussian Q with `rank` columns."""
    m = _matrix(v)
    p = m @ rng.standard_normal((options["rank"], len(m))).T
    return (p @ np.linalg.pinv(p) @ m).ravel()


def _atomo(v: Array, options: Options, rng: Random) -> Array:
    return atomo(_matrix(v), options["rank"], rng.random()).ravel()


def _gradiveq(v: Array, context: DefinitionContext) -> Array:
    """Send one message in `every` whole; project the rest on its mean's top singular vectors."""
    m = _matrix(v).copy()
    every = context.options["every"]
    for t in range(0, len(m), every):
        q = np.linalg.svd(m[t].mean(axis=0))[2][: context.options["rank"]]
        m[t + 1 : t + every] = m[t + 1 : t + every] @ q.T @ q
    return m.reshape(v.shape)


# --- Wrappers ---


def _after_dense_start(v: Array, context: DefinitionContext) -> Array:
    first = context.options["messages"]
    return np.concatenate((v[:first], _topk(v[first:], INNER_RATIO)))


def _warmup(v: Array, context: DefinitionContext) -> Array:
    options = context.options
    # There are `steps` stages of `messages` messages; each divides the ratio by `by`.
    stages = np.maximum(options["steps"] - np.arange(len(v)) // options["messages"], 0)
    return np.array([*map(_topk, v, INNER_RATIO * float(options["by"]) ** stages)])


def _error_budget(v: Array, options: Options, rng: Random) -> Array:
    """Double top-k's ratio until the relative squared error is at most the option `lost`."""
    ratio = INNER_RATIO
    max_relative_error2 = options["lost"]
    while np.sum((v - _topk(v, ratio)) ** 2) > max_relative_error2 * (v @ v):
        ratio *= 2
    return _topk(v, ratio)


def _accordion(v: Array, context: DefinitionContext) -> Array:
    options = context.options
    norms = np.linalg.norm(v if context.updates is None else context.updates, axis=2)
    # Send `by` times as many entries, except after two windows of nearly equal total norm.
    result = _topk(v, INNER_RATIO * options["by"])
    window = options["messages"]
    for t in range(2 * window, len(v), window):
        before, last = norms[t - 2 * window : t].reshape(2, window, -1).sum(axis=1)
        steady = abs(last - before) <= options["change"] * before
        result[t : t + window, steady] = _topk(v[t : t + window, steady], INNER_RATIO)
    return result


def _per_layer(v: Array, context: DefinitionContext) -> Array:
    """Apply random-k to the rows of the matrix, which are the layers."""
    m = _matrix(v).copy()
    for t, i, layer in np.ndindex(m.shape[:3]):
        rng = context.streams(t, i, layer)
        m[t, i, layer] = _randk(m[t, i, layer], {"ratio": INNER_RATIO}, rng)
    return m.reshape(v.shape)


def _clip(v: Array, options: Options, rng: Random) -> Array:
    limit = options["width"] * np.sqrt(np.mean(v * v))
    return _topk(np.clip(v, -limit, limit), INNER_RATIO)


DEFINITIONS: dict[str, Definition] = {
    **{x: _deterministic(x, lambda *_: 0) for x in ("fp16", "bf16", "onebit", SCALED_SIGN)},
    "int8": _deterministic("int8", lambda options, b: options["block"]),
    "sketchml": _deterministic("sketchml", lambda options, b: options["levels"]),
    "threelc": _deterministic("threelc", lambda options, b: 4 * options["sparsity"]),
    "natural": _stateless(_natural),
    "dithering": _stateless(_dithering),
    "qsgd": _stateless(_qsgd),
    "elias": _stateless(_qsgd),
    "terngrad": _terngrad,
    "topk": lambda v, context: _topk(v, context.options["ratio"]),
    "threshold": _deterministic("threshold", lambda options, b: options["least"]),
    "adacomp": _adacomp,
    "binary": _deterministic("binary", lambda options, b: _entries_kept(options["ratio"], b)),
    "randk": _stateless(_randk),
    "bernoulli": _stateless(_bernoulli),
    "optimal": _stateless(_optimal_sampling),
    "sampled": _stateless(_sampled_threshold),
    "gaussiank": _stateless(_gaussiank),
    "variance": _variance_gated,
    "gtopk": _gtopk,
    "oktopk": _oktopk,
    "scalecom": _scalecom,
    "countsketch": _countsketch,
    "factors": _stateless(_random_projection, shared=True),
    "atomo": _stateless(_atomo),
    "gradiveq": _gradiveq,
    "after": _after_dense_start,
    "warmup": _warmup,
    "budget": _stateless(_error_budget),
    "accordion": _accordion,
    "each": _per_layer,
    "clip": _stateless(_clip),
}
