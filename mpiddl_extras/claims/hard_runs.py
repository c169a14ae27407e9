"""The errors of a row's NumPy recursion on the hard function, for many step sizes at once.

The runs use random-k, a damped complete graph, and step sizes from about 1/T to 4. So they show
the method's worst case, and not that of one graph or compressor.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Sequence

import numpy as np

from bench.predictions.translate import algorithm_of
from bench.rates import arrivals
from bench.rates.methods import Setting
from theory.curves.algorithm import Algorithm, Array
from theory.curves.draws import Draws, StreamId
from theory.curves.hard_function import HardFunction, slopes
from theory.curves.orders import ArrivalOrder
from theory.curves.recursion import iterate
from theory.curves.workers import Observer


@np.errstate(all="ignore")  # large steps may diverge
def errors_by_step_size(setting: Setting, step_sizes: Array, seed: int) -> Array:
    """Return the mean squared gradient of a setting's longest run at each of the step sizes."""
    run = setting.library_run(seed)
    algorithm = algorithm_of(run)

    order = None
    if algorithm.asynchronous:
        rounds = setting.term.horizons[-1]
        designed = arrivals.design(run, rounds=rounds, lead=setting.lead)
        order = ArrivalOrder(rounds, [designed.events], snapshots=None)

    squares = mean_squared_gradients(
        algorithm,
        setting.function,
        step_sizes=step_sizes,
        horizons=setting.term.horizons,
        seed=seed,
        at_models_read=algorithm.asynchronous and not algorithm.matrices,
        order=order,
    )
    return np.nan_to_num(squares[-1].mean(axis=-1), nan=np.inf)


class _CommonDraws(Draws):
    """The same random numbers in all runs, so that runs differ only in their step size."""

    def __init__(self, runs: int, seed: int) -> None:
        super().__init__(runs, seed)
        self._one_run = Draws(1, seed)

    def noise(self, workers: Array, steps: Array, size: int) -> Array:
        return self._one_run.noise(workers, steps, size)

    def mask(
        self, stream: StreamId, senders: Array | None, seqs: Array, size: int, nnz: int
    ) -> Array:
        return self._one_run.mask(stream, senders, seqs, size, nnz)


class _Observed:
    """A function that shows `observe` the models and gradients (n, S, d) of each step.

    Asynchronous workers reach a step at different times, so it waits for the last of them.
    """

    def __init__(self, function: HardFunction, observe: Observer) -> None:
        self.function = function
        self.observe = observe
        self.x0 = function.x0
        self.pending: defaultdict[int, list[tuple[Array, Array]]] = defaultdict(list)

    def stochastic(self, x: Array, workers: Array, steps: Array, draws: Draws) -> Array:
        gradients = self.function.stochastic(x, workers, steps, draws)
        for step, model, gradient in zip(steps.tolist(), x.copy(), gradients, strict=True):
            self.pending[step].append((model, gradient))
            if len(self.pending[step]) == self.function.n:
                self.observe(step, *map(np.array, zip(*self.pending.pop(step), strict=True)))
        return gradients

    def loss(self, x: Array) -> Array:
        return self.function.loss(x)


def mean_squared_gradients(
    algorithm: Algorithm,
    function: HardFunction,
    *,
    step_sizes: Array,
    horizons: Sequence[int],
    seed: int,
    at_models_read: bool = False,
    order: ArrivalOrder | None = None,
) -> Array:
    """Return the means of f'² over the first T steps, as an array (horizons T, step sizes, d).

    An asynchronous algorithm needs the `order` of its updates.
    """
    lr = step_sizes[:, None]
    shape = len(horizons), len(step_sizes), function.dimension
    model_sums = np.zeros(shape)  # over the steps between two horizons

    def observe(step: int, models: Array, gradients: Array) -> None:
        horizon = bisect_right(horizons, step)
        if at_models_read:
            model_sums[horizon] += (slopes(models) ** 2).sum(axis=0) / algorithm.n
        else:
            model_sums[horizon] += slopes(models.sum(axis=0) / algorithm.n) ** 2

    draws = _CommonDraws(len(step_sizes), seed)
    rounds = algorithm.rounds_for(horizons[-1])
    if order is None:
        iterate(algorithm.with_step_size(lr), function, draws, [rounds], observer=observe)
    else:
        iterate(algorithm.with_step_size(lr), _Observed(function, observe), draws, [rounds], order)

    steps = np.array(horizons)[:, None, None]
    return model_sums.cumsum(axis=0) / steps
