"""The picture of the page on predictions: the library's runs, with and without a bug."""

from copy import copy

import numpy as np
from figures import BAND_OPACITY, BAND_WIDTH, COLOURS, PROBLEM
from matplotlib.figure import Figure

import mpiddl
from bench.predictions import tables
from mpiddl.arrays import Array
from mpiddl.problems import Problem
from mpiddl_extras.rules.api import compare_curves

WORKERS = 4
QUADRATIC_STEPS = 60
QUADRATIC_STEP_SIZE = 0.1
DATA_STEPS = 256
DATA_SEEDS = 32


def with_shared_batches(problem: Problem) -> Problem:
    """Return a copy of `problem` in which all workers draw the batches of worker 0."""
    faulty = copy(problem)
    faulty.batch = lambda worker, step: problem.batch(0, step)  # type: ignore[method-assign]
    return faulty


def mean_gaps(problems: list[Problem], lr: float, steps: int) -> tuple[Array, Array]:
    """Return the steps, and the mean gap of the library's synchronous SGD over `problems`."""
    variant = mpiddl.Variant.parse(f"bsp / allreduce / identity / whole / sgd:{lr}")
    gaps = []
    for problem in problems:
        curve = mpiddl.simulate(mpiddl.Run(variant, problem, steps))[0].curve
        assert curve is not None
        assert problem.constants.f_star is not None
        gaps.append(curve["loss"] - problem.constants.f_star)
    assert curve is not None
    return curve["step"], np.mean(gaps, axis=0)


def predicted_on_quadratic(steps: Array, lr: float) -> Array:
    """Return the expected loss by the page's two recursions, in closed form."""
    squared_mean = (1 - lr) ** (2 * steps)
    variance = (1 - squared_mean) * lr / ((2 - lr) * WORKERS)
    return np.asarray(squared_mean + variance) / 2


def seeded_bug(figure: Figure) -> None:
    """Workers that draw the same batches still converge, but miss the predicted curve."""
    steps = np.arange(QUADRATIC_STEPS + 1)
    by_hand = steps, predicted_on_quadratic(steps, QUADRATIC_STEP_SIZE)
    quadratic = [mpiddl.problem("iso", WORKERS, seed=0, d=10_000)]

    bench = compare_curves("bsp", workers=WORKERS, sharding="replicated", steps=DATA_STEPS)
    by_bench = bench.curve["step"], bench.curve["predicted_gap"]
    options = tables.problem_options(PROBLEM, WORKERS, "replicated")
    data = [tables.build_problem(PROBLEM, WORKERS, seed, **options) for seed in range(DATA_SEEDS)]

    cases = {
        "A quadratic, predicted by hand": (by_hand, quadratic, QUADRATIC_STEP_SIZE),
        "Logistic regression, predicted by the bench": (by_bench, data, bench.step_size),
    }
    panels = figure.subplots(1, len(cases))
    for axes, (title, case) in zip(panels, cases.items(), strict=True):
        (steps, predicted), problems, lr = case
        axes.semilogy(
            steps, predicted, COLOURS[1], lw=BAND_WIDTH, alpha=BAND_OPACITY, label="predicted"
        )
        runs = {
            "correct": (problems, COLOURS[1]),
            "with the bug": (list(map(with_shared_batches, problems)), COLOURS[5]),
        }
        for label, (instances, colour) in runs.items():
            measured_steps, gaps = mean_gaps(instances, lr, int(steps[-1]))
            axes.plot(measured_steps, gaps, colour, lw=1.2, label=label)
            print(f"  {title}, {label}: {gaps[-1] / predicted[-1]:.2f} times the prediction")
        axes.set_title(title, loc="left", fontsize=10, fontweight="bold")
        axes.set_xlabel("steps")
    panels[0].set_ylabel("loss above the optimum")
