"""Mini-batch sampling from replicated data or disjoint shards; see sharding.py.

A stochastic gradient is n w_i times the mean over b rows drawn with replacement. Heterogeneity
comes from the shards, especially if sorted by label, and from the option zeta2 (base.py).

With replicated data or equal shards, the mean of n gradients of b rows each equals one gradient
over those n b rows, so the effective batch size is n b. With full batches (`batch=None`), the mean
is grad f even for unequal shards.

Notation n w_i: the weight of worker i's shard; 1 for replicated data or equal shards
"""

from collections.abc import Sequence
from functools import cached_property, lru_cache
from typing import Any, NamedTuple

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.layout import Layout
from mpiddl.problems.base import BaseProblem
from mpiddl.problems.sharding import DIRICHLET, dirichlet, disjoint, given, replicated
from mpiddl.system.validation import require_integer

_CACHED_DRAWS = 4096  # those of 32 workers in 128 steps
_MAX_CACHED_BATCH = 32  # rows, which keeps the cache near 2 MB


class Batch(NamedTuple):
    """The rows of one stochastic gradient.

    `rows` (b,) holds the row indices; empty if the worker has no data. `scale` is the weight n
    w_i/b of each row. `shift` is the shift s_i, added to every entry of the gradient.
    """

    rows: Array
    scale: float
    shift: float = 0.0


def _draw(seed: int, worker: int, step: int, shard_size: int, batch_size: int) -> Array:
    """Return the positions (batch_size,) in its shard that `worker` draws at `step`."""
    samples = random_stream(seed, Purpose.SAMPLES, worker, step)
    return samples.integers(shard_size, size=batch_size)


# All variants of a comparison draw the same batches, and seeding costs more than a small gradient.
_cached_draw = lru_cache(maxsize=_CACHED_DRAWS)(_draw)


class SampledProblem(BaseProblem):
    """Objectives over the rows of a table, split over workers.

    `rows`, float64 (m, p), holds one sample per row, with its label, class or target last.
    `sharding` is "replicated" or "disjoint"; `sort` orders the rows by label before a disjoint
    split. As in the bench, "iid" is a disjoint split, and "sorted" one with `sort`. `sharding` can
    also be "dirichlet:ALPHA", or a list of row numbers for each worker.
    A gradient draws `batch` rows with replacement; None: the whole shard, with no noise.
    """

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        layout: Layout,
        rows: Array,
        *,
        sharding: str | Sequence[Sequence[int]] = "replicated",
        batch: int | None = 16,
        sort: bool = False,
        zeta2: float = 0.0,
        dtype: Any = np.float64,
    ) -> None:
        super().__init__(name, workers, seed, layout, dtype, zeta2)
        self._rows = rows.astype(self.dtype, order="C", copy=False)
        self.train_size = len(rows)
        self._batch_size = None if batch is None else require_integer("batch", batch, 1)

        if not isinstance(sharding, str):
            self._shards = given(len(rows), workers, sharding)
        elif sharding in ("disjoint", "sorted") or (sharding == "iid" and not sort):
            labels = rows[:, -1] if sort or sharding == "sorted" else None
            self._shards = disjoint(len(rows), workers, seed, labels)
        elif sharding.startswith(DIRICHLET) and not sort:
            self._shards = dirichlet(rows[:, -1], self.workers, self.seed, sharding)
        elif sharding == "replicated" and not sort:
            self._shards = replicated(len(rows), workers)
        else:
            raise ConfigurationError(
                f"sharding = {sharding!r}, sort = {sort!r}: must be 'replicated' or 'disjoint', "
                "'dirichlet:ALPHA', or the bench's 'iid' or 'sorted'; only disjoint shards can be "
                "sorted by label"
            )

    @cached_property
    def _rows64(self) -> Array:
        """The rows in float64, for measurements."""
        return self._rows.astype(np.float64, copy=False)

    def _full_batch(self, worker: int) -> Batch:
        rows = self._shards.rows[worker]
        scale = self._shards.weights[worker] / max(rows.size, 1)
        return Batch(rows, scale, float(self._shifts[worker]))

    def batch(self, worker: int, step: int) -> Batch:
        """Return the rows that `worker` draws at `step`."""
        rows, scale, shift = self._full_batch(worker)
        if self._batch_size is None or not rows.size:
            return Batch(rows, scale, shift)
        draw = _cached_draw if self._batch_size <= _MAX_CACHED_BATCH else _draw
        drawn = rows[draw(self.seed, worker, step, rows.size, self._batch_size)]
        return Batch(drawn, self._shards.weights[worker] / self._batch_size, shift)

    def _shard(self, worker: int) -> tuple[float, Array]:
        """Return n w_i and the rows of one worker, float64 (m_i, p)."""
        return self._shards.weights[worker], self._rows64[self._shards.rows[worker]]

    def _variance_factor(self, weight: float) -> float:
        """Return the variance factor (n w_i)^2/b of shard i, or 0 for full batches."""
        return 0.0 if self._batch_size is None else weight**2 / self._batch_size
