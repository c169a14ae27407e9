"""D2 and gradient tracking remove the heterogeneity bias under their conditions on W."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from theory.catalogue import THEOREMS
from theory.common.positivity import Domain
from theory.proof.derivation import Proof, ProofError
from theory.proof.roots import jury_criterion, stability_margins
from theory.symbols import symbol
from theory.testbed import algorithms
from theory.testbed.exact.stability import d2_spectral_radius
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import NOISELESS_SPECTRUM, Trial
from theory.verify.check import check

gam, L, neg = symbol("gam"), symbol("L"), symbol("neg")
D2 = Trial(
    "d2",
    "heta",
    4,
    3000,
    0.05,
    NOISELESS_SPECTRUM,
    topology="ring,gamma=0.5",
    algorithm=algorithms.D2(),
    seeds=1,
)


def final_error(trial: Trial) -> float:
    """Return the largest final distance of a model from the minimum."""
    away = simulate(trial).query_points[0, -1] - trial.oracle().optimum
    return float(np.linalg.norm(away, axis=1).max())


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(
    "algorithm", [algorithms.D2(), algorithms.GradientTracking()], ids=["d2", "tracking"]
)
@pytest.mark.parametrize("topology", ["ring,gamma=0.5", "complete"])
def test_noise_free_runs_converge_to_the_exact_minimum(
    algorithm: algorithms.Algorithm, topology: str
) -> None:
    assert final_error(replace(D2, algorithm=algorithm, topology=topology)) < 1e-11


def test_plain_gossip_is_biased() -> None:
    assert final_error(replace(D2, algorithm=algorithms.Synchronous())) > 0.01


@pytest.mark.slow
@pytest.mark.parametrize(
    "algorithm", [algorithms.D2(), algorithms.GradientTracking()], ids=["d2", "tracking"]
)
def test_consensus_error_is_independent_of_heterogeneity(algorithm: algorithms.Algorithm) -> None:
    trial = replace(D2, problem="het", T=1500, lr=0.02, algorithm=algorithm)

    def spread(trial: Trial, zeta2: float) -> float:
        models = simulate(replace(trial, options={"zeta2": zeta2, "sigma2": 0.1})).query_points[
            0, -100:
        ]
        return float(models.var(axis=1).mean())

    assert spread(trial, 5.0) == pytest.approx(spread(trial, 0.0), rel=1e-6)
    plain = replace(trial, algorithm=algorithms.Synchronous())
    assert spread(plain, 5.0) > 10 * spread(plain, 0.0)


@pytest.mark.parametrize(
    ("eigenvalue", "converges"), [(-0.325, True), (-0.345, False), (0.99, True)]
)
def test_small_step_sizes_need_eigenvalues_above_minus_one_third(
    eigenvalue: float, converges: bool
) -> None:
    assert (d2_spectral_radius(eigenvalue, 0.01) < 1) is converges


def test_spectral_radius_and_stability_limit_match_the_recursion() -> None:
    for eigenvalue in np.linspace(-0.9, 0.99, 12):
        for step in (0.01, 0.5, 1.9):
            one = eigenvalue * np.array([[2 - step, -(1 - step)], [1 / eigenvalue, 0]])
            radius = np.abs(np.linalg.eigvals(one)).max()
            assert d2_spectral_radius(eigenvalue, step) == pytest.approx(radius)
            assert (radius < 1) == (eigenvalue > -1 / (3 - 2 * step) or step > 1.5)


@pytest.mark.parametrize(("topology", "n", "grows"), [("hypercube", 8, True), ("path", 8, False)])
def test_d2_diverges_where_its_condition_is_violated(topology: str, n: int, grows: bool) -> None:
    trial = replace(D2, problem="het", n=n, T=150, options={"sigma2": 0.0}, topology=topology)
    theorem = THEOREMS["d2-stability"]
    assert bool(theorem.violated_conditions(**trial.values())) is grows
    size = np.linalg.norm(simulate(trial).query_points[0], axis=-1).max(axis=1)
    assert (size[-1] > 1e6 * size[0]) == grows


@pytest.mark.parametrize(
    "conditions",
    [
        (2 * neg <= 1, gam * L < 2),
        (4 * neg <= 1, gam * L < 2),
        (3 * neg <= 1, gam * L < 3),
        (3 * neg <= 1, gam * L < 1),
    ],
)
def test_other_stability_conditions_are_rejected(conditions: tuple[sp.Rel, ...]) -> None:
    """Weaker conditions are not sufficient, and stronger ones are not necessary."""
    other = replace(THEOREMS["d2-stability"], conditions=conditions, reductions=())
    assert not check(other, mutants=False, search=None).ok


def test_proof_requires_the_stability_criterion(monkeypatch: pytest.MonkeyPatch) -> None:
    domain = Domain(THEOREMS["d2-stability"].conditions)
    assert jury_criterion()
    assert stability_margins(Proof(domain))
    monkeypatch.setattr("theory.proof.roots.jury_criterion", lambda: False)
    with pytest.raises(ProofError, match="criterion"):
        stability_margins(Proof(domain))


@pytest.mark.slow
def test_bounds_need_the_heterogeneity_term() -> None:
    """Negative control: the bound without zs is not derived."""
    for name in ("d2", "gradient-tracking", "local-gd-bias", "gossip-gd-bias"):
        theorem = THEOREMS[name]
        wrong = replace(theorem, bound=theorem.bound.subs(symbol("zs"), 0), reductions=())
        assert not check(wrong, mutants=False, search=None).is_derived
