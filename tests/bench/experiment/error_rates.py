"""Measure how often `mpiddl.predict` misjudges a script, and how well it predicts tuned runs.

    python -m tests.bench.experiment.error_rates FILE...

Each file is a data set with two labels. Four scripts, written apart from the prediction, train on
it correctly and with each of their bugs. Every option that describes them is given to `predict`.
docs/performance.md has the results for two data sets, which were not used to set the thresholds.
"""

import math
import sys
from collections import Counter
from itertools import islice, product
from pathlib import Path

import numpy as np

import mpiddl
from bench.inputs.datasets import read

WORKERS, BATCH, RIDGE, PERIOD, DENSITY, MOMENTUM = 8, 8, 0.01, 4, 0.05, 0.9
LOGGED_STEPS = range(0, 241, PERIOD)
CORRECT_SEEDS, BUG_SEEDS, RUNS_AT_ONCE = 100, 20, 5

SCRIPTS = {  # the variant, the step size, the shards, and the loss that is logged
    "momentum": ("bsp / momentum:{lr},beta=0.9", 0.01, "iid", "mean"),
    "local": (f"local:{PERIOD} / sgd:{{lr}}", 0.1, "sorted", "mean"),
    "gossip": ("bsp / gossip:ring / sgd:{lr}", 0.1, "sorted", "rank0"),
    "top-k": (f"bsp / ef+topk:{DENSITY} / sgd:{{lr}}", 0.1, "iid", "batches"),
}
BUGS = {
    "momentum": ("step over n", "step times n", "momentum forgotten"),
    "local": ("no averaging", "all read shard 0", "one batch for ever"),
    "gossip": ("no averaging", "one neighbour only", "step over n"),
    "top-k": ("no error feedback", "largest by value", "one batch for ever"),
}
STEP_FACTORS = {"step over n": 1 / WORKERS, "step times n": WORKERS}

TARGET_GAP, TUNED_RUNS, MOST_STEPS = 0.02, 48, 200
TUNED_FACTORS = 2 ** np.linspace(-1, 1, 5)  # of the predicted step size


class Data:
    """Standardised features, and their rows with a bias and the sign of the label."""

    def __init__(self, path):
        data = read(Path(path), scaling="raw")
        spread = data.features.std(axis=0)
        self.features = (data.features - data.features.mean(axis=0)) / np.where(spread, spread, 1)
        self.labels = data.labels
        signs = np.where(self.labels > 0, 1, -1)[:, None]
        self.rows = np.column_stack((self.features, np.ones(len(signs)))) * signs

    def loss(self, x, rows=slice(None)):
        return np.logaddexp(0, -self.rows[rows] @ x).mean() + RIDGE / 2 * x @ x


def steps_of(data, script, lr, seed, bug=""):
    """Yield the workers' models and their next batches, before each step."""
    rng = np.random.default_rng(seed)
    order = rng.permutation(len(data.rows))
    if SCRIPTS[script][2] == "sorted":
        order = order[np.argsort(data.labels[order], kind="stable")]
    shards = np.array_split(order, WORKERS)
    if bug == "all read shard 0":
        shards = [shards[0]] * WORKERS
    lr *= STEP_FACTORS.get(bug, 1)
    models, memory = np.zeros((2, WORKERS, data.rows.shape[1]))

    for step in range(sys.maxsize):
        if step == 0 or bug != "one batch for ever":
            batches = np.array([shard[rng.integers(len(shard), size=BATCH)] for shard in shards])
        yield models, batches

        rows = data.rows[batches]
        slopes = (1 - np.tanh(np.matvec(rows, models) / 2)) / 2
        gradients = RIDGE * models - np.vecmat(slopes, rows) / BATCH
        match script:
            case "momentum":
                memory = (bug != "momentum forgotten") * MOMENTUM * memory + gradients
                models = models - lr * memory.mean(axis=0)
            case "local":
                models = models - lr * gradients
                if (step + 1) % PERIOD == 0 and bug != "no averaging":
                    models[:] = models.mean(axis=0)
            case "gossip":
                models = models - lr * gradients
                shifts = {"no averaging": [0], "one neighbour only": [0, 1]}.get(bug, [-1, 0, 1])
                models = np.mean([np.roll(models, shift, axis=0) for shift in shifts], axis=0)
            case "top-k":
                updates = lr * gradients + (bug != "no error feedback") * memory
                scores = updates if bug == "largest by value" else np.abs(updates)
                places = np.argsort(np.argsort(-scores, axis=1), axis=1)
                sent = updates * (places < math.ceil(DENSITY * updates.shape[1]))
                memory = updates - sent
                models = models - sent.mean(axis=0)


