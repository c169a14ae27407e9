"""Measure how often `theory check` passes a broken run or fails a correct one.

    python -m tests.mpiddl_extras.logs.error_rates FOLDER SEED...

trains the runs of `training_runs` with each seed, unless FOLDER has their logs, and prints the
error rates, then the verdicts on each kind of run.

There are 11 kinds of correct and 20 kinds of broken run of a convex model, an MLP and a small
transformer: 1,000 steps on four simulated workers, with one seed on each side and no constants.
docs/performance.md has the results for seeds 100 to 102, which were not used to develop the rules.
"""

import sys
from collections import Counter, defaultdict
from itertools import product
from pathlib import Path

from mpiddl_extras.logs.baseline import against_baseline
from mpiddl_extras.logs.check import check
from mpiddl_extras.logs.reading.reader import read_log
from mpiddl_extras.logs.verdict import Verdict
from tests.mpiddl_extras.logs import training_runs as runs

CHECKS = (
    ("theorem", "log"),
    ("theorem", "ordinary"),
    ("baseline", "log"),
    ("baseline", "ordinary"),
    ("baseline", "held-out"),
)


def finding(folder: Path, seed: int, kind: str, against: str, form: str):
    log = read_log([runs.log_path(folder, kind, form)])
    if against == "theorem":
        return check(log, "bsp-nonconvex")[0]
    baseline = runs.log_path(folder, f"baseline {runs.recipe_of(kind, seed)}", form)
    return against_baseline(log, read_log([baseline]))[0]


def measure(root: Path, seeds, models=runs.MODELS, checks=CHECKS):
    """Return the counts of verdicts for each check and kind of run."""
    counts = defaultdict(Counter)
    for model, seed in product(models, seeds):
        if not (folder := root / f"{model}-{seed}").exists():
            runs.write_logs(model, seed, folder)
        for how, kind in product(checks, runs.CORRECT + runs.BROKEN):
            counts[how, kind][finding(folder, seed, kind, *how).verdict] += 1
    return counts


def share(counts, how, kinds, verdict: Verdict) -> str:
    total = sum((counts[how, kind] for kind in kinds), Counter())
    return f"{total[verdict]}/{total.total()} ({total[verdict] / total.total():.1%})"


def main(root: str, *seeds: str) -> None:
    counts = measure(Path(root), [int(seed) for seed in seeds])
    columns = {
        "Broken: HOLDS": (runs.BROKEN, Verdict.HOLDS),
        "Broken: UNDECIDED": (runs.BROKEN, Verdict.UNDECIDED),
        "Correct: FAILS": (runs.CORRECT, Verdict.FAILS),
        "Correct: UNDECIDED": (runs.CORRECT, Verdict.UNDECIDED),
    }
    print("| Against | Log |", " | ".join(columns), "|")
    for how in CHECKS:
        print("|", " | ".join([*how, *(share(counts, how, *x) for x in columns.values())]), "|")
    print("\nHOLDS, UNDECIDED and FAILS, for the rows above")
    order = (Verdict.HOLDS, Verdict.UNDECIDED, Verdict.FAILS)
    for kind in runs.CORRECT + runs.BROKEN:
        cells = ("".join(f"{counts[how, kind][x]:3}" for x in order) for how in CHECKS)
        print(f"{kind:30}", " |".join(cells))


if __name__ == "__main__":
    main(*sys.argv[1:])
