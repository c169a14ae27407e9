"""A problem may read and complete its layers in another order on each rank."""

import numpy as np
import pytest

import mpiddl
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Constants

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.enough(3)]


class Shuffled:
    """Layers of equal size, whose gradient is x - target; with `shuffle`, in a random order."""

    name, seed, dtype, optimum = "shuffled", 0, np.float64, None
    layout, constants = Layout(tuple("abcd"), ((4, 4),) * 4), Constants(*[None] * 5)

    def __init__(self, workers, shuffle):
        self.workers, self.shuffle, self.options = workers, shuffle, {}

    def start(self):
        return np.zeros(64)

    def batch(self, worker, step):
        return np.random.default_rng([worker, step])

    def gradient(self, x, batch, out):
        target, read = batch.normal(size=64), np.empty(64)
        for layer in batch.permutation(4).tolist() if self.shuffle else range(4):
            yield PARAMS_NEEDED, layer
            read[self.layout.span(layer)] = x[self.layout.span(layer)]
        for layer in batch.permutation(4).tolist() if self.shuffle else range(3, -1, -1):
            out[self.layout.span(layer)] = (read - target)[self.layout.span(layer)]
            yield GRAD_READY, layer


@pytest.mark.parametrize(
    "exchange",
    [
        "allreduce:native / identity",
        "allreduce:native / ef+powersgd:1",
        "allreduce:auto / identity",
        "allreduce:auto / ef+powersgd:1",
        "allreduce:ring / ef+oktopk:0.3",
        "allreduce:reduce=scatter / ef+sign",
        "shared / identity",
        "ps / identity",
        "gossip:ring / identity",
    ],
)
def test_the_order_of_layers_does_not_change_the_model(comm, exchange):
    variant = mpiddl.Variant.parse(f"bsp / {exchange} / layerwise / sgd:0.5")
    ordered, shuffled = (
        mpiddl.run(mpiddl.Run(variant, Shuffled(comm.size, shuffle), 6, curve=False), timeout=60).x
        for shuffle in (False, True)
    )
    assert np.array_equal(ordered, shuffled)
