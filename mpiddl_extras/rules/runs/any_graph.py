"""`prove_rule(eigenvalues=...)`: one matrix that stands for every graph of an interval.

Of a mixing matrix, the checker reads only the interval that its eigenvalues span. So a proof for a
matrix with an eigenvalue at each end of an interval holds for all matrices of that interval.
"""

from dataclasses import dataclass
from functools import lru_cache
from numbers import Real

import numpy as np
from scipy.fft import dct

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl_extras.rules.runtime.recording import NotTraceable

MIN_WORKERS = 3  # whose matrix has two eigenvalues besides 1, one for each end


def checked_interval(eigenvalues: object) -> list[float]:
    """Return [low, high], or raise ConfigurationError."""
    match eigenvalues.tolist() if isinstance(eigenvalues, np.ndarray) else eigenvalues:
        case [Real() as low, Real() as high]:
            if high < low:
                remedy = "give the lower end first"
            elif all(end < 1 and not end <= -1 for end in (low, high)):
                return [float(low), float(high)]
            else:
                remedy = (
                    "both ends must be above -1 and below 1, or gossip need not converge. Leave "
                    "out the eigenvalue 1, which every mixing matrix has"
                )
        case _:
            remedy = "give two numbers, the ends of an interval such as (0, 2/3)"
    raise ConfigurationError(f"eigenvalues = {eigenvalues!r}: {remedy}")


@dataclass(frozen=True)
class AnyGraph:
    """Takes the place of a rule's graphs, for the eigenvalues from `low` to `high`."""

    low: float
    high: float

    def __call__(self, graph: Array, n: int) -> Array:
        """Return the matrix (n, n) of a call of `worker.mix`."""
        if not isinstance(graph, str) or graph:
            raise NotTraceable("names a graph; with eigenvalues, call worker.mix without one")
        return _spanning_matrix(self.low, self.high, n)


@lru_cache(maxsize=1)  # each worker asks for it in each round
def _spanning_matrix(low: float, high: float, n: int) -> Array:
    """Return a matrix with a path's eigenvectors, and evenly spaced eigenvalues besides 1."""
    eigenvectors = dct(np.eye(n), norm="ortho")[:, 1:]
    eigenvalues = np.linspace(high, low, n - 1)
    return 1 / n + (eigenvectors * eigenvalues) @ eigenvectors.T
