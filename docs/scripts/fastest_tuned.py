"""Print the table of speed-ups with each cell at its best step size, which is in brackets."""

from math import inf, nan

import numpy as np

from bench.commands.run.fastest import runs
from bench.commands.run.fastest.judging import standings
from bench.commands.run.fastest.setting import (
    BASELINE,
    CLUSTERS,
    METHODS,
    SEEDS,
    TARGET_STEPS,
    Cluster,
    Trial,
)
from bench.output.fastest import MARKS
from mpiddl.arrays import Array

STEP_SIZES = (1.0, 1.5, 2.0, 3.0, 4.0, 6.0)


def best_times(name: str, targets: list[float]) -> dict[Cluster, tuple[float, Array]]:
    """Return for each cluster a method's best step size, and its time with each seed."""
    per_round = runs.round_times(Trial(name, seed=0))
    best = dict.fromkeys(CLUSTERS, (nan, np.full(SEEDS, inf)))
    for step_size in STEP_SIZES:
        trials = (Trial(name, seed, step_size) for seed in range(SEEDS))
        costs = [runs.costs(trial, targets[trial.seed], per_round) for trial in trials]
        for cluster in CLUSTERS:
            times = np.array([cost[cluster].time for cost in costs])
            if times.prod() < best[cluster][1].prod():
                best[cluster] = step_size, times
    return best


def main() -> None:
    """Print a Markdown table."""
    targets = [runs.target_loss(seed, TARGET_STEPS) for seed in range(SEEDS)]
    best = {name: best_times(name, targets) for name in METHODS}

    print(f"| Method | {' | '.join(cluster.name.capitalize() for cluster in CLUSTERS)} |")
    print("|---" * (1 + len(CLUSTERS)) + "|")
    for name, method in METHODS.items():
        cells = []
        for cluster in CLUSTERS:
            times = {other: best[other][cluster][1] for other in METHODS}
            mark = MARKS.get(standings(times).get(name, ""), "")
            speedup = (times[BASELINE] / times[name]).prod() ** (1 / SEEDS)
            cells.append(f"{mark} {speedup:.2f} ({best[name][cluster][0]:g})".strip())
        print(f"| {method} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
