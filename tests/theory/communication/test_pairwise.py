"""Asynchronous pairwise averaging (AD-PSGD): mixing rate and consensus error."""

from dataclasses import replace

import numpy as np
import pytest

from tests.theory.trial_checks import all_runs, broken, perturbation, squares
from theory.catalogue import THEOREMS
from theory.communication.mixing import NU_FORMULAS, edges, measured_nu, nu
from theory.testbed import algorithms
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial

NAME = "adpsgd-sync"
RING = Trial(NAME, "nc", n=8, T=200, lr=0.1, topology="ring", algorithm=algorithms.Pairwise())
HETEROGENEOUS = replace(RING, options={"d": 2, "zeta2": 25.0, "sigma2": 0.5})


@pytest.mark.parametrize("topology", NU_FORMULAS)
@pytest.mark.parametrize("n", [2, 3, 4, 8, 16])
def test_closed_forms_of_nu(topology: str, n: int) -> None:
    if topology == "hypercube" and n == 3:
        pytest.skip("a hypercube needs 2^m workers")
    assert nu(topology, n) == pytest.approx(measured_nu(edges(topology, n), n), abs=1e-12)
    assert nu(topology, 1) == 0


def test_edge_counts_and_unsupported_topology() -> None:
    with pytest.raises(ValueError, match="no closed form"):
        nu("lopsided", 4)
    assert len(edges("alone", 4)) == 0
    assert len(edges("complete", 4)) == 6


@pytest.mark.parametrize("topology", NU_FORMULAS)
def test_consensus_lemma_is_tighter_than_the_triangle_inequality(topology: str) -> None:
    """Summing the steps like drift would give D <= gam^2 G2 nu / (n (1 - sqrt(nu))^2)."""
    for n in (4, 8, 16, 64):
        values = {"n": n, "gam": 1.0, "G2": 1.0, "nu": nu(topology, n)}
        values |= {"T": 1, "L": 1.0, "Delta": 1.0}
        plain = values["nu"] / (n * (1 - np.sqrt(values["nu"])) ** 2)
        assert THEOREMS[NAME].perturbation_at(**values) < 0.7 * plain


@pytest.mark.parametrize("topology", ["ring", "complete"])
def test_consensus_lemma_is_not_vacuous(topology: str) -> None:
    """With the second moment that is measured."""
    trial = replace(HETEROGENEOUS, topology=topology, T=800)
    runs = all_runs(trial)
    measured = {"G2": squares(runs.g_applied).mean() / trial.n}
    allowed = THEOREMS[NAME].perturbation_at(**trial.values() | measured)
    assert 0.04 < perturbation(runs).mean() / allowed < 1


def test_ring_violates_the_bound_of_the_complete_graph() -> None:
    """Negative control: a wrong nu fails the lines about mixing, but not the bound."""
    trial = replace(HETEROGENEOUS, topology="complete", T=800, seeds=12)
    found = broken(trial, simulate(replace(trial, topology="ring")))
    assert found >= {"random_mixing", "derived"}
    assert "bound" not in found


def test_each_step_updates_one_worker_and_averages_one_pair() -> None:
    run = simulate(replace(RING, seeds=1))
    assert np.all((np.abs(run.gradients[0]).sum(axis=-1) > 0).sum(axis=-1) == 1)
    moved = np.abs(np.diff(run.query_points[0], axis=0)).sum(axis=-1) > 0
    assert moved.sum(axis=-1).max() <= 3
    np.testing.assert_allclose(
        run.virtual_iterates[0, :-1], run.query_points[0].mean(axis=1), atol=1e-14
    )


def test_wrongly_scaled_update_is_detected() -> None:
    """Dividing the step by n, as if the server's model moved, breaks the identity alone."""
    run = simulate(HETEROGENEOUS)
    v = (
        HETEROGENEOUS.oracle().x0
        + (run.virtual_iterates - HETEROGENEOUS.oracle().x0) / HETEROGENEOUS.n
    )
    for trial in (HETEROGENEOUS, replace(HETEROGENEOUS, as_implemented=True)):
        assert "identity" in broken(trial, replace(run, virtual_iterates=v))


def test_two_workers_stay_in_consensus() -> None:
    """Two workers on one edge: nu = 0, and consensus after every step."""
    pair = replace(RING, n=2, topology="complete")
    run = simulate(pair)
    assert pair.values()["nu"] == 0
    np.testing.assert_allclose(run.query_points[:, :, 0], run.query_points[:, :, 1], atol=1e-14)
