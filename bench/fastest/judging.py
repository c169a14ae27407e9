"""One column of the table of speed-ups: its records, its winner or tie, and its verdicts."""

from collections.abc import Mapping, Sequence
from math import isfinite, log
from statistics import fmean

import numpy as np

from bench.fastest.formulas import predicted_round_time
from bench.fastest.record import SpeedupRecord
from bench.fastest.runs import Result
from bench.fastest.setting import BASELINE, Cluster, Method
from bench.fastest.table import ROUND_TOLERANCE
from bench.harness.targets import MIN_LEAD
from bench.harness.variants import VariantSpec
from bench.output.uncertainty import COVERAGE
from mpiddl.arrays import Array
from theory.common.statistics import mean


def standings(times: Mapping[str, Array]) -> dict[str, str]:
    """Return "wins" for one row or "ties" for several, given each row's time with every seed.

    A row is beaten if the whole interval of its time over that of some other row is above
    `MIN_LEAD`, or if it misses the target with any seed. One seed gives no interval, so no result.
    """
    if any(len(row) == 1 for row in times.values()):
        return {}

    logs = {name: np.log(row) for name, row in times.items() if np.isfinite(row).all()}

    unbeaten = []
    for name, row in logs.items():
        clear_lag = max(mean(row - other, COVERAGE).low for other in logs.values())
        if clear_lag <= log(1 + MIN_LEAD):
            unbeaten.append(name)
    return dict.fromkeys(unbeaten, "wins" if len(unbeaten) == 1 else "ties")


def judge_cluster(
    cluster: Cluster, results: Mapping[Method, Sequence[Result]], caption: str
) -> list[SpeedupRecord]:
    """Return a record for each row, from the fastest of its `results`: one for each step size."""
    best = {
        method: min(tried, key=lambda result: result.mean_time(cluster))
        for method, tried in results.items()
    }
    leaders = standings({method.title: result.times(cluster) for method, result in best.items()})

    records = []
    for method, result in best.items():
        trial = result.trial
        speedups = best[BASELINE].times(cluster) / result.times(cluster)
        speedup = float(np.exp(np.log(speedups).mean()))
        grid = trial.setting.grid if method == BASELINE else trial.step_sizes
        is_at_edge = len(grid) > 1 and trial.step_size in (grid[0], grid[-1])

        measured = result.round_times.get(cluster) if method.ranks > 1 else None
        predicted = None if measured is None else predicted_round_time(trial, cluster)
        verdict = ""
        if measured is not None and predicted is not None:
            verdict = "HOLDS" if abs(measured / predicted - 1) <= ROUND_TOLERANCE else "FAILS"

        record = SpeedupRecord(
            method=method.title,
            name=VariantSpec(method.spec.text).name if method.ranks > 1 else "",
            variant=str(trial.run_on(cluster).variant),
            cluster=cluster.name,
            speedup=speedup if isfinite(speedup) else None,
            speedups=speedups.tolist(),
            standing=leaders.get(method.title, ""),
            rounds_to_target=fmean(seed[cluster].rounds for seed in result.costs),
            round_time=measured,
            predicted_round_time=predicted,
            verdict=verdict,
            setting=caption,
            ranks=method.ranks,
            step_size=None if method.keeps_step_size else trial.step_size,
            at_grid_edge=is_at_edge,
        )
        records.append(record)
    return records
