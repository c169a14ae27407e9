"""Random numbers for the NumPy reference implementation of an algorithm (its recursion).

Each sender numbers its messages in sequence (`seq`). A tie is a message whose compression depends
on rounding error, as when top-k chooses between two equal magnitudes.
"""

from typing import NamedTuple

import numpy as np

from theory.curves.algorithm import Array, Shapes


class StreamId(NamedTuple):
    """A stream of messages: its bucket, its number within the bucket, and its layer shapes."""

    bucket: int
    number: int
    shapes: Shapes = ()


class Draws:
    """Independent random numbers for S runs.

    To replay a particular run, override the methods to return that run's numbers. `senders` and
    `seqs` (k,) identify k messages of a stream; `senders` is None where all ranks share one draw.
    `seeds` has one number per run, for gradient functions and compressors that draw for themselves.
    `ties` counts the messages in which the recursion adopted the run's choice at a tie.
    """

    def __init__(self, runs: int, *seed: int) -> None:
        self.runs = runs
        self.ties = 0
        self.rng = np.random.Generator(np.random.SFC64(seed))
        self.seeds: list[int] = self.rng.integers(1, 2**30, runs).tolist()

    def batches(self, workers: Array, steps: Array, sizes: Array, batch: int) -> Array:
        """Return positions (k, S, batch) in the shards of k workers, which have `sizes` rows."""
        uniform = self.rng.random((len(workers), self.runs, batch))
        return (uniform * sizes[:, None, None]).astype(np.intp)

    def noise(self, workers: Array, steps: Array, size: int) -> Array:
        """Return standard normal numbers (k, S, size) for the gradients of k workers."""
        return self.rng.standard_normal((len(workers), self.runs, size))

    def uniform(self, stream: StreamId, senders: Array, seqs: Array, size: int) -> Array:
        """Return numbers (k, S, size) in [0, 1)."""
        return self.rng.random((len(seqs), self.runs, size))

    def mask(
        self, stream: StreamId, senders: Array | None, seqs: Array, size: int, nnz: int
    ) -> Array:
        """Return masks (k or 1, S, size), each with `nnz` nonzero entries."""
        order = self.rng.random((1 if senders is None else len(seqs), self.runs, size))
        return order <= np.sort(order)[..., nnz - 1, None]

    def normal(self, stream: StreamId, seq: int, size: int) -> Array:
        """Return standard normal numbers (S, size) that all ranks share."""
        return self.rng.standard_normal((self.runs, size))

    def recorded_inputs(
        self, stream: StreamId, senders: Array, seqs: Array, v: Array
    ) -> Array | None:
        """Return what the replayed run compressed in place of v (k, 1, size), if recorded."""
        return None
