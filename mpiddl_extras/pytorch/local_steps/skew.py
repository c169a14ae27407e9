"""Warn if the workers' sparse messages keep differing, as they do if the workers' data differ.

Idea    Sum each worker's deviation c_i - mean_j c_j over blocks of steps. On IID data it is noise,
        and distant blocks are uncorrelated. A worker with data of its own keeps pulling one way.
Cost    a sample of each message (`MessageAverage`); one all-reduce of 64 numbers in 128 steps
Quality It shows neither the cause, nor whether training is slower.

`SkewWatch` collects the blocks, and `SkewTest` judges them. A steady pull of 0.5 under noise of
variance 1 gives any two blocks the correlation 0.5² / (1 + 0.5²) = 0.2:

>>> from mpiddl_extras.pytorch.local_steps.skew import BLOCKS, SkewTest
>>> noise = np.random.default_rng(0).standard_normal((BLOCKS, 10_000))
>>> for blocks in noise, noise + 0.5:
...     test = SkewTest(period=16)
...     print(test.add(blocks @ blocks.T), f"{abs(test.total / test.count):.1f}")
False 0.0
True 0.2
"""

import warnings
from math import sqrt

import numpy as np

from mpiddl.architecture.allreduce import AllReduceExchange
from mpiddl.architecture.grouped import across_groups, compressing_averager
from mpiddl.architecture.messages import MessageAverage
from mpiddl.arrays import Array, ceil_div, namespace, on_host
from mpiddl.comm import Communicator
from mpiddl.comm.collectives import naive_sum
from mpiddl.comm.engine import Task
from mpiddl.compression.base import is_sparse
from mpiddl.replica import BucketStates
from mpiddl.synchronization import Synchronization

BLOCK_STEPS = 16
BLOCKS = 8  # of a reading
MIN_LAG = 3  # in blocks; momentum and error feedback correlate nearer ones
# Per round in a block: more rounds average out more of the compression error.
MIN_CORRELATION = 0.03
STANDARD_ERRORS = 4  # by which the mean must exceed zero; a tiny model's correlations are noisy


def _correlations(products: Array) -> Array:
    """Return the cosines for these inner products, or zeros if a block is zero or not finite."""
    norms = np.sqrt(products.diagonal())
    if not (norms.all() and np.isfinite(products).all()):
        return np.zeros_like(products)
    return products / np.outer(norms, norms)


class SkewTest:
    """Pools the correlations of all readings, so that a long run raises no alarm by chance."""

    def __init__(self, period: int) -> None:
        self.block_rounds = ceil_div(BLOCK_STEPS, period)
        self.count = 0
        self.total = 0.0
        self.squares = 0.0

    def add(self, products: Array) -> bool:
        """Take the blocks' inner products (BLOCKS, BLOCKS); return whether they correlate."""
        correlations = _correlations(products)[np.triu_indices(BLOCKS, MIN_LAG)]
        if not correlations.any():
            return False
        self.count += correlations.size
        self.total += float(correlations.sum())
        self.squares += float(np.square(correlations).sum())
        mean = self.total / self.count
        error = sqrt(max(self.squares / self.count - mean**2, 0) / self.count)
        return bool(mean > max(MIN_CORRELATION * self.block_rounds, STANDARD_ERRORS * error))


class SkewWatch:
    """Watches the sparse messages of a synchronous all-reduce with local steps; rank 0 warns.

    In groups of `group` ranks, it compares the groups' messages, and is active on their leaders.
    """

    def __init__(
        self, buckets: BucketStates, sync: Synchronization, comm: Communicator, group: int = 1
    ) -> None:
        self.buckets = buckets
        self.comm = across_groups(comm.uncounted(), group)
        self.test = SkewTest(sync.period)
        self.rounds = 0
        self.blocks: dict[int, Array] = {}  # by bucket: (BLOCKS, workers, samples)
        self.is_active = sync.period > 1 and not sync.staleness and self.comm.size > 1
        self.is_active &= bool(self._sampling_averages())

    def _sampling_averages(self) -> list[MessageAverage]:
        """Return the averages of sparse messages, set to take samples; a load may replace them."""
        averages = []
        for bucket in self.buckets:
            exchange = bucket.unwrapped_exchange
            if isinstance(exchange, AllReduceExchange):
                averager = compressing_averager(exchange.averager)
                if averager and any(is_sparse(state) for _, state in averager.senders()):
                    averager.average.takes_samples = self.is_active
                    averages.append(averager.average)
        return averages

    def after_round(self) -> Task[None]:
        """Take the samples of the round that has just been applied; collective."""
        if not self.is_active:
            return

        block = self.rounds // self.test.block_rounds
        for index, average in enumerate(self._sampling_averages()):
            if average.samples:
                xp = namespace(average.samples[0])
                samples = xp.concatenate(average.samples).reshape(self.comm.size, -1)
                if index not in self.blocks:
                    self.blocks[index] = xp.zeros((BLOCKS, *samples.shape), samples.dtype)
                samples = samples - samples[0]  # so that equal messages leave no rounding error
                self.blocks[index][block] += samples - samples.sum(axis=0) / self.comm.size

        self.rounds += 1
        if self.rounds == BLOCKS * self.test.block_rounds:
            yield from self._read()

    def _read(self) -> Task[None]:
        products = np.zeros((BLOCKS, BLOCKS))
        for blocks in self.blocks.values():
            rows = on_host(blocks.reshape(-1)).reshape(BLOCKS, -1).astype(np.float64)
            products += rows @ rows.T
        self.blocks.clear()
        self.rounds = 0
        # Shards weigh equally: one whose messages swing widely would drown the others.
        products = _correlations(products)
        yield from naive_sum(self.comm, products.reshape(-1))  # over the shards
        self.is_active = not self.test.add(products)
        if not self.is_active and self.comm.rank == 0:
            warnings.warn(
                "the workers' updates keep pointing in different directions: their deviations from "
                f"the mean have a correlation of {self.test.total / self.test.count:.2f} over "
                f"{MIN_LAG * BLOCK_STEPS} steps and more. That can stall sparse local steps. If "
                "the workers' data differ, shuffle them across the workers in every epoch "
                "(DistributedSampler with set_epoch). Otherwise, if the loss stalls, use a variant "
                "that averages gradients, such as int8",
                stacklevel=1,
            )
