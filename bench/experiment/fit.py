"""How well a log fits the reference runs of one experiment."""

from typing import Any, NamedTuple

import numpy as np
lazy from scipy.special import chdtri

from bench.experiment.band import SIGMAS, Band, Reading, Windows, rounding_of
from mpiddl.arrays import Array

ROUGHNESS_TOLERANCE = np.log(1.25)
ATYPICAL = 0.02  # the share of an experiment's own runs that do not count as typical of it
LEAST_DEVIATION = 0.01  # of a logarithm, for experiments that are hardly random

type Changes = frozendict[str, Any]  # of options, from the described experiment


class Fit(NamedTuple):
    """A log beside the reference runs of an experiment, in one reading.

    `reference` (groups, runs, rows) and `log` (runs, rows) hold the rows of the `windows`.
    """

    changes: Changes
    windows: Windows
    reading: Reading
    reference: Array
    log: Array
    band: Band

    @property
    def steps(self) -> Array:
        """The mean step of each window."""
        return self.windows.means(self.windows.steps)

    @property
    def expected(self) -> Array:
        """The reference's mean loss in each window."""
        return self.windows.means(self.reference).mean(axis=(0, 1))

    @property
    def logged(self) -> Array:
        """The log's loss in each window."""
        return self.band.typical(self.windows.means(self.log))

    @property
    def distances(self) -> Array:
        """The log's distance from the centre in each window; the band's edge is at 1."""
        return self.band.distances(self.windows.means(self.log))

    @property
    def distance(self) -> float:
        """The largest of the `distances`."""
        return float(self.distances.max())

    @property
    def error(self) -> float:
        """The mean difference between the logged and the expected loss, whatever the band."""
        return float(np.abs(self.windows.means(self.log).mean(axis=0) - self.expected).mean())

    @property
    def is_as_rough(self) -> bool:
        """Whether the log jumps about as much as the reference does."""
        expected = self._roughness(self.reference)
        difference = abs(self._roughness(self.log).mean() - expected.mean())
        return bool(difference <= SIGMAS * expected.std() + ROUGHNESS_TOLERANCE)

    @property
    def is_typical(self) -> bool:
        """Whether a log in the band also has the shape and the roughness of the reference runs.

        The band takes each window alone. The Mahalanobis distance takes them together, so it tells
        a curve that stays high from one that is high because it jumps about.
        """

        def traits(rows: Array) -> Array:
            levels = np.log(self.windows.means(rows) - self.band.floor)
            return np.column_stack((levels, self._roughness(rows)))

        expected = traits(np.concatenate(self.reference))
        count = expected.shape[1]
        covariance = np.cov(expected.T) + LEAST_DEVIATION**2 * np.eye(count)
        deviations = traits(self.log) - expected.mean(axis=0)
        squares = np.vecdot(deviations, np.linalg.solve(covariance, deviations.T).T)
        return bool(np.median(squares) <= chdtri(count, ATYPICAL))

    def _roughness(self, rows: Array) -> Array:
        """Return the logarithm of each run's mean jump between its later rows."""
        later = rows[..., rows.shape[-1] // 3 :]
        return np.log(np.abs(np.diff(later)).mean(axis=-1) + rounding_of(self.log) + 1e-12)
