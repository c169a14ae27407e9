"""Count the bounds of the table of rates that workers meet without communicating.

    python docs/scripts/silent_workers.py

The functions, step sizes, bounds and tolerances are those of `bench --only rates`. Only the
training differs: each worker takes SGD steps on its own loss. The control averages after every
step, and should meet all bounds. docs/bench-checks.md has the result.
"""

from functools import cache
from typing import NamedTuple

import numpy as np

from bench.predictions.checks import Status
from bench.rates.bound_runs import BoundMeasurement, BoundRun, simulate_bound_run
from bench.rates.command import plan_row
from bench.rates.iterates import Iterate, MeanErrors, Trace, mean_errors
from bench.rates.methods import METHODS
from bench.rates.packed_problem import Block, PackedProblem
from bench.rates.training import Training, simulate_quietly
from mpiddl.arrays import Array


class Errors(NamedTuple):
    """The errors on one class of losses, at the mean model and at the workers' own."""

    at_mean: MeanErrors
    at_own: MeanErrors


@cache
def train(training: Training) -> tuple[dict[str, Errors], float]:
    """Return the errors by class of losses, and the largest difference between two models."""
    problem = PackedProblem(
        training.blocks,
        workers=training.workers,
        steps=training.horizons[-1],
        seed=training.seed,
        by_worker=True,
    )
    simulate_quietly(training, problem)

    def errors_of(block: Block, models: Array) -> MeanErrors:
        return mean_errors(Trace(block, models, models, None), Iterate.MODEL, training.horizons)

    errors = {}
    by_block = np.split(problem.models, len(training.blocks), axis=2)
    for block, models in zip(training.blocks, by_block, strict=True):
        own = [errors_of(block, one) for one in np.split(models, training.workers, axis=1)]
        errors[block.losses] = Errors(errors_of(block, models), MeanErrors(*np.mean(own, axis=0)))
    return errors, float(np.ptp(problem.models, axis=1).max())


@cache
def constants_of_arrivals(run: BoundRun) -> BoundMeasurement:
    """Return the constants that a bound on a graph takes from its method's arrival order."""
    return simulate_bound_run(run) if run.training.lag_rounds else BoundMeasurement()


def measure(run: BoundRun, communicates: bool) -> BoundMeasurement:
    """Return the errors that the theorems of `run` bound, with plain SGD in place of its method.

    No update is ever pending, so the mean model stands for a virtual iterate or a server's model.
    """
    given = run.training
    period = 1 if communicates else given.horizons[-1]  # the only average follows the last gradient
    variant = f"local:{period} / allreduce"
    errors, spread = train(
        Training(variant, given.workers, given.blocks, given.horizons, given.seed)
    )
    if communicates != (spread == 0):
        raise SystemExit(f"under {variant}, the workers' models differ by {spread:g}")

    bounded = {}
    for (losses, (at_mean, at_own)), iterate in zip(errors.items(), run.iterates, strict=True):
        counts_both = iterate is Iterate.SERVER_AND_READ
        bounded[losses] = MeanErrors(*np.add(at_mean, at_own)) if counts_both else at_mean
    return BoundMeasurement(bounded, constants_of_arrivals(run).constants)


def main() -> None:
    """Print how many bounds are met with and without communication, and name the others."""
    studies = [plan_row(method, seed=0) for method in METHODS]
    for communicates, label in (True, "averaging after every step"), (False, "no communication"):
        met = {}
        for study in studies:
            measured = {run: measure(run, communicates) for run in study.bound_runs}
            for losses, comparison in study.bounds(measured).items():
                met[f"{study.method.name}, {losses}"] = comparison.check.status is Status.PASSED

        print(f"{label}: below {sum(met.values())} of {len(met)} bounds")
        for cell in (cell for cell, is_met in met.items() if not is_met):
            print(f"  above: {cell}")


if __name__ == "__main__":
    main()
