"""Scale models: a real network's layers with fewer entries, whose computation is a sleep.

On a link that is as many times slower as the layers are smaller, every transfer takes as long as
that of the real network.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from math import prod

import numpy as np

from bench.harness.timing_model import ConstantGradient
from bench.perfmodel.workload import Layer, Workload
from mpiddl.arrays import Array, block_slices
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event

STEP_SIZE = 0.25  # large, so that one stale read changes the final model far more than rounding
MODEL_RTOL = 1e-4  # for float32 sums in different orders


def scale_model(network: Workload, scale: float, shards: int) -> Workload:
    """Return `network` with `scale` times the entries, as a multiple of `shards` in each layer.

    A layer is a weight together with the vectors that follow it, such as its bias and norm.
    """
    groups: list[list[Layer]] = []
    for tensor in network.layers:
        if len(tensor.shape) > 1 or not groups:
            groups.append([])
        groups[-1].append(tensor)

    layers = []
    for group in groups:
        entries = scale * sum(prod(tensor.shape) for tensor in group)
        shape = (shards * max(1, round(entries / shards)),)
        layers.append(Layer(group[0].name, shape, work=sum(tensor.work for tensor in group)))
    return replace(network, layers=layers)


class TimedQuadratic(ConstantGradient):
    """Worker i minimizes |x - (i + 1) c|^2 / 2 for a random c, and times its steps by `clock`.

    The forward pass reads x, so a layer that runs before its update has arrived changes the result.
    """

    def __init__(self, workers: int, layout: Layout, clock: Callable[[], float]) -> None:
        super().__init__(workers, layout)
        self._clock = clock
        self.backward_ends: list[list[float]] = [[] for _ in range(workers)]  # by worker

    def batch(self, worker: int, step: int) -> int:  # type: ignore[override]
        """Return `worker`, which stands for its data."""
        return worker

    def gradient(self, x: Array, batch: int, out: Array) -> Iterator[tuple[Event, int]]:
        """Write the gradient of worker `batch` into `out` (d,)."""
        spans = self._written_spans(batch)
        for layer, span in enumerate(spans):
            yield PARAMS_NEEDED, layer
            out[span] = x[span]
        for layer, span in reversed(list(enumerate(spans))):
            out[span] -= (batch + 1) * self._fixed_gradient[span]
            yield GRAD_READY, layer
        self.backward_ends[batch].append(self._clock())

    def _written_spans(self, worker: int) -> Sequence[slice]:
        """Return the entries of each layer whose gradient `worker` writes in its current step."""
        return self._spans

    def is_sgd_model(self, x: Array, steps: int) -> bool:
        """Return whether `x` (d,) is the model of synchronous SGD after `steps` steps."""
        expected = self._sgd_model(steps)
        blocks = block_slices(x.size)  # since `allclose` makes several temporaries
        return all(np.allclose(x[part], expected[part], rtol=MODEL_RTOL) for part in blocks)

    def _sgd_model(self, steps: int, entries: slice = slice(None)) -> Array:
        share_of_optimum = 1 - (1 - STEP_SIZE) ** steps
        return share_of_optimum * (self.workers + 1) / 2 * self._fixed_gradient[entries]