def log_of(data, script, seed, bug=""):
    """Return the losses that the script logs at `LOGGED_STEPS`."""
    _, lr, _, logged = SCRIPTS[script]
    measure = {
        "mean": lambda models, batches: data.loss(models.mean(axis=0)),
        "rank0": lambda models, batches: data.loss(models[0]),
        "batches": lambda models, batches: np.mean([*map(data.loss, models, batches)]),
    }[logged]
    states = islice(steps_of(data, script, lr, seed, bug), 0, LOGGED_STEPS.stop, PERIOD)
    return [measure(*state) for state in states]


def prediction_of(data, script):
    variant, lr, sharding, logged = SCRIPTS[script]
    return mpiddl.predict(
        variant.format(lr=lr),
        (data.features, data.labels),
        workers=WORKERS,
        batch=BATCH,
        sampling="replacement",
        sharding=sharding,
        weighting="none",
        features="raw",
        bias="penalised",
        penalty="ridge",
        ridge=RIDGE,
        start=0,
        logged=logged,
        averaged=False,
    )


def outcomes(data, script, prediction, bug, seeds):
    """Count the verdicts and hints on single runs and on groups, as (runs, outcome)."""
    logs = np.array([log_of(data, script, seed, bug) for seed in range(seeds)])
    factor = 1 - MOMENTUM if bug == "momentum forgotten" else STEP_FACTORS.get(bug, math.nan)
    true_hint = f"step size {factor * SCRIPTS[script][1]:g},"
    counts = Counter()
    for runs in 1, RUNS_AT_ONCE:
        for group in logs.reshape(-1, runs, len(LOGGED_STEPS)):
            result = prediction.check(LOGGED_STEPS, group)
            counts.update([(runs, "all"), (runs, result.verdict)])
            if result.verdict == "FAILS" and result.hint:
                counts[runs, "true hint" if true_hint in result.hint else "other hint"] += 1
    return counts


def tuned_steps(data, script, lr, f_star):
    """Return the steps until several runs' mean gap is the target, interpolated on a log scale."""
    period = PERIOD if script == "local" else 1
    runs = [steps_of(data, script, lr, seed) for seed in range(TUNED_RUNS)]
    before = math.inf
    for index, states in enumerate(islice(zip(*runs, strict=True), 0, MOST_STEPS, period)):
        gap = np.mean([data.loss(models.mean(axis=0)) for models, _ in states]) - f_star
        if gap <= TARGET_GAP:
            return period * (index - math.log(TARGET_GAP / gap) / math.log(before / gap))
        before = gap
    return math.inf


def describe(counts):
    names = "HOLDS", "FAILS", "UNDECIDED", "true hint", "other hint"
    return "; ".join(
        f"{counts[runs, 'all']} x {runs}: "
        + ", ".join(f"{counts[runs, name]} {name}" for name in names if counts[runs, name])
        for runs in (1, RUNS_AT_ONCE)
    )


def main(*paths):
    totals = {"correct": Counter(), "bugs": Counter()}
    for (path, data), script in product(zip(paths, map(Data, paths), strict=True), SCRIPTS):
        prediction = prediction_of(data, script)
        name = f"{Path(path).name}, {script}"
        for bug in "", *BUGS[script]:
            counts = outcomes(data, script, prediction, bug, BUG_SEEDS if bug else CORRECT_SEEDS)
            totals["bugs" if bug else "correct"] += counts
            print(f"{name}, {bug or 'correct'}: {describe(counts)}", flush=True)

        if script in ("local", "gossip"):
            cost = prediction.cost(TARGET_GAP)
            step_sizes = cost.lr * TUNED_FACTORS
            tuned = min(tuned_steps(data, script, lr, prediction.f_star) for lr in step_sizes)
            print(f"{name}, steps to the target: predicted {cost.steps:.1f}, tuned {tuned:.1f}")

    for name, counts in totals.items():
        print(f"all {name}: {describe(counts)}")


if __name__ == "__main__":
    main(*sys.argv[1:]) if sys.argv[1:] else sys.exit(__doc__)
