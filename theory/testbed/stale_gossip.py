"""An arrival order of stale gossip, and the weights that it gives the gradients.

In round c, worker i takes a step, publishes the result as version c, and mixes it with the latest
versions that it has of its neighbours. Its gradient has the number t = c n + i.
"""

from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from theory.testbed.base import Floats
from theory.testbed.weights import GradientWeights
lazy from theory.communication.mixing import mixing_matrix

ARRIVAL_PROBABILITY = 0.4  # that a neighbour's current model has arrived, in each round


def versions(n: int, rounds: int, staleness: float) -> NDArray[np.int64]:
    """Return the version of worker j that worker i mixes, (rounds, i, j); -1 is the start.

    All seeds of a trial have this order, because the theorem's constants depend on it.
    """
    clock = np.arange(rounds)[:, None, None]
    has_arrived = np.random.default_rng(n).random((rounds, n, n)) < ARRIVAL_PROBABILITY
    has_arrived |= np.eye(n, dtype=bool) | (clock == rounds - 1)
    oldest = np.maximum(clock - staleness, -1)
    return np.maximum.accumulate(np.where(has_arrived, clock, oldest)).astype(np.int64)


@lru_cache(maxsize=8)  # a trial asks for its problem many times
def gossip_weights(topology: str, n: int, rounds: int, staleness: float) -> GradientWeights:
    """Return `weights_of_matrix` for the mixing matrix of `topology`."""
    return weights_of_matrix(mixing_matrix(topology, n), rounds, staleness)


def weights_of_matrix(w: Floats, rounds: int, staleness: float) -> GradientWeights:
    """Return the weights under SSP, by running gossip on the coefficients of the gradients."""
    n = len(w)
    workers = np.arange(n)
    models = np.zeros((rounds + 1, n, rounds * n))
    published = np.zeros_like(models)  # the last entry stays 0, and serves as version -1

    for clock, mixed in enumerate(versions(n, rounds, staleness)):
        published[clock] = models[clock]
        published[clock, workers, clock * n + workers] = n
        models[clock + 1] = np.einsum("ij,ijt->it", w, published[mixed, workers])

    return GradientWeights(
        workers=np.tile(workers, rounds),
        coefficients=models[:-1].reshape(rounds * n, -1),
        weights=models[-1].mean(axis=0),
        shares=np.full(n, 1 / n),
    )


@lru_cache(maxsize=8)
def unit_mean_gossip_weights(
    topology: str, n: int, rounds: int, staleness: float
) -> GradientWeights:
    """Return `gossip_weights`, scaled to the mean 1."""
    return gossip_weights(topology, n, rounds, staleness).with_unit_mean()
