"""Generated data sets and graphs give the numbers that were written."""

import numpy as np
import pytest

from bench.inputs.datasets import read
from mpiddl.architecture.graph_file import FromFile
from tests.bench.inputs import data_samples


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_a_data_set(seed, tmp_path):
    name, data, table = data_samples.data_set(seed)
    (tmp_path / name).write_bytes(data)
    found = read(tmp_path / name, loss="least_squares")
    np.testing.assert_array_equal(np.column_stack([found.features, found.labels]), table)


@pytest.mark.parametrize("seed", range(20))
def test_a_graph(seed, tmp_path):
    name, data, adjacency = data_samples.graph(seed)
    (tmp_path / name).write_bytes(data)
    weights = FromFile(str(tmp_path / name)).matrix(len(adjacency))
    degrees = adjacency.sum(axis=0)
    expected = adjacency / (1 + np.maximum.outer(degrees, degrees))  # Metropolis
    np.testing.assert_allclose(weights, expected + np.diag(1 - expected.sum(axis=0)), atol=1e-12)
