"""The synthetic model of the timelines, shaped like a small convolutional network.

Later layers are larger, and all take equally long to compute. Schedules differ most when compute
time equals transfer time, and transfer time is a small multiple of the total latency of all layers.
The model is sized to be in that regime on the given network.
"""

from collections.abc import Mapping

import numpy as np

from bench.harness.timing_model import ConstantGradient
from mpiddl.comm.simulated import Network
from mpiddl.layout import Layout
from mpiddl.schedule import schedules
from mpiddl.train import Run
from mpiddl.variant import Variant

SIZES = (1, 2, 3, 4, 6, 8, 10, 12, 36, 14, 4)  # layer sizes, in percent
MIN_ENTRIES = 10**4
MAX_ENTRIES = 4 * 10**6
TRANSFER_RATIO = 3  # transfer time divided by the total latency of all layers
FREE_NETWORK_SECONDS = 1e-3  # of a gradient, if messages take no time; any length can be drawn
WORKERS = 2
ROUNDS = 6


def two_worker_costs(network: Network) -> tuple[float, float]:
    """Return the latency and the seconds per byte of an all-reduce between two workers."""
    return 2 * network.alpha, network.beta  # reduce-scatter and all-gather, half the bytes each


def schedule_runs(
    network: Network, transfer_ratio: float = TRANSFER_RATIO, compute_ratio: float = 1.0
) -> Mapping[str, Run]:
    """Return a two-worker run for each schedule name, sized for `network`.

    `compute_ratio` is the time of a gradient divided by that of one all-reduce of the whole vector.
    """
    alpha, beta = two_worker_costs(network)

    # Solve 4 entries beta = transfer_ratio layers alpha, for float32 entries of 4 bytes.
    entries = transfer_ratio * len(SIZES) * alpha / (4 * beta) if beta else MIN_ENTRIES
    unit = int(np.clip(entries, MIN_ENTRIES, MAX_ENTRIES)) // sum(SIZES)
    names = tuple(f"layer {number}" for number in range(1, len(SIZES) + 1))
    problem = ConstantGradient(WORKERS, Layout(names, tuple((unit * size,) for size in SIZES)))

    # Some schedules need sizes or times. The backward pass takes two thirds of a gradient's time.
    nbytes = 4 * problem.layout.size
    seconds = compute_ratio * (nbytes * beta + alpha or FREE_NETWORK_SECONDS)
    times = f"{2 * seconds / 3:.3g},alpha={alpha:.3g},beta={beta:.3g}"
    parameters = {
        "fused": f":{nbytes // 4}B",
        "merged": f":{times}",
        "planned": f":{times}",
        "partitioned": f":{nbytes // 16}B,credit={nbytes // 8}B",
    }

    runs = {}
    for name in schedules:
        text = f"bsp / allreduce / identity / {name}{parameters.get(name, '')} / sgd:0.1"
        variant = Variant.parse(text)
        runs[name] = Run(variant, problem, ROUNDS, eval_every=ROUNDS, compute_seconds=seconds)
    return runs
