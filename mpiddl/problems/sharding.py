"""Partitioning of a data set across workers, and the weights of the shards.

    replicated   every worker sees all m rows: f_i = f
    disjoint     a seeded permutation, the same on every rank, cut into n runs of rows whose
                 lengths m_i differ by one at most
    dirichlet    each class is divided in proportions drawn from Dirichlet(alpha, .., alpha)
    given        the user's partition of the rows

For unequal shards, f_i := n w_i (mean loss over shard i) + penalty, with w_i = m_i/m. Then (1/n)
sum f_i = f exactly, so uniform averaging, including gossip, optimizes f. If n > m, some shards are
empty and their f_i is just the penalty.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf, nan

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.errors import ConfigurationError
from mpiddl.system.validation import require_integer

DIRICHLET = "dirichlet"


@dataclass(frozen=True)
class Shards:
    """The rows of every worker.

    `rows` (m_i,) holds the row numbers, one array per worker. `weights` holds n w_i, by which the
    mean loss over shard i enters f_i; they add up to n.
    """

    rows: tuple[Array, ...]
    weights: tuple[float, ...]
    is_replicated: bool

    @property
    def distinct_workers(self) -> range:
        """The workers with distinct data: only the first if replicated, else all."""
        return range(1 if self.is_replicated else len(self.rows))


def replicated(samples: int, workers: int) -> Shards:
    """Return all `samples` rows for each of `workers`; ConfigurationError below 1."""
    rows = np.arange(require_integer("samples", samples, 1))
    workers = require_integer("workers", workers, 1)
    return Shards((rows,) * workers, (1.0,) * workers, is_replicated=True)


def disjoint(samples: int, workers: int, seed: int, labels: Array | None = None) -> Shards:
    """Return shards that cover the rows once; the first `samples` mod `workers` are longer.

    If `labels` (m,) are given, rows are sorted by label before splitting, which maximizes the label
    skew. Rows with the same label stay shuffled.
    """
    samples = require_integer("samples", samples, 1)
    workers = require_integer("workers", workers, 1)
    order = random_stream(seed, Purpose.SHARDS).permutation(samples)
    if labels is not None:
        order = order[np.argsort(labels[order], kind="stable")]
    return _weighted(tuple(np.array_split(order, workers)), samples)


def dirichlet(labels: Array, workers: int, seed: int, text: str) -> Shards:
    """Return the shards that `text` names, as in "dirichlet:0.5", for the classes `labels` (m,).

    The smaller alpha is, the fewer classes a worker has, and the more the shards' sizes differ. A
    worker that draws no row takes one from the largest shard.
    """
    try:
        alpha = float(text.removeprefix(f"{DIRICHLET}:"))
    except ValueError:
        alpha = nan
    if not 0 < alpha < inf:
        raise ConfigurationError(
            f"sharding = {text!r}: give a concentration above 0, as in {DIRICHLET}:0.5"
        )
    if (labels != labels.round()).any():
        raise ConfigurationError(f"{DIRICHLET} shards need classes: for a regression, use sorted")

    random = random_stream(seed, Purpose.SHARDS)
    owners = np.empty(len(labels), np.intp)
    for label in np.unique(labels):
        rows = random.permutation(np.flatnonzero(labels == label))
        ends = np.cumsum(random.dirichlet(np.full(workers, alpha)))[:-1] * len(rows)
        owners[rows] = ends.searchsorted(np.arange(len(rows)) + 0.5)

    # A worker without rows takes one from the largest shard.
    for worker in np.setdiff1d(np.arange(workers), owners):
        largest = np.flatnonzero(owners == np.bincount(owners).argmax())
        if len(largest) > 1:
            owners[random.choice(largest)] = worker

    shards = tuple(np.flatnonzero(owners == worker) for worker in range(workers))
    return _weighted(shards, len(labels))


def given(
    samples: int, workers: int, shards: Sequence[Sequence[int]], numbers: Array = None
) -> Shards:
    """Return the user's `shards`; ConfigurationError unless they divide the rows among workers.

    If the rows are a part of a data set, the user names them by their ascending `numbers` in it.
    """
    wanted = f"0 to {samples - 1}" if numbers is None else f"the {samples} sampled indices"
    remedy = f"give each worker a list of row numbers, with each of {wanted} once in all"
    if numbers is None:
        numbers = np.arange(samples)

    try:
        rows = tuple(np.array(shard) for shard in shards)
    except (TypeError, ValueError) as error:
        raise ConfigurationError(f"the shards are not lists of numbers: {remedy}") from error

    for worker, shard in enumerate(rows):
        if shard.ndim != 1 or shard.dtype.kind not in "iu" or not shard.size:
            raise ConfigurationError(f"shard {worker} is empty or no list of integers: {remedy}")
    if len(rows) != workers:
        raise ConfigurationError(f"{len(rows)} shards for {workers} workers: {remedy}")
    if not np.array_equal(np.sort(np.concatenate(rows)), numbers):
        raise ConfigurationError(f"the shards miss, repeat or exceed the rows: {remedy}")

    return _weighted(tuple(numbers.searchsorted(shard) for shard in rows), samples)


def _weighted(rows: tuple[Array, ...], samples: int) -> Shards:
    weights = tuple(len(rows) * len(shard) / samples for shard in rows)
    return Shards(rows, weights, is_replicated=len(rows) == 1)
