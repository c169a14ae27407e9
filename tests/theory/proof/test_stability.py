"""The exact stability threshold of gradient descent with delayed gradients."""

from dataclasses import replace

import numpy as np
import pytest
import sympy as sp

from tests.theory.trial_checks import broken
from theory.catalogue import THEOREMS
from theory.catalogue.others.stability import root_stability
from theory.common.positivity import Domain
from theory.proof import lyapunov
from theory.proof.derivation import Proof, ProofError
from theory.proof.lyapunov import root_moduli, roots_move_outwards, stability_limit
from theory.symbols import symbol
from theory.testbed.exact.stability import STABILITY_LIMIT
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.verify.check import check
from theory.verify.samplers.delays import growth_rate

gam, L, tau = symbol("gam"), symbol("L"), symbol("tau")
NAME = "delay-stability"
(CONDITION,) = THEOREMS[NAME].conditions


def threshold(delay: int) -> float:
    return float(STABILITY_LIMIT.subs({tau: delay, L: 1}))


def test_threshold_is_derived() -> None:
    assert sp.simplify(stability_limit(Proof(Domain())) - STABILITY_LIMIT) == 0
    assert roots_move_outwards()


@pytest.mark.parametrize(
    "conditions",
    [
        (gam * L < 2 * STABILITY_LIMIT * L,),
        (gam * L < STABILITY_LIMIT * L / 2,),
        (gam * L <= STABILITY_LIMIT * L,),
        (gam * L < 2,),
    ],
)
def test_other_stability_conditions_are_rejected(conditions: tuple[sp.Rel, ...]) -> None:
    """The condition is necessary and sufficient; at equality a root lies on the unit circle."""
    with pytest.raises(ProofError, match="is not"):
        root_stability(Proof(Domain(conditions)))
    assert not check(replace(THEOREMS[NAME], conditions=conditions), mutants=False, search=None).ok


def test_root_that_may_reenter_the_unit_circle_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lyapunov, "roots_move_outwards", lambda: False)
    with pytest.raises(ProofError, match="re-enter the unit circle"):
        stability_limit(Proof(Domain()))


def test_zero_delay_gives_the_gradient_descent_threshold() -> None:
    assert CONDITION.subs(tau, 0) == (gam * L < 2)
    (plain,) = THEOREMS["bsp-nonconvex"].conditions
    assert CONDITION.subs(tau, 0) == plain
    assert CONDITION.subs(tau, 1) == (gam * L < 1)


@pytest.mark.parametrize("delay", [0, 1, 3, 10, 20])
def test_roots_and_matrix_powers_confirm_the_threshold(delay: int) -> None:
    for fraction, converges in ((0.98, True), (1.02, False)):
        largest = root_moduli(delay, fraction * threshold(delay))[0]
        assert bool(largest < 1) is converges
        assert growth_rate(delay, fraction * threshold(delay)) == pytest.approx(largest, rel=1e-9)
    at = np.exp(1j * np.pi / (2 * delay + 1))
    assert abs(at ** (delay + 1) - at**delay + threshold(delay)) < 1e-12


@pytest.mark.slow
@pytest.mark.parametrize("delay", [0, 1, 3, 10])
def test_runs_converge_below_the_threshold_and_diverge_above(delay: int) -> None:
    for fraction, converges in ((0.98, True), (1.02, False)):
        trial = Trial(NAME, "iso", n=2, T=3000, lr=fraction * threshold(delay), delay=delay)
        run = simulate(replace(trial, options={"sigma2": 0.0}, seeds=1))
        size = np.linalg.norm(run.virtual_iterates[0], axis=-1)
        assert bool(size[-100:].max() < 0.1 * size[0]) is converges
        assert bool(size[-100:].max() > 10 * size[0]) is not converges


@pytest.mark.parametrize("fraction", [1.01, 1.3, 3.0])
@pytest.mark.parametrize("delay", [1, 4])
def test_larger_step_sizes_remain_unstable(delay: int, fraction: float) -> None:
    assert root_moduli(delay, fraction * threshold(delay))[0] > 1


def test_understated_delay_is_detected() -> None:
    trial = Trial(NAME, "iso", n=2, T=400, lr=0.5, options={"sigma2": 0.0}, seeds=2, delay=1)
    assert not broken(trial)
    assert broken(trial, simulate(replace(trial, delay=20))) >= {"identity", "bound"}
    size = np.linalg.norm(simulate(replace(trial, delay=20)).virtual_iterates[0, -1])
    assert size > 1e8
