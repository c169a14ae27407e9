"""Compressed SGD: compression error, checks on runs and theorems."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from tests.theory.trial_checks import broken, checks
from theory.catalogue import THEOREMS
from theory.catalogue.shared.lemmas import COMPRESSION_ERROR, NOISE, drop_noise
from theory.common.positivity import Domain
from theory.proof.derivation import Proof, ProofError
from theory.proof.forms import Inequality, Scalar, Vector, inner
from theory.proof.lyapunov import define_lyapunov
from theory.symbols import symbol
from theory.testbed import algorithms
from theory.testbed.compressor_constants import empirical_delta, error_constants
from theory.testbed.exact.moments import has_exact_moments, moments
from theory.testbed.exact.noise import random_k_moments
from theory.testbed.recursions.compressed import OVERSCALE, compress
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import NegativeControl, Trial
from theory.theorem import Theorem

n, T, gam, L, mu, delta = (symbol(x) for x in ("n", "T", "gam", "L", "mu", "delta"))
R2, sigma2, omega, Delta = (symbol(x) for x in ("R2", "sigma2", "omega", "Delta"))

RANDK = Trial("qsgd-nonconvex", "spec", 4, 60, 0.2, {"zeta2": 1.0}, compressor="randk", k=3)
RANDK = replace(RANDK, residual_weight=0)
EF21 = Trial("ef21", "nc", 4, 100, 0.25, {"sigma2": 0.0, "zeta2": 1.0}, compressor="topk", k=5)
EF21 = replace(EF21, algorithm=algorithms.MeanGradient(1.0), seeds=2)


# --- compressors ----------------------------------------------------------------------------------


@pytest.mark.parametrize(("name", "k"), [("randk", 3), ("randk", 10), ("qsgd", 1), ("qsgd", 4)])
def test_compressor_is_unbiased_with_the_stated_variance(name: str, k: int) -> None:
    rng = np.random.default_rng(0)
    p = np.ones(10) if name == "qsgd" and k == 1 else rng.standard_normal(10)
    decoded = compress(name, k, np.broadcast_to(p, (40_000, 10)), rng.random((40_000, 10)))
    error = decoded.mean(axis=0) - p
    assert np.all(np.abs(error) <= 5 * decoded.std(axis=0) / 200 + 1e-12)
    variance = float(((decoded - p) ** 2).sum(axis=1).mean() / (p @ p))
    stated = error_constants(name, k, 10)["omega"]
    assert variance <= stated * 1.03 + 1e-12
    if name == "randk" or k == 1:  # attained: by every vector, or by equal magnitudes
        assert variance == pytest.approx(stated, rel=0.03, abs=1e-12)


def test_qsgd_outputs_levels_and_randk_keeps_k_entries() -> None:
    rng = np.random.default_rng(1)
    p, u = rng.standard_normal((50, 8)), rng.random((50, 8))
    levels = compress("qsgd", 3, p, u) * 3 / np.linalg.norm(p, axis=1, keepdims=True)
    np.testing.assert_allclose(levels, np.round(levels), atol=1e-12)
    assert np.all(np.count_nonzero(compress("randk", 3, p, u), axis=1) == 3)
    assert not compress("qsgd", 3, np.zeros((1, 8)), u[:1]).any()
    np.testing.assert_allclose(compress("loud", 3, p), OVERSCALE * compress("topk", 3, p))


@pytest.mark.slow
@pytest.mark.parametrize("masks", ["own", "shared"])
def test_exact_randk_moments_match_simulation(masks: str) -> None:
    trial = replace(RANDK, masks=masks, seeds=400)
    assert has_exact_moments(trial)
    squares = simulate(trial).virtual_iterates ** 2
    exact = random_k_moments(trial, trial.oracle())
    error = squares.std(axis=0) / np.sqrt(trial.seeds)
    assert np.all(np.abs(squares.mean(axis=0) - exact) <= 5 * error + 1e-12)
    assert moments(trial).perturbation.max() == 0


def test_exact_randk_moments_require_the_plain_recursion() -> None:
    for change in (
        {"noise": "shared"},
        {"compressor": "qsgd"},
        {"residual_weight": 1},
        {"algorithm": algorithms.Server(), "staleness": 1},
        {"problem": "nc"},
    ):
        assert not has_exact_moments(replace(RANDK, options={}, **change))


# --- checks ---------------------------------------------------------------------------------------


def test_shared_mask_fails_the_compression_check() -> None:
    noiseless = replace(RANDK, options={"sigma2": 0.0})
    assert broken(noiseless) == set()
    assert "independent_compression" in broken(replace(noiseless, masks="shared"))


def test_biased_compression_is_detected() -> None:
    """Messages are scaled down, restricted to fixed coordinates, or shifted."""
    run = simulate(RANDK)
    same = np.where(np.arange(10) < 3, 10 / 3 * run.gradients, 0.0)
    for decoded in (0.5 * run.decompressed, same, run.decompressed + 0.7):
        found = broken(RANDK, replace(run, decompressed=decoded))
        assert found & {"compression_orthogonal", "independent_compression"}


def test_understated_omega_fails_the_compression_check() -> None:
    assert "compression_variance" in broken(RANDK, omega=1.5)


def test_ef21_faults_fail_the_contraction_check() -> None:
    assert broken(EF21) == set()
    assert broken(EF21, delta=0.9) >= {"contraction"}
    control = NegativeControl("", "", {"algorithm": algorithms.MeanGradient(0.0)})
    assert broken(replace(EF21, control=control)) >= {"contraction", "derived"}


def test_understated_smoothness_is_detected() -> None:
    assert broken(EF21, Ltil=0.5) >= {"smooth_on_average"}


def test_decompressed_messages_must_be_recorded() -> None:
    assert "identity" in broken(RANDK, replace(simulate(RANDK), decompressed=None))


def test_measured_delta_exceeds_the_worst_case() -> None:
    """The tighter bound that results still holds."""
    trial = Trial("ef-sgd-nonconvex", "nc", 4, 100, 0.1, compressor="topk", k=3)
    measured = empirical_delta(simulate(trial), trial.step_sizes())
    assert trial.values()["delta"] == 0.3 < measured < 1

    stated, found = (checks(replace(trial, use_empirical_delta=x)) for x in (False, True))
    assert stated["bound"].value < 0.6 * found["bound"].value
    assert all(check.ok for check in found.values())
    assert "contraction" in broken(trial, delta=measured + 0.2)


# --- theorems -------------------------------------------------------------------------------------


def below(theorem: Theorem, conditions: tuple[sp.Rel, ...], larger: sp.Expr) -> bool:
    """Whether `conditions` are enough for `theorem`, and its bound is at most `larger` there."""
    domain = Domain(conditions)
    enough = all(domain.implies(condition) for condition in theorem.conditions)
    return enough and domain.nonnegative(larger - theorem.bound.subs(symbol("zeta2"), 0))


def test_bounds_are_below_simpler_ones() -> None:
    short = (sp.Le(gam, delta / (10 * L)),)
    rest = 8 * gam**2 * L * (1 - delta) * sigma2 / delta
    convex = 2 * R2 / (gam * T) + 2 * gam * sigma2 / n + rest
    assert below(THEOREMS["ef-sgd-convex"], short, convex)
    assert not below(THEOREMS["ef-sgd-convex"], short, convex / 5)
    assert not below(THEOREMS["ef-sgd-convex"], (gam * L <= 1,), convex)
    noise = 2 * gam * sigma2 / mu * (1 / n + 12 * gam * L * (1 - delta) / delta)
    slower = (1 - gam * mu) ** T * R2 + noise
    assert below(THEOREMS["ef-sgd-sc"], short, slower)
    assert not below(THEOREMS["ef-sgd-sc"], short, slower / 5)


def test_more_workers_reduce_only_independent_compression_error() -> None:
    values = {"T": 100, "gam": 1e-3, "L": 1.0, "Delta": 0.0, "sigma2": 1.0, "zeta2": 0.0}
    own, shared = (THEOREMS[f"qsgd-nonconvex{x}"] for x in ("", "-shared"))
    at = [[t.at(**values, n=k, omega=9.0) for k in (1, 100)] for t in (own, shared)]
    assert at[0][0] == pytest.approx(at[1][0])
    assert at[0][1] < at[1][1]
    assert own.violated_conditions(**values | {"gam": 0.5}, n=100, omega=9.0) == []
    assert shared.violated_conditions(**values | {"gam": 0.5}, n=100, omega=9.0) != []


def test_compression_error_is_not_orthogonal_to_gradient_noise() -> None:
    """Negative control: noise is orthogonal to the past, but compression error depends on it."""
    product = Inequality(inner(COMPRESSION_ERROR, NOISE.part("mean")))
    assert drop_noise(Proof(Domain()), product).form.terms
    assert not drop_noise(Proof(Domain()), Inequality(inner(Vector.mean("h"), NOISE))).form.terms


def test_lyapunov_weights_must_be_nonnegative() -> None:
    parts = {Scalar("A"): sp.Integer(1), Scalar("B"): gam - 1 / L}
    assert define_lyapunov(Proof(Domain([gam * L >= 1])), Scalar("V"), parts).equality
    with pytest.raises(ProofError, match="weight"):
        define_lyapunov(Proof(Domain([gam * L <= 1])), Scalar("V"), parts)


def test_square_root_of_a_fraction_is_at_most_one() -> None:
    root = sp.sqrt(1 - delta)
    assert Domain().nonnegative(1 - root)
    assert Domain().nonnegative((1 - delta) / (1 - root))
    assert not Domain().nonnegative(root - delta)
    assert not Domain().nonnegative(1 - sp.sqrt(1 + delta))
