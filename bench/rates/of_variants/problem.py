"""The nonconvex function of the table of rates, in a form that is fair to every variant.

In entry j, worker i has the stochastic gradient

    g_ij(x) = f'(x) + c_i (zeta_j + spread clip(x, 1)) + sigma N(0, 1)

where c_i is 1 for the first half of the workers, and -1 for the others. Unlike in `packed_problem`,
the model is a matrix, and every entry has its own start and zeta_j. Otherwise a low-rank or sign
compressor would lose nothing. The library applies the step size, since a factor in the gradient
would change what a threshold lets through.

Where a variant treats all entries alike, one model can hold a copy of the function for each of
several step sizes. A copy's gradient is then scaled by a power of two, which changes no rounding.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import prod

import numpy as np

from bench.rates.packed_problem import INITIAL_POINT, Block, worker_noise
from mpiddl.arrays import Array
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event
from mpiddl.problems.base import BaseProblem
from theory.curves.hard_function import slopes

SHAPE = (16, 16)
ENTRIES = prod(SHAPE)
ZETA_RANGE = 1 / 2  # by which share an entry's zeta may differ from the block's
START_RANGE = 1 / 4  # likewise; every entry still starts where the function is concave
PLATEAU_START = 2.0  # beyond this |x|, the slope is constant
NOISE_STEPS = 128  # drawn at once, so that a long run needs no more memory than a short one


def _scattered(middle: float, share: float, rng: np.random.Generator) -> Array:
    """Return numbers (d,) of both signs in random order, within a `share` of the size `middle`."""
    sizes = middle * np.linspace(1 - share, 1 + share, ENTRIES)
    return rng.permutation(sizes * (-1.0) ** np.arange(ENTRIES))


class HardProblem(BaseProblem):
    """The function with the constants of `block`.

    The error of a step is taken at the workers' mean model, or with `by_worker` at each of theirs.
    `lead` is the most steps by which a worker has been ahead of another. The model has a copy for
    each of the k `scales`, and the k values of an entry are adjacent.
    """

    optimum = None

    def __init__(
        self, block: Block, scales: Sequence[float], *, workers: int, seed: int, by_worker: bool
    ) -> None:
        rows, columns = SHAPE
        layout = Layout(("x",), ((rows, columns * len(scales)),))
        super().__init__("the hard function", workers, seed, layout, np.float64)
        self._copies = len(scales)
        self._scales = np.tile(scales, ENTRIES)
        self._block = block
        self._by_worker = by_worker

        # An odd worker in the middle has f itself, so that the mean loss is always f.
        self._sides = np.sign((workers - 1) / 2 - np.arange(workers))
        rng = np.random.default_rng(seed)
        self._zeta = _scattered(block.zeta, ZETA_RANGE, rng).repeat(self._copies)
        self._start = _scattered(INITIAL_POINT, START_RANGE, rng).repeat(self._copies)
        self._noise: dict[int, tuple[int, Array]] = {}  # by worker: the number of a draw, and it

        self.lead = 0
        self._latest_steps = [0] * workers
        self._unfinished_steps: defaultdict[int, list[Array]] = defaultdict(list)  # their models
        self._errors: list[tuple[int, Array]] = []  # the step, and its `mean_errors` (2, k)

    def start(self) -> Array:
        """Return the initial model (d,)."""
        return self._start.copy()

    def batch(self, worker: int, step: int) -> tuple[int, int]:
        """Return what selects the noise."""
        return worker, step

    def gradient(self, x: Array, batch: tuple[int, int], out: Array) -> Iterator[tuple[Event, int]]:
        """Write g_i at `x` into `out`; the model has one layer."""
        worker, step = batch
        block = self._block

        yield PARAMS_NEEDED, 0
        self._record(x, worker, step)

        out[:] = slopes(x)
        if block.zeta:
            out += self._sides[worker] * (self._zeta + block.spread * x.clip(-1.0, 1.0))
        if block.sigma:
            out += (block.sigma * self._noise_of(worker, step)).repeat(self._copies)
        out *= self._scales
        yield GRAD_READY, 0

    def mean_errors(self, horizons: tuple[int, ...]) -> Array:
        """Return (k, T, 2): the mean f'^2 in the first T steps, and its part from the plateau."""
        steps, errors = map(np.array, zip(*self._errors, strict=True))
        return np.stack([errors[steps < T].mean(axis=0).T for T in horizons], axis=1)

    def _record(self, x: Array, worker: int, step: int) -> None:
        self._latest_steps[worker] = step
        self.lead = max(self.lead, step - min(self._latest_steps))

        if not self._by_worker:
            self._unfinished_steps[step].append(x.copy())
            if len(self._unfinished_steps[step]) < self.workers:
                return
            x = np.mean(self._unfinished_steps.pop(step), axis=0)
        copies = x.reshape(ENTRIES, -1).T.copy()  # contiguous, so that sums keep their order
        squares = slopes(copies) ** 2 / ENTRIES
        from_plateau = np.vecdot(squares, abs(copies) >= PLATEAU_START)
        self._errors.append((step, np.array([squares.sum(axis=1), from_plateau])))

    def _noise_of(self, worker: int, step: int) -> Array:
        draw, row = divmod(step, NOISE_STEPS)
        if worker not in self._noise or self._noise[worker][0] != draw:
            seed = self.seed << 32 | draw
            numbers = worker_noise(worker, self.workers, (NOISE_STEPS, ENTRIES), seed)
            self._noise[worker] = draw, numbers
        return self._noise[worker][1][row]
