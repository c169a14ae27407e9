"""Estimate how much of the recent gradient compression has not delivered.

    share = |sum of the exact means - sum of the delivered ones| / |sum of the exact means|

Idea    The sums forget old passes at the rate 1 / `MEMORY`. They are linear, so each worker keeps
        its own term for a fixed sample of the entries, folded with random signs into a few numbers.
Cost    per reading, one uncounted all-reduce of 1 KB
Quality The sample can miss a small layer. Exceptional gradients and sparse embeddings are left
        out. The first readings are high under error feedback, also after a compressor restarts.
Limit   The share does not predict the loss. A small transformer with 13 % under `ef+powersgd:1`
        ended at 3.08, against dense training's 2.54. A convolutional network with 26 % under
        `ef+sign` ended at 0.184, against 0.170. The share of `powersgd` grows with the rank of the
        gradient: it is about 5 % on those two, and can reach half at full rank.
"""

from math import hypot
from typing import Any

import numpy as np

from mpiddl.arrays import Purpose, namespace, on_host, random_stream
from mpiddl.comm.collectives import recursive_doubling
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.replica import BucketState

TAG = 6  # on the uncounted communicator
SAMPLE_SIZE = 8192
FOLDED_SIZE = 256  # a norm from so many numbers is off by about 5 %
MEMORY = 100  # passes
READING_INTERVAL = 10  # passes; a short run has a reading after each of the first ones
HIGH_SHARE = 0.5  # a share that stays above it draws one warning
HIGH_READINGS = 10  # in a row, after which the share has stayed high


class UndeliveredShare:
    """The share for the gradient of `core`. Its readings are the same on all workers."""

    def __init__(self, core: Core) -> None:
        self._comm = core.comm.uncounted()
        self._gradient = core.replica.g
        xp = namespace(self._gradient)

        random = random_stream(0, Purpose.COMPRESSION)
        entries = np.sort(random.integers(self._gradient.size, size=SAMPLE_SIZE))
        self._entries = xp.asarray(entries)
        self._signs = random.choice([-1.0, 1.0], SAMPLE_SIZE)

        self._parts = []  # by bucket: its part of the sample, and those entries within the bucket
        for bucket in core.buckets:
            first, end = np.searchsorted(entries, [bucket.span.start, bucket.span.stop]).tolist()
            in_bucket = xp.asarray(entries[first:end] - bucket.span.start)
            self._parts.append((slice(first, end), in_bucket))

        self._own_sample = xp.zeros(SAMPLE_SIZE, self._gradient.dtype)
        self._owed = np.zeros(FOLDED_SIZE)  # this worker's gradients, less the delivered means
        self._delivered = np.zeros(FOLDED_SIZE)
        self._passes = 0
        self._high_readings = 0
        self._weighted_total = 0.0  # of the latest reading in each pass
        self.latest: float | None = None

    @property
    def mean(self) -> float | None:
        """The mean over all compressed passes, if there was one."""
        return self._weighted_total / self._passes if self._passes else None

    @property
    def stays_high(self) -> bool:
        """Whether all recent readings were high."""
        return self._high_readings >= HIGH_READINGS

    def sample(self, bucket: BucketState) -> None:
        """Note this worker's gradient in `bucket`, before it is compressed."""
        part, entries = self._parts[bucket.index]
        self._own_sample[part] = bucket.g[entries]

    def end_pass(self) -> Task[None]:
        """Compare the samples with the mean that has replaced them; collective."""
        mean = self._fold(on_host(self._gradient[self._entries]))
        own = self._fold(on_host(self._own_sample))
        self._owed = (1 - 1 / MEMORY) * self._owed + own - mean
        self._delivered = (1 - 1 / MEMORY) * self._delivered + mean
        self._passes += 1
        if self._passes < READING_INTERVAL or self._passes % READING_INTERVAL == 0:
            yield from self._read()
        self._weighted_total += self.latest or 0.0

    def forget_sums(self) -> None:
        """Start both sums anew. A spike in them would hide the error of many later passes."""
        self._owed[...] = 0
        self._delivered[...] = 0

    def _fold(self, sample: np.ndarray) -> np.ndarray:
        folded: np.ndarray = (self._signs * sample).reshape(-1, FOLDED_SIZE).sum(axis=0)
        return folded

    def _read(self) -> Task[None]:
        missing = (self._owed / self._comm.size).astype(np.float32)
        yield from recursive_doubling.allreduce(self._comm, missing, TAG)
        exact = hypot(*(self._delivered + missing).tolist())  # BLAS could round by CPU
        self.latest = hypot(*missing.tolist()) / exact if exact else 0.0
        is_high = self.latest > HIGH_SHARE and self._passes >= READING_INTERVAL
        self._high_readings = self._high_readings + 1 if is_high else 0

    def state_dict(self) -> dict[str, Any]:
        """Return the state as plain data."""
        return {
            "owed": self._owed.tolist(),
            "delivered": self._delivered.tolist(),
            "passes": self._passes,
            "high readings": self._high_readings,
            "total": self._weighted_total,
            "latest": self.latest,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self._owed = np.array(state["owed"])
        self._delivered = np.array(state["delivered"])
        self._passes = state["passes"]
        self._high_readings = state["high readings"]
        self._weighted_total = state["total"]
        self.latest = state["latest"]
