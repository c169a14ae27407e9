"""The rows that n workers draw in S runs, each of which has its own shards."""

from collections.abc import Sequence

import numpy as np

from bench.options.values import FULL_BATCH
from mpiddl.arrays import Array
from mpiddl.problems.sharding import Shards

MAX_FLOYD_BATCH = 32  # its work grows as the square of the batch, but it draws for all runs at once


class Batches:
    """Draws rows (k, S, b) for k workers, and the share of each row in its batch's mean.

    Shards are padded to a common width, and a short batch to b rows. Padding has the share 0.
    """

    def __init__(
        self, splits: Sequence[Shards], batch: int | str, sampling: str, rng: np.random.Generator
    ) -> None:
        self.batch = batch
        self.sampling = sampling
        self.rng = rng
        self.sizes = np.array([[*map(len, split.rows)] for split in splits]).T  # (n, S)
        self.rows = np.zeros((*self.sizes.shape, self.sizes.max()), np.intp)
        for worker, run in np.ndindex(self.sizes.shape):
            self.rows[worker, run, : self.sizes[worker, run]] = splits[run].rows[worker]

    def whole_shards(self, workers: Array) -> tuple[Array, Array]:
        """Return all rows of `workers`."""
        return self._take(workers, np.arange(self.rows.shape[-1]))

    def draw(self, workers: Array, steps: Array) -> tuple[Array, Array]:
        """Return the batches of `workers` at their `steps`."""
        if self.batch == FULL_BATCH:
            return self.whole_shards(workers)

        batch = int(self.batch)
        sizes = self.sizes[workers]
        if self.sampling == "replacement":
            places = (self.rng.random((*sizes.shape, batch)) * sizes[..., None]).astype(np.intp)
        elif self.sampling == "distinct":
            places = self._distinct(np.maximum(sizes, batch), batch)
        else:
            places = self._next_in_epoch(workers, steps, batch)
        return self._take(workers, places)

    def _take(self, workers: Array, places: Array) -> tuple[Array, Array]:
        """Return the rows at `places` in the shards, and their shares."""
        sizes = self.sizes[workers, :, None]
        runs = np.arange(sizes.shape[1])
        rows = self.rows[workers[:, None, None], runs[:, None], np.minimum(places, sizes - 1)]
        is_real = places < sizes
        return rows, is_real / is_real.sum(axis=-1, keepdims=True)

    def _distinct(self, sizes: Array, batch: int) -> Array:
        """Return `batch` different places below each of `sizes`."""
        places = np.empty((*sizes.shape, batch), np.intp)
        if batch > MAX_FLOYD_BATCH:
            for shard, size in np.ndenumerate(sizes):
                places[shard] = self.rng.choice(size, batch, replace=False, shuffle=False)
            return places

        # Floyd's algorithm
        for k in range(batch):
            last = sizes - batch + k
            new = (self.rng.random(sizes.shape) * (last + 1)).astype(np.intp)
            is_taken = (places[..., :k] == new[..., None]).any(axis=-1)
            places[..., k] = np.where(is_taken, last, new)
        return places

    def _next_in_epoch(self, workers: Array, steps: Array, batch: int) -> Array:
        """Return the next places in the shards, and shuffle those whose epoch begins."""
        rounded = np.ceil if self.sampling == "epochs_keep_last" else np.floor
        per_epoch = np.maximum(rounded(self.sizes[workers] / batch), 1).astype(np.intp)
        first = steps[:, None] % per_epoch * batch

        index, runs = np.nonzero(first == 0)
        begin = workers[index], runs
        keys = self.rng.random(self.rows[begin].shape)
        keys += np.arange(keys.shape[1]) >= self.sizes[begin][:, None]  # the padding stays last
        self.rows[begin] = np.take_along_axis(self.rows[begin], keys.argsort(), axis=-1)
        return first[..., None] + np.arange(batch)
