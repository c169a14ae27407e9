"""The quantities that theorems bound, and the constants that they need, along reference runs.

The runs are those of `theory.curves.recursion`, and the constants those of `theory.symbols`. An
arrival order with `snapshots=None` takes all workers' models at the same round.
"""

from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from theory.curves.algorithm import Algorithm, Array
from theory.curves.draws import Draws
from theory.curves.objective import LinearModel, along_curves
from theory.curves.orders import ArrivalOrder
from theory.curves.recursion import iterate, run_groups


@dataclass(frozen=True)
class CurveExperiment:
    """What to measure, and under which step sizes.

    "gradient" and "virtual" are the mean over steps of |grad f|^2, at the mean model and at the
    virtual iterate v <- v - gam mean_i g_i. "distance", "worker_distance" and "virtual_distance"
    are the final |x - x*|^2 of the mean model, of all workers and of v.
    """

    quantity: str = "gradient"
    step_size: float = 0.0  # at t = 0
    step_offset: float = 0.0  # if positive, the step size decays as 1 / (step_offset + t)
    transient_steps: float = 0.0  # below which the asymptotic rate cannot be expected
    virtual_scale: float = 1.0  # the step size of v, as a multiple of gam
    by_arrival: bool = False  # whether v takes asynchronous gradients as they arrive, not by round


class ErrorSamples(NamedTuple):
    """The quantity of each run after `steps` steps, the mean f(x_0) - f(x_T), and constants."""

    steps: int
    samples: Array
    decrease: float
    constants: dict[str, float]


def constants_at(model: LinearModel, x: Array, group: int = 1) -> dict[str, float]:
    """Return sigma2, G2 and zeta2 at the workers' models x (n or 1, S, d), in the worst run.

    Every `group` consecutive workers count as one, whose gradient is the mean of theirs.
    """
    gradients, variances = model.group_gradients(x, group)
    at_mean = model.group_gradients(x.mean(axis=0, keepdims=True), group)[0]
    return {
        "sigma2": float(variances.max()),
        "G2": float(((gradients**2).sum(axis=-1) + variances).mean(axis=0).max()),
        "zeta2": float(at_mean.var(axis=0).sum(axis=-1).max()),
    }


