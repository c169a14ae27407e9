"""Noise-free runs converge to the exact fixed points, up to rounding."""

from dataclasses import replace

import numpy as np
import pytest

from theory.communication.mixing import mixing_matrix
from theory.testbed import Floats, problem
from theory.testbed.heterogeneous import HeterogeneousQuadratic
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import NOISELESS_SPECTRUM, Trial

LOCAL = Trial("local-gd-bias", "heta", n=4, T=1600, lr=0.05, options=NOISELESS_SPECTRUM, seeds=1)


def heta(n: int = 4, **options: float) -> HeterogeneousQuadratic:
    made = problem("heta", n, **NOISELESS_SPECTRUM | options)
    assert isinstance(made, HeterogeneousQuadratic)
    return made


def fixed_point(problem: HeterogeneousQuadratic, gam: float, H: int, w: Floats) -> Floats:
    """Return the fixed point (n, d) of H local steps followed by mixing with W (n, n).

    For M_i = (I - gam A_i)^H and the minimizers z_i, x_i = sum_j W_ij (z_j + M_j (x_j - z_j)).
    """
    n, d = problem.b.shape
    # The problem has grad f_i(x) = A_i (x - b_i) + s_i, which is 0 at z_i.
    minimizers = problem.b - np.linalg.solve(problem.A, problem.s[..., None])[..., 0]
    decay = np.linalg.matrix_power(np.eye(d) - gam * problem.A, H)  # M_i

    # Solve x_i - sum_j W_ij M_j x_j = sum_j W_ij (z_j - M_j z_j).
    offsets = minimizers - np.einsum("ijk,ik->ij", decay, minimizers)
    mixed = np.einsum("ij,jkm->ikjm", w, decay).reshape(n * d, n * d)
    solution: Floats = np.linalg.solve(np.eye(n * d) - mixed, (w @ offsets).ravel())
    return solution.reshape(n, d)


def local(f: HeterogeneousQuadratic, gam: float, H: int) -> Floats:
    """Return the fixed point of local gradient descent without linear terms."""
    moved = np.eye(f.d) - np.linalg.matrix_power(np.eye(f.d) - gam * f.A, H)
    return np.linalg.solve(moved.sum(axis=0), np.einsum("ijk,ik->j", moved, f.b))


def bias(gam: float, H: int) -> float:
    f = heta()
    return float(np.linalg.norm(local(f, gam, H) - f.optimum))


def final_models(trial: Trial) -> Floats:
    """The models after an exchange at the end of a run, (n, d)."""
    return simulate(replace(trial, T=trial.T + trial.H)).query_points[0, trial.T]


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("H", [1, 4, 16, 64])
@pytest.mark.parametrize("zeta2", [0.0, 2.0])
def test_local_gd_converges_to_its_fixed_point(H: int, zeta2: float) -> None:
    f, trial = (
        heta(zeta2=zeta2),
        replace(LOCAL, H=H, options={**NOISELESS_SPECTRUM, "zeta2": zeta2}),
    )
    end, found = (
        fixed_point(f, trial.lr, H, mixing_matrix("complete", 4)),
        final_models(trial),
    )
    np.testing.assert_allclose(found, end, atol=1e-14)
    if not zeta2:
        np.testing.assert_allclose(end, np.tile(local(f, trial.lr, H), (4, 1)), atol=1e-14)
    error = np.linalg.norm(found[0] - f.optimum)
    assert (error < 1e-13) == (H == 1), "only for H = 1 that is the minimum"


def test_bias_is_linear_in_step_size_and_period() -> None:
    steps = np.array([1e-4, 2e-4, 4e-4])
    slope = np.polyfit(np.log(steps), np.log([bias(gam, 4) for gam in steps]), 1)[0]
    assert slope == pytest.approx(1, abs=0.01)
    assert bias(1e-4, 9) / bias(1e-4, 5) == pytest.approx(2, rel=0.01), "like H - 1"


@pytest.mark.sampled
@pytest.mark.parametrize("H", [1, 8])
@pytest.mark.parametrize("topology", ["ring", "star", "ring,gamma=0.5", "exponential"])
def test_gossip_converges_to_its_fixed_point(topology: str, H: int) -> None:
    trial, f = replace(LOCAL, topology=topology, n=5, H=H), heta(5)
    end = fixed_point(f, trial.lr, H, mixing_matrix(topology, 5))
    np.testing.assert_allclose(final_models(trial), end, atol=1e-13)
    assert np.linalg.norm(end.mean(axis=0) - f.optimum) > 1e-4
    assert np.linalg.norm(end - end.mean(axis=0)) > 1e-3


def test_fixed_points_without_mixing_and_with_exact_averaging() -> None:
    f = heta(zeta2=1.0)
    own = fixed_point(f, 0.1, 1, np.eye(4))
    np.testing.assert_allclose(f.gradients(own), 0, atol=1e-12)
    together = fixed_point(f, 0.1, 1, np.full((4, 4), 0.25))
    np.testing.assert_allclose(together, np.tile(f.optimum, (4, 1)), atol=1e-14)
