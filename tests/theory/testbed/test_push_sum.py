"""Push-sum: mass conservation, consensus of the ratios, and its rate."""

from dataclasses import replace

import numpy as np
import pytest

from theory.testbed import algorithms
from theory.testbed.graph_constants import (
    perron_vector,
    push_sum_constants,
    push_sum_matrix,
    push_sum_rate,
)
from theory.testbed.recursions.simulate import simulate
from theory.testbed.trial import Trial

GRAPHS = ["one_way", "leaves", "ring", "exponential", "complete"]
ONE_WAY = Trial(
    "push-sum",
    "iso",
    8,
    60,
    topology="one_way",
    initialization="apart",
    algorithm=algorithms.PushSum(),
)


@pytest.mark.parametrize("topology", GRAPHS)
@pytest.mark.parametrize("n", [1, 2, 5, 8])
def test_mixing_is_column_stochastic_and_contracts(topology: str, n: int) -> None:
    p = push_sum_matrix(topology, n)
    np.testing.assert_allclose(p.sum(axis=0), 1)
    phi = perron_vector(p)
    np.testing.assert_allclose(p @ phi, phi, atol=1e-14)
    assert phi.min() > 0
    slow = np.sort(np.abs(np.linalg.eigvals(p)))[::-1][1:].max(initial=0.0)
    assert slow - 1e-12 <= push_sum_rate(p) < 1
    flows = p * phi
    if np.allclose(flows, flows.T):
        assert push_sum_rate(p) == pytest.approx(slow, abs=1e-7), "the chain is reversible"


def test_directed_mixing_is_not_doubly_stochastic() -> None:
    assert not np.allclose(push_sum_matrix("one_way", 8).sum(axis=1), 1)
    rows = push_sum_matrix("rows", 8)
    np.testing.assert_allclose(rows.sum(axis=1), 1)
    assert not np.allclose(rows.sum(axis=0), 1)
    assert push_sum_constants("one_way", 8)["skew"] > 2
    assert push_sum_constants("ring", 8)["skew"] == pytest.approx(1)


def test_only_debiased_models_converge_to_the_mean() -> None:
    run = simulate(ONE_WAY)
    mean = run.query_points[:, 0].mean(axis=1)
    np.testing.assert_allclose(
        run.virtual_iterates, np.broadcast_to(mean[:, None], run.virtual_iterates.shape), atol=1e-13
    )
    error = np.linalg.norm(run.query_points - mean[:, None, None], axis=(2, 3))
    assert (error[:, -1] < 1e-4 * error[:, 0]).all()
    p = push_sum_matrix("one_way", 8)
    rate = np.sort(np.abs(np.linalg.eigvals(p)))[-2]
    late = (error[:, -1] / error[:, 29]) ** (1 / 30)
    np.testing.assert_allclose(late, rate, rtol=0.05)
    biased = simulate(replace(ONE_WAY, algorithm=algorithms.Synchronous())).query_points[:, -1]
    np.testing.assert_allclose(biased, 8 * perron_vector(p)[:, None] * mean[:, None], atol=0.01)


def test_row_stochastic_mixing_does_not_preserve_the_mean() -> None:
    run = simulate(replace(ONE_WAY, topology="rows"))
    assert np.abs(run.virtual_iterates[:, -1] - run.virtual_iterates[:, 0]).max() > 0.1