def _sample_times(total: int, density: int) -> list[int]:
    """Return times below `total`: all early ones, later with odd strides of about t / density."""
    times = [0]
    while times[-1] < total - 1:
        times.append(min(times[-1] + (times[-1] // density | 1), total - 1))
    return times


class _RecordingObjective:
    """An objective that adds up the gradients of an asynchronous run, and keeps some of the reads.

    The gradient of worker i's round t counts for the step `steps[t, i]` of v.
    """

    def __init__(self, model: LinearModel, steps: Array, runs: int, read_at: set[int]) -> None:
        self.model = model
        self.steps = steps
        self.x0 = model.x0
        self.loss = model.loss
        self.sums = np.zeros((len(steps) + 1, runs, model.d))
        self.reads = {t: np.empty((model.n, runs, model.d)) for t in read_at}

    def stochastic(self, x: Array, workers: Array, steps: Array, draws: Draws) -> Array:
        g = self.model.stochastic(x, workers, steps, draws)
        for i, t, read, gradient in zip(workers.tolist(), steps.tolist(), x, g, strict=True):
            self.sums[self.steps[t, i] + 1] += gradient
            if t in self.reads:
                self.reads[t][i] = read
        return g


def _steps_of_v(order: ArrivalOrder, rounds: int, n: int, by_arrival: bool) -> Array:
    """Return the step (rounds, n) at which v takes each gradient; a step has n of them."""
    senders = order.events[0] * (rounds // order.rounds) if by_arrival else [*range(n)] * rounds
    return np.argsort(senders, kind="stable").reshape(n, rounds).T // n


def measure(
    algorithm: Algorithm,
    model: LinearModel,
    optimum: Array,
    experiment: CurveExperiment,
    rounds: int,
    runs: int,
    seed: int,
    order: ArrivalOrder | None = None,
    with_constants: bool = False,
) -> ErrorSamples:
    """Measure `runs` independent runs of `rounds` rounds.

    Full gradients are evaluated at the first 32 steps and then at intervals of t / 16, and
    interpolated in between. Constants are the largest values at intervals of t / 4.
    """
    starts = algorithm.round_starts(rounds)
    offset = experiment.step_offset
    steps = int(starts[-1])
    schedule = offset / (offset + np.arange(steps)) if offset else None
    algorithm = replace(algorithm, outer=replace(algorithm.outer, schedule=None))
    algorithm = algorithm.with_step_size(experiment.step_size, schedule)

    averaged = experiment.quantity in ("gradient", "virtual")
    gradients_due = set(_sample_times(steps, 16))
    constants_due = set(_sample_times(steps, 4))
    constants: list[dict[str, float]] = []

    def measure_group(draws: Draws) -> tuple[Array, Array]:
        """Return the quantity and the final loss of each run of one group."""
        virtual = np.tile(model.x0, (draws.runs, 1))
        visited = dict[int, Array]()  # by step: the point at which |grad f|^2 is taken

        def observe(t: int, x: Array, g: Array) -> None:
            if with_constants and t in constants_due:
                constants.append(constants_at(model, x, algorithm.group))
            if averaged and t in gradients_due:
                visited[t] = virtual.copy() if experiment.quantity == "virtual" else x.mean(axis=0)
            if experiment.quantity.startswith("virtual"):
                virtual[...] -= experiment.virtual_scale * experiment.step_size * g.mean(axis=0)

        # Run the recursion, and collect the points and the constants.
        if order is None:
            result = iterate(algorithm, model, draws, [rounds], observer=observe)
        elif experiment.quantity == "virtual":  # v is rebuilt from the recorded gradients
            steps_of_v = _steps_of_v(order, rounds, algorithm.n, experiment.by_arrival)
            read_at = constants_due if with_constants else set()
            recorded = _RecordingObjective(model, steps_of_v, draws.runs, read_at)
            result = iterate(algorithm, recorded, draws, [rounds], replace(order, snapshots=None))
            path = model.x0 - experiment.step_size / algorithm.n * recorded.sums.cumsum(axis=0)
            visited = {t: path[t] for t in sorted(gradients_due)}
            constants.extend(constants_at(model, x) for x in recorded.reads.values())
        else:  # workers have no common step, so the model is observed between rounds
            points = [*_sample_times(rounds, 16), rounds]
            result = iterate(algorithm, model, draws, points, replace(order, snapshots=None))
            visited = dict(zip(starts[points].tolist(), result.model, strict=True))
            constants.extend(constants_at(model, x[None]) for x in result.model if with_constants)

        # Reduce each run to one number.
        last = result.model[-1]
        if averaged:
            gradients = along_curves(model.gradient, model, np.array(list(visited.values())))
            norms = (gradients**2).sum(axis=-1)
            values: Array = [np.interp(np.arange(steps), [*visited], run).mean() for run in norms.T]
        else:
            point = virtual if experiment.quantity == "virtual_distance" else last
            values = ((point - optimum) ** 2).sum(axis=-1)
            if experiment.quantity == "worker_distance":
                # mean_i |x_i - x*|^2 = |mean - x*|^2 + mean_i |x_i - mean|^2
                values += result.consensus2[-1]
        return values, model.loss(last)

    results = [measure_group(draws) for _, draws in run_groups(algorithm, runs, seed, rounds)]
    samples, losses = np.hstack(results)
    names = constants[0] if constants else ()
    largest = {name: max(sample[name] for sample in constants) for name in names}
    decrease = float(model.loss(model.x0[None])[0] - losses.mean())
    return ErrorSamples(steps, samples, decrease, largest)
