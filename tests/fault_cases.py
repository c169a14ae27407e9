"""Variants of all cells and awkward problems for them, in the simulator and under MPI."""

import numpy as np

from mpiddl.problems.logistic import LogisticRegression
from mpiddl.variant import Variant

LATE = [  # variants that allow staleness
    "ssp:2 / allreduce",
    "ssp:1,period=2 / allreduce:ring",
    "ssp:1 / allreduce:quorum=solo",
    "ssp:2 / allreduce:quorum=majority",
    "asp / allreduce:quorum=solo",
    "asp:period=2 / allreduce:quorum=majority",
    "ssp:1 / gossip:ring",
    "asp / gossip:complete,order=cta",
    "asp / pairwise:ring",
    "asp:period=2 / pairwise:complete",
    "ssp:2 / ps:servers=1",
    "asp / ps",
    "asp / staleness_aware",
    "ssp:1 / dc_asgd:servers=2",
    "asp / dc_asgd:1,decay=0.9",
    "asp / easgd",
    "ssp:1 / easgd:servers=1",
]
TOGETHER = [  # synchronous variants, including backup workers
    "bsp / ps:backup=1",
    "local:2 / ps:servers=2,backup=1",
    "local:2 / easgd",
    "bsp / dynamic:0.1",
    "local:2 / dynamic:1",
    "post_local:3,after=2 / allreduce",
    "growing:4,every=2 / ps",
    "bsp / d2:ring",
    "local:2 / dcd:ring",
    "bsp / ecd:ring",
    "bsp / tracking:ring",
    "local:2 / push_sum:directed_random:0.3",
    "bsp / gossip:one_peer_exponential",
    "bsp / gossip:star,weights=fastest",
    "bsp / gossip:exponential,weights=metropolis",
    "local:2 / gossip:random_regular:2;seed=1",
    "bsp / gossip:erdos_renyi:0.6;seed=2",
    "bsp / gossip:two_level:2",
]


def line_of(cell, rule="sgd:0.1", channel="identity", plan="whole"):
    return Variant.parse(f"{cell} / {channel} / {plan} / {rule}")


UNEVEN = {
    "some one more": lambda n: 3 * n + 2,
    "one none": lambda n: n - 1,
    "most none": lambda n: 2,
}


def shards(workers, rows, batch=2, **options):
    """Return a problem with `rows` samples split among the workers; shards may be empty."""
    chance = np.random.default_rng(3)
    features, labels = chance.normal(size=(rows, 5)), np.arange(rows) % 2
    options = {"sharding": "disjoint", "batch": batch, **options}
    return LogisticRegression.from_arrays(features, labels, workers, 7, **options)


class Poisoned:
    """A problem in which one worker produces a non-finite value at one step."""

    def __init__(self, made, worker, step, value):
        self._made, self._at, self._value, self.met = made, (worker, step), value, False

    def __getattr__(self, name):
        return getattr(self._made, name)

    def batch(self, worker, step):
        batch = self._made.batch(worker, step)
        if (worker, step) == self._at:
            batch[1], self.met = self._value, True
        return batch
