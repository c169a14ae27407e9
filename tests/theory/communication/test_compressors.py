"""Compressor constants are proved, never violated, and attained where this is claimed."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory import symbols
from theory.communication.compressors import (
    ERROR_BOUNDS,
    FP16_ABSOLUTE_ERROR,
    FP16_RELATIVE_ERROR,
    ErrorBound,
)
from theory.communication.compressors.outcomes import (
    MOMENTS,
    adversarial_vectors,
    bound_failures,
    guaranteed_error,
    relative_errors,
)
from theory.testbed.compressor_constants import error_constants
from theory.testbed.recursions.compressed import compress


def error_bound(name: str, b: int, parameter: int) -> float:
    return guaranteed_error(ERROR_BOUNDS[name], b, parameter)


@pytest.mark.parametrize("name", ERROR_BOUNDS)
def test_constant_has_a_documented_proof_and_exact_moments(name: str) -> None:
    assert ERROR_BOUNDS[name].proof.__doc__
    assert set(MOMENTS) == set(ERROR_BOUNDS)


@pytest.mark.slow
@pytest.mark.parametrize("name", [x for x in ERROR_BOUNDS if x not in ("identity", "fp16", "bf16")])
def test_a_wrong_constant_is_rejected(name: str) -> None:
    """Negative control: an error bound that is halved, too loose or unproved."""
    right = ERROR_BOUNDS[name]
    half = right.value / 2 if right.unbiased else (1 + right.value) / 2
    assert any("violated" in why for why in bound_failures(name, replace(right, value=half)))
    loose = 2 * right.value if right.unbiased else right.value / 2
    wrong = bound_failures(name, replace(right, value=loose))
    assert any("not attained" in why for why in wrong) is bool(right.attained_by)
    assert "not proved" in bound_failures(name, replace(right, proof=lambda: False))


@pytest.mark.slow
@pytest.mark.parametrize("name", ERROR_BOUNDS)
def test_a_proof_gives_its_own_constant_and_no_better_one(name: str) -> None:
    right = ERROR_BOUNDS[name]
    gain = sp.Rational(-1 if right.unbiased else 1, 10**9)
    assert right.proof()
    assert not replace(right, value=right.value + gain).proof()


def test_a_looser_constant_follows_from_the_same_proof() -> None:
    assert replace(ERROR_BOUNDS["natural"], value=sp.Rational(1, 4)).proof()
    assert not replace(ERROR_BOUNDS["natural"], value=sp.Rational(1, 9)).proof()


def test_a_constant_that_fails_only_on_long_vectors_is_not_proved() -> None:
    b, s = symbols.b, symbols.s
    value = sp.Min(b / (4 * s**2), sp.sqrt(b) / (2 * s))
    assert not replace(ERROR_BOUNDS["qsgd, s > 1"], value=value).proof()


def test_a_biased_compressor_is_rejected() -> None:
    wrong = ErrorBound(True, ERROR_BOUNDS["topk"].value, "", lambda: True)
    assert any("biased" in why for why in bound_failures("topk", wrong))


@pytest.mark.slow
def test_random_search_stays_below_the_qsgd_bound() -> None:
    """Hill climbing from random vectors approaches the bound and never exceeds it."""
    rng = np.random.default_rng(3)
    for b, s in ((4, 2), (16, 2), (16, 4)):
        x, best = rng.random((200, b)), np.zeros(200)
        for _ in range(300):
            other = np.abs(x + rng.normal(scale=0.1, size=x.shape))
            found = relative_errors("qsgd, s > 1", other, s)
            x = np.where((found > best)[:, None], other, x)
            best = np.maximum(best, found)
        bound = error_bound("qsgd, s > 1", b, s)
        assert 0.6 * bound < best.max() <= bound + 1e-12


@pytest.mark.parametrize(
    ("name", "run", "k"),
    [("topk", "topk", 3), ("sign", "sign", 0), ("randk", "randk", 3), ("identity", "identity", 0)]
    + [("qsgd, s = 1", "qsgd", 1), ("qsgd, s > 1", "qsgd", 4)],
)
def test_trials_use_the_proved_constants(name: str, run: str, k: int) -> None:
    for b in (3, 10, 100):
        claimed = error_constants(run, k, b)["omega" if ERROR_BOUNDS[name].unbiased else "delta"]
        assert claimed == pytest.approx(ERROR_BOUNDS[name].at(b=b, k=k, s=k), rel=1e-14)


def test_one_level_qsgd_bound_is_at_most_the_general_bound() -> None:
    for b in (1, 2, 4, 100):
        assert error_bound("qsgd, s = 1", b, 1) <= error_bound("qsgd, s > 1", b, 1) + 1e-12


def test_sign_error_is_determined_by_the_l1_and_l2_norms() -> None:
    x = adversarial_vectors(8, 2, np.random.default_rng(4))
    kept = np.abs(x).sum(axis=1) ** 2 / (8 * (x**2).sum(axis=1))
    np.testing.assert_allclose(relative_errors("sign", x, 0), 1 - kept, atol=1e-12)
    assert kept.min() == pytest.approx(1 / 8)


@pytest.mark.parametrize(
    ("name", "drawn", "parameter"), [("randk", "randk", 2), ("qsgd, s > 1", "qsgd", 2)]
)
def test_sampled_compression_matches_the_exact_moments(
    name: str, drawn: str, parameter: int
) -> None:
    """The randomized compressors of the recursions have the exact mean and squared error."""
    rng = np.random.default_rng(5)
    x = rng.standard_normal(6)
    decoded = compress(drawn, parameter, np.broadcast_to(x, (40_000, 6)), rng.random((40_000, 6)))
    mean, loss = MOMENTS[name](x[None], parameter)
    np.testing.assert_allclose(decoded.mean(axis=0), mean[0], atol=0.03)
    assert ((decoded - x) ** 2).sum(axis=1).mean() == pytest.approx(loss[0], rel=0.02)


# --- half precision -------------------------------------------------------------------------------


def test_fp16_rounding_error_at_every_midpoint() -> None:
    """Rounding is worst midway between adjacent values: HALF/(1 + HALF), or TINY."""
    halves = np.arange(0x7C00, dtype=np.uint16).view(np.float16).astype(np.float64)
    between = (halves[:-1] + halves[1:]) / 2
    moved = np.abs(between.astype(np.float16).astype(np.float64) - between)
    normal = between > 2.0**-14
    worst = float(FP16_RELATIVE_ERROR / (1 + FP16_RELATIVE_ERROR))
    assert (moved[normal] / between[normal]).max() == pytest.approx(worst, rel=1e-12)
    assert worst < float(FP16_RELATIVE_ERROR)
    assert moved[~normal].max() == float(FP16_ABSOLUTE_ERROR)


def test_fp16_error_bound_is_nearly_attained() -> None:
    x = np.full((1, 64), 1 + 2.0**-11)
    bound = error_bound("fp16", 64, 1)
    assert 0.99 * bound < relative_errors("fp16", x, 0)[0] <= bound


@pytest.mark.parametrize("size", [1e-9, 1e9])
def test_fp16_needs_a_common_scale(size: float) -> None:
    """Negative control: unscaled values underflow to zero or overflow to infinity."""
    x = np.full((1, 4), size)
    with np.errstate(over="ignore"):
        plain = x.astype(np.float16).astype(np.float64)
    error = ((plain - x) ** 2).sum() / (x**2).sum()
    assert not error < 1
    assert relative_errors("fp16", x, 0)[0] <= error_bound("fp16", 4, 1)
