"""Finite-sum problems: a mean loss over samples, split across workers, plus a penalty.

    f(x)   = (1/m) sum_k l_k(x) + p(x)
    f_i(x) = n w_i (mean of l_k over shard i) + p(x) + <s_i, x>
    g_i(x) = (n w_i/b) sum_{b rows k} grad l_k(x) + grad p(x) + s_i

See sampling.py for the batches and the data fractions w_i, and base.py for the shifts s_i. In every
case, (1/n) sum f_i = f.

Known exactly
        over V_i, the rows of shard i, from the bounds that a subclass provides:
  L      = max_i n w_i `_curvature`(V_i) + the penalty's
  sigma2 = max_i (n w_i)^2/b `_variance_bound`(V_i), for all x; `noise2(x)` has the noise at a point
  zeta2  = the option `zeta2` for replicated data, else unknown; see `heterogeneity2(x)` at a point
"""

from collections.abc import Callable, Iterator
from functools import cached_property
from math import isfinite
from typing import Any

import numpy as np

from mpiddl.arrays import Array, namespace
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Constants, Event
from mpiddl.problems.base import IGNORE_OVERFLOW
from mpiddl.problems.penalty import Penalty
from mpiddl.problems.sampling import Batch, SampledProblem


class FiniteSum(SampledProblem):
    """The mean loss over rows plus a penalty. Subclasses define the loss.

    `options` are sharding, batch, sort, zeta2 and dtype, see `SampledProblem`.
    """

    data_description = ""  # of a user's data, which results show: its size, scaling and label
    _shared_design: Array | None = None  # the design matrix of all rows, if the bench has one

    def __init__(
        self,
        name: str,
        workers: int,
        seed: int,
        layout: Layout,
        rows: Array,
        penalty: Penalty,
        **options: Any,
    ) -> None:
        super().__init__(name, workers, seed, layout, rows, **options)
        self._penalty = penalty

    # Defined by subclasses. `rows` (b, p), with the label last, may be empty.

    def _value(self, rows: Array, x: Array, /) -> float:
        """Return the mean loss in float64, or 0 if there are no rows."""
        raise NotImplementedError

    def _gradient_sum(self, rows: Array, x: Array, scale: float, out: Array, /) -> None:
        """Write `scale` times the sum of the rows' gradients at x (d,) into `out` (d,)."""
        raise NotImplementedError

    def _variance(self, rows: Array, x: Array, /) -> float:
        """Return the gradient variance of a uniformly drawn row, summed over coordinates."""
        raise NotImplementedError

    def _curvature(self, rows: Array, /) -> float | None:
        """Return a bound on the eigenvalues of the mean's Hessian at any x."""
        return None

    def _variance_bound(self, rows: Array, /) -> float | None:
        """Return a bound on `_variance` at any x."""
        return None

    @property
    def _convexity(self) -> float | None:
        """Strong convexity mu of every f_i."""
        return None

    @property
    def optimum(self) -> Array | None:
        """The minimiser of f, or None."""
        return None

    # Derived from the methods above.

    def start(self) -> Array:
        """Return x0 = 0 (d,)."""
        return np.zeros(self.layout.size, dtype=self.dtype)

    def gradient(self, x: Array, batch: Batch, out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` (d,) into `out` (d,), yielding the events of `Problem.gradient`."""
        rows = self._on_device(self._rows, x).take(namespace(x).asarray(batch.rows), axis=0)
        return self._gradient_events(rows, batch, x, out)

    def _gradient_events(
        self, rows: Array, batch: Batch, x: Array, out: Array
    ) -> Iterator[tuple[Event, int]]:
        """Like `gradient`, given the `rows` of `batch`; computes all layers at once."""
        layers = range(len(self._spans))
        yield from ((PARAMS_NEEDED, layer) for layer in layers)
        self._differentiate(rows, batch, x, out)
        yield from ((GRAD_READY, layer) for layer in reversed(layers))

    @IGNORE_OVERFLOW
    def _differentiate(self, rows: Array, batch: Batch, x: Array, out: Array) -> None:
        self._gradient_sum(rows, x, batch.scale, out)
        out += self._penalty.gradient(x)
        out += batch.shift

    @IGNORE_OVERFLOW
    def loss(self, x: Array) -> float:
        """Return f at `x` (d,); inf where |x|^2 overflows."""
        x = np.asarray(x, dtype=np.float64)
        square = float(x @ x)
        if not isfinite(square):
            return square
        return self._value(self._rows64, x) + self._penalty.value(x)

    @IGNORE_OVERFLOW
    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return grad f(x), or grad f_i(x) of one worker, exactly; float64 (d,), a new array."""
        x = np.asarray(x, dtype=np.float64)
        rows = self._rows64
        batch = Batch(np.arange(len(rows)), 1.0 / len(rows))
        if worker is not None:
            batch = self._full_batch(worker)
            rows = rows[batch.rows]
        return self._complete_gradient(rows, batch, x)

    def _complete_gradient(self, rows: Array, batch: Batch, x: Array) -> Array:
        out = np.empty(self.layout.size)
        for _ in self._gradient_events(rows, batch, x, out):
            pass
        return out

    @IGNORE_OVERFLOW
    def noise2(self, x: Array, worker: int | None = None) -> float:
        """Return E|g_i(x) - grad f_i(x)|^2 of one worker, or the mean over workers, exactly."""
        x = np.asarray(x, dtype=np.float64)
        total = 0.0
        workers = self._shards.distinct_workers if worker is None else (worker,)
        for weight, rows in map(self._shard, workers):
            total += self._variance_factor(weight) * self._variance(rows, x)
        return total / len(workers)

    def _max_over_shards(
        self, bound: Callable[[Array], float | None], factor: Callable[[float], float]
    ) -> float | None:
        """Return the largest factor(n w_i) bound(V_i), or None if one is not known."""
        largest = 0.0
        for weight, rows in map(self._shard, self._shards.distinct_workers):
            multiplier = factor(weight)
            found = bound(rows) if multiplier else 0.0
            if found is None:
                return None
            largest = max(largest, multiplier * found)
        return largest

    @cached_property
    def constants(self) -> Constants:
        """The constants of all f_i, computed on first access."""
        curvature = self._max_over_shards(self._curvature, float)
        L = None if curvature is None else curvature + self._penalty.L
        sigma2 = self._max_over_shards(self._variance_bound, self._variance_factor)
        zeta2 = self._zeta2 if self._shards.is_replicated else None
        f_star = None if self.optimum is None else self.loss(self.optimum)
        return Constants(L, self._convexity, sigma2, zeta2, f_star)
