"""CHOCO gossip: the contraction factor, its stability limit and the best consensus step size."""

from dataclasses import replace

import numpy as np
import pytest

from theory.catalogue import THEOREMS
from theory.symbols import symbol
from theory.testbed import algorithms
from theory.testbed.graph_constants import best_consensus_step, compressed_gossip_constants
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial
from theory.verify.check import check

CHOCO = THEOREMS["choco"]
CASES = [(0.8, 4 / 3, 0.1), (0.8, 4 / 3, 0.9), (0.0, 1.0, 0.5), (0.3, 0.7, 0.999), (0.9, 0.2, 0.01)]


def factor(lam, bW, delta, gc):
    """Return the larger eigenvalue of the symmetrized recursion of the error norms."""
    error = np.sqrt(1 - delta)
    rest = gc * bW * np.sqrt(error)
    matrix = [[1 - gc * (1 - lam), rest], [rest, error * (1 + gc * bW)]]
    return float(np.linalg.eigvalsh(matrix)[-1])


@pytest.mark.parametrize(("lam", "bW", "delta"), CASES)
def test_contracts_if_and_only_if_the_condition_holds(lam, bW, delta):
    """r is the spectral radius of the coupled recursion for every consensus step size."""
    error = np.sqrt(1 - delta)
    limit = (1 - lam) * (1 - error) / (error * bW * (1 - lam + bW))
    for gc in min(limit, 0.9) * np.array([0.01, 0.5, 0.99, 1.01, 1.1]):
        m = [[1 - gc * (1 - lam), gc * bW * error], [gc * bW, (1 + gc * bW) * error]]
        r = factor(lam, bW, delta, gc)
        assert r == pytest.approx(np.abs(np.linalg.eigvals(m)).max(), rel=1e-12)
        assert (r < 1) == (gc < limit)
        values = {"lam": lam, "bW": bW, "delta": delta, "gc": gc, "T": 3, "C0": 1.0, "B0": 0.0}
        assert (CHOCO.violated_conditions(**values) == []) == (r < 1)
        if r < 1:
            assert CHOCO.at(**values) == pytest.approx(r**3, rel=1e-9)


@pytest.mark.parametrize(("lam", "bW", "delta"), CASES)
def test_consensus_step_size_is_optimal(lam, bW, delta):
    best = best_consensus_step(lam, bW, delta)
    least = factor(lam, bW, delta, best)
    assert 0 < best <= 1
    assert least < 1
    for step in (*np.linspace(0, 1, 200), 0.99 * best, min(1, 1.01 * best)):
        assert factor(lam, bW, delta, step) >= least - 1e-15
    assert best_consensus_step(lam, bW, 1.0) == 1


def test_published_bound_is_looser():
    """The paper's decrease of V^2 per step, (1 - lam)^2 delta / 82, is over 8 times smaller."""
    for topology in ("ring", "hypercube", "complete"):
        found = compressed_gossip_constants(topology, 8)
        for delta in (0.1, 0.5, 0.9):
            graph = found["lam"], found["bW"], delta
            r = factor(*graph, best_consensus_step(*graph))
            assert 8 * (1 - found["lam"]) ** 2 * delta / 82 < 1 - r**2


@pytest.mark.parametrize(("refers", "agree"), [(True, True), (False, False)])
def test_consensus_requires_compressing_differences(refers, agree):
    trial = Trial(
        "choco",
        "iso",
        4,
        400,
        1.0,
        topology="ring,gamma=0.1",
        initialization="apart",
        algorithm=algorithms.Choco(sends_differences=refers),
    )
    run = simulate(replace(trial, compressor="topk", k=3, seeds=3))
    consensus_error = np.linalg.norm(
        run.query_points - run.virtual_iterates[:, :-1, None], axis=(2, 3)
    )
    np.testing.assert_allclose(
        run.virtual_iterates,
        np.broadcast_to(run.virtual_iterates[:, :1], run.virtual_iterates.shape),
        atol=1e-12,
    )
    assert ((consensus_error[:, -1] < 1e-6 * consensus_error[:, 0]) == agree).all()


@pytest.mark.slow
def test_bound_with_a_wrong_delta_is_not_derived():
    """Negative control: delta is halved, or the compression error is ignored."""
    delta = symbol("delta")
    for bound in (CHOCO.bound.subs(delta, delta / 2), CHOCO.bound.subs(delta, 1)):
        assert not check(
            replace(CHOCO, bound=bound, reductions=()), mutants=False, search=None
        ).is_derived
