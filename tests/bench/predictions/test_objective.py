"""The two ways in which the recursions compute gradients of a linear model agree."""

from copy import copy

import numpy as np
import pytest

from tests.bench.tables import table_of
from theory.curves import objective
from theory.curves.draws import Draws


def gradients(model):
    x = np.random.default_rng(0).standard_normal((model.n, 5, model.d))
    return model.stochastic(x, np.arange(model.n), np.zeros(model.n, int), Draws(5, 0))


@pytest.mark.parametrize("name", ["logistic", "least_squares"])
@pytest.mark.parametrize(
    ("ranks", "sharding"), [(7, "sorted"), (7, "iid"), (3, "replicated"), (64, "sorted")]
)
def test_products_with_whole_shards_equal_those_with_the_batches(
    name, ranks, sharding, monkeypatch
):
    model = table_of(name, ranks, sharding).objective()
    monkeypatch.setattr(objective, "MAX_ROWS_PER_DRAW", 0)
    by_batch = gradients(model)
    monkeypatch.setattr(objective, "MAX_ROWS_PER_DRAW", 100)
    np.testing.assert_allclose(gradients(model), by_batch, rtol=1e-12, atol=1e-13)


def test_a_copy_with_other_shards_does_not_use_those_of_the_original(monkeypatch):
    model = table_of("logistic", 6).objective()
    gradients(model)
    reordered = copy(model)
    reordered.shards = model.shards[::-1]
    reordered.rows = model.rows[::-1]
    by_shard = gradients(reordered)
    monkeypatch.setattr(objective, "MAX_ROWS_PER_DRAW", 0)
    np.testing.assert_allclose(by_shard, gradients(reordered), rtol=1e-12, atol=1e-13)
