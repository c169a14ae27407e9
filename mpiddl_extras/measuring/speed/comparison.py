"""Time one run of a comparison against a plain NumPy loop, at the size of EF21's paper.

Both run EF21 with top-1 and exact gradients on a logistic loss with a nonconvex penalty, and note
|grad f|^2 after every step. The comparison's time includes tracing the rule and checking the trace.
"""

import time
from collections.abc import Callable

import numpy as np

from mpiddl.arrays import Array
from mpiddl.problems.logistic import LogisticRegression
from mpiddl.rules import ef21
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.paired import PairedRuns
from mpiddl_extras.rules.runs.setting import Setting

SHAPE = 8124, 112  # of the LIBSVM file mushrooms
DENSITY = 0.19  # the share of its entries that are 1; the others are 0
WORKERS = 20
STEPS = 1000
STEP_SIZE = 0.05
PENALTY_WEIGHT = 0.1
REPETITIONS = 3
MAX_RATIO = 2


def problem_of(features: Array, labels: Array, workers: int = WORKERS) -> LogisticRegression:
    """Return the paper's problem on these data."""
    return LogisticRegression.from_arrays(
        features,
        labels,
        workers,
        seed=0,
        sharding="sorted",
        batch=None,
        penalty="nonconvex",
        lam=PENALTY_WEIGHT,
    )


def compared_run(problem: LogisticRegression, steps: int) -> Array:
    """Return |grad f|^2 from the start on, as a comparison computes it."""
    setting = Setting(problem, STEP_SIZE, steps, metric="gradient")
    rule = make_rule("ef21", ef21, setting, Graphs(""), f"topk:{0.5 / problem.layout.size}")
    return PairedRuns(rule, setting).curves(STEP_SIZE, range(1)).gaps[0]


def plain_run(problem: LogisticRegression, steps: int) -> Array:
    """Return the same by a loop over steps and workers."""
    shards = [problem._rows64[rows] for rows in problem._shards.rows]
    scale = len(shards) / len(problem._rows64)

    x = problem.start()
    estimates = np.zeros((len(shards), x.size))
    gradients = np.empty_like(estimates)
    norms = []
    for _ in range(steps + 1):
        # The gradients of lam sum x^2 / (1 + x^2), and of log(1 + exp(-a x)) for each row a,
        # which is stored multiplied by its label.
        penalty = 2 * PENALTY_WEIGHT * x / (1 + x * x) ** 2
        for worker, rows in enumerate(shards):
            gradients[worker] = penalty - scale * (1 / (1 + np.exp(rows @ x))) @ rows
            # EF21 with top-1 corrects the entry of the estimate that is furthest off.
            largest = abs(gradients[worker] - estimates[worker]).argmax()
            estimates[worker, largest] = gradients[worker, largest]
        norms.append(np.square(gradients.mean(axis=0)).sum())
        x = x - STEP_SIZE * estimates.mean(axis=0)
    return np.array(norms)


def time_ef21(problem: LogisticRegression | None = None) -> Measurement:
    """Return the ratio of the CPU times; by default on random data of the paper's shape."""
    if problem is None:
        random = np.random.default_rng(0)
        features = random.random(SHAPE) < DENSITY
        scores = features @ random.normal(size=SHAPE[1])
        problem = problem_of(features, scores > np.median(scores))

    def seconds(run: Callable[[LogisticRegression, int], Array], steps: int) -> float:
        began = time.process_time()
        run(problem, steps)
        return time.process_time() - began

    seconds(compared_run, 1)  # its imports
    ratios = [seconds(compared_run, STEPS) / seconds(plain_run, STEPS) for _ in range(REPETITIONS)]
    return summarize(f"EF21 in a comparison, n = {WORKERS}", "x NumPy loop", ratios, MAX_RATIO)
