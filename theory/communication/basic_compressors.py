"""The basic compressors as NumPy formulas along the last axis, with random draws as arguments."""

from typing import Any

import numpy as np

from theory.common.arrays import Floats


def top_k_mask(v: Floats, k: int) -> Any:
    """Return the mask of the k largest magnitudes; ties go to the lowest index."""
    magnitude = np.abs(v)
    threshold = np.sort(magnitude)[..., -k, None]
    mask = magnitude >= threshold
    # a tie: of the equal entries, keep only the first
    if np.count_nonzero(mask) > k * threshold.size:
        above = magnitude > threshold
        equal = magnitude == threshold
        mask = above | equal & (equal.cumsum(axis=-1) <= k - above.sum(axis=-1, keepdims=True))
    return mask


def random_k(v: Floats, k: int, mask: Any) -> Floats:
    """Keep the k entries of `mask`, scaled so that the result is unbiased."""
    return np.asarray(v * mask * (v.shape[-1] / k))


def qsgd(v: Floats, levels: int, dither: Floats, norm: Floats | None = None) -> Floats:
    """Round to multiples of norm / levels, unbiased for a uniform `dither` in [0, 1)."""
    unit = (np.sqrt(np.vecdot(v, v))[..., None] if norm is None else norm) / levels
    return np.asarray(unit * np.floor(v / np.where(unit > 0, unit, 1) + dither))


def scaled_sign(v: Floats) -> Floats:
    """Return the signs times the mean magnitude."""
    return np.asarray(np.copysign(np.abs(v).mean(axis=-1, keepdims=True), v))


def fp16(v: Floats) -> Floats:
    """Cast to float16 after scaling the largest magnitude into [2^14, 2^15) by a power of two."""
    power = 15 - np.frexp(np.abs(v).max(axis=-1, keepdims=True))[1]
    return np.asarray(np.ldexp(np.ldexp(v, power).astype(np.float16).astype(float), -power))


def inclusion_probabilities(magnitudes: Floats, total: int) -> Floats:
    """Return min(1, c magnitudes), with c such that the sum is `total`."""
    tails = np.cumsum(np.sort(magnitudes))[::-1][:total]
    return np.minimum(1, magnitudes * np.max((total - np.arange(total)) / tails))


def atomo(matrix: Floats, rank: int, uniform: float) -> Floats:
    """Keep the singular value s_i with the probability p_i = min(1, c s_i), divided by p_i."""
    if not np.isfinite(matrix).all():  # a run that has diverged; the SVD would raise
        return np.full_like(matrix, np.nan)

    left, values, right = np.linalg.svd(matrix, full_matrices=False)
    nonzero = np.count_nonzero(values)
    if nonzero <= rank:
        return matrix

    p = inclusion_probabilities(values[:nonzero], rank)
    drawn = np.diff(np.ceil(np.cumsum(p) - uniform), prepend=0)  # systematic sampling
    weights = drawn * values[:nonzero] / p
    return np.asarray(left[:, :nonzero] * weights @ right[:nonzero])
