"""The synthetic model of the timelines, shaped like a small convolutional network.

Later layers are larger, and all take equally long to compute. Schedules differ most when compute
time equals transfer time, and transfer time is a small multiple of the total latency of all layers.
The model is sized to be in that regime on the given network.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np

from bench.harness.wrappers import Wrapped
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network
from mpiddl.layout import Layout
from mpiddl.problems import NEED, READY, Event
from mpiddl.problems.quadratic import iso
from mpiddl.schedule import schedules
from mpiddl.train import Run
from mpiddl.variant import Variant

SIZES = (1, 2, 3, 4, 6, 8, 10, 12, 36, 14, 4)  # layer sizes, in percent
SHORTEST, LONGEST = 10**4, 4 * 10**6  # entries
LATENCIES = 3  # transfer time divided by the total latency of all layers
WORKERS, ROUNDS = 2, 6


class ZeroGradient(Wrapped):
    """A synthetic problem with the given layer sizes and zero gradients.

    Its only compute time is that set by `Run.compute`.
    """

    def __init__(self, inner: Any, sizes: tuple[int, ...]) -> None:
        super().__init__(inner)
        names = tuple(f"layer {number}" for number in range(1, len(sizes) + 1))
        self.layout = Layout(names, tuple((size,) for size in sizes))

    def batch(self, worker: int, step: int) -> None:
        """Return None; the gradient needs no data."""

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Yield the layer events, leaving the zero-initialized `out` (d,) unchanged."""
        layers = range(len(self.layout.names))
        yield from ((NEED, layer) for layer in layers)
        yield from ((READY, layer) for layer in reversed(layers))


def two_worker_costs(network: Network) -> tuple[float, float]:
    """Return the latency and the seconds per byte of an all-reduce between two workers."""
    return 2 * network.alpha, network.beta  # reduce-scatter and all-gather, half the bytes each


def schedule_runs(
    network: Network, latencies: float = LATENCIES, work: float = 1.0
) -> Mapping[str, Run]:
    """Return a two-worker run for each schedule name, sized for `network`.

    The transfer time is `latencies` times the total latency of all layers. A gradient takes `work`
    times as long as one all-reduce of the whole vector.
    """
    alpha, beta = two_worker_costs(network)
    wanted = latencies * len(SIZES) * alpha / (4 * beta) if beta else SHORTEST
    unit = int(np.clip(wanted, SHORTEST, LONGEST)) // sum(SIZES)
    problem = ZeroGradient(
        iso(WORKERS, 0, d=unit * sum(SIZES), dtype=np.float32),
        tuple(unit * size for size in SIZES),
    )
    nbytes = 4 * problem.layout.size
    seconds = work * (nbytes * beta + alpha)
    times = f"{2 * seconds / 3:.3g},alpha={alpha:.3g},beta={beta:.3g}"
    piece = f"{nbytes // 16}B"
    texts = {
        "whole": "whole",
        "layerwise": "layerwise",
        "fused": f"fused:{nbytes // 4}B",
        "merged": f"merged:{times}",
        "planned": f"planned:{times}",
        "partitioned": f"partitioned:{piece},credit={nbytes // 8}B",
    }
    return {
        name: Run(
            Variant.parse(f"bsp / allreduce / identity / {texts[name]} / sgd:0.1"),
            problem,
            ROUNDS,
            every=ROUNDS,
            compute=seconds,
        )
        for name in schedules
    }
