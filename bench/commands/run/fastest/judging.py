"""One column of the table of speed-ups: its records, its winner or tie, and its verdicts."""

from collections.abc import Mapping, Sequence
from math import isfinite, log
from statistics import fmean

import numpy as np

from bench.commands.run.fastest.formulas import predicted_round_time
from bench.commands.run.fastest.runs import Cost
from bench.commands.run.fastest.setting import BASELINE, METHODS, STEP_SIZE, Cluster, Trial
from bench.commands.run.rows import COVERAGE
from bench.harness.targets import MIN_LEAD
from bench.harness.variants import parse_spec
from bench.output.fastest import ROUND_TOLERANCE
from bench.output.schema import SpeedupRecord
from mpiddl.arrays import Array
from theory.common.statistics import mean


def standings(times: Mapping[str, Array]) -> dict[str, str]:
    """Return "wins" for one row or "ties" for several, given each row's time with every seed.

    A row is beaten if the whole interval of its time over that of the fastest row is above
    `MIN_LEAD`, or if it misses the target with any seed.
    """
    logs = {name: np.log(row) for name, row in times.items() if np.isfinite(row).all()}
    if not logs:
        return {}

    fastest = min(logs.values(), key=fmean)
    least_lags = {name: mean(row - fastest, COVERAGE).low for name, row in logs.items()}
    unbeaten = [name for name, lag in least_lags.items() if lag <= log(1 + MIN_LEAD)]
    return dict.fromkeys(unbeaten, "wins" if len(unbeaten) == 1 else "ties")


def judge_cluster(
    cluster: Cluster,
    costs: Mapping[str, Sequence[Mapping[Cluster, Cost]]],
    round_times: Mapping[str, Mapping[Cluster, float]],
    setting: str,
) -> list[SpeedupRecord]:
    """Return a record for each row. `costs` has the results of each row's seeds."""
    times = {name: np.array([seed[cluster].time for seed in costs[name]]) for name in costs}
    leaders = standings(times)

    records = []
    for name, seeds in costs.items():
        speedups = times[BASELINE] / times[name]
        speedup = float(np.exp(np.log(speedups).mean()))

        measured = round_times[name].get(cluster)
        predicted = None
        verdict = ""
        if measured is not None:
            predicted = predicted_round_time(Trial(name, seed=0), cluster)
            verdict = "HOLDS" if abs(measured / predicted - 1) <= ROUND_TOLERANCE else "FAILS"

        record = SpeedupRecord(
            method=METHODS[name],
            name=name,
            variant=str(parse_spec(name).variant(STEP_SIZE)),
            cluster=cluster.name,
            speedup=speedup if isfinite(speedup) else None,
            speedups=speedups.tolist(),
            standing=leaders.get(name, ""),
            rounds_to_target=fmean(seed[cluster].rounds for seed in seeds),
            round_time=measured,
            predicted_round_time=predicted,
            verdict=verdict,
            setting=setting,
        )
        records.append(record)
    return records
