"""The plots of a row as data: the loss curve and the rate.

A row is one variant on one problem. The rate plot shows the error against the run length T, for
reference runs of the variant's NumPy implementation; a is the offset of a 1 / (t + a) step size.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from bench.commands.run.curves.convergence import QUANTITIES, band, horizons
from bench.commands.run.curves.rows import CheckedRow
from bench.output.series import Series, line

__all__ = ["plots"]


def plots(row: CheckedRow) -> Iterator[Series]:
    """Yield the loss curve and, where it was measured, the rate."""
    study, curve = row.study, row.outcome.mpi_curve or row.outcome.curve  # MPI, or else simulated
    steps = curve["step"]
    lines = [line("MPI run", steps, curve["loss"] - row.plan.f_star)]
    if study.prediction is not None:
        low, high = (tuple(study.prediction + sign * band(study)) for sign in (-1, 1))
        predicted = line("prediction, with tolerance", steps, study.prediction, "theory")
        lines.append(replace(predicted, low=low, high=high))
    elif not study.violation:  # the event log kept the algorithm's rules
        label = f"mean of {len(study.gaps)} {'simulated' if row.plan.missing else 'reference'} runs"
        lines.append(line(label, steps, study.gaps.mean(axis=0), "reference"))
    quantity = "f" if row.table.problem().constants.f_star is None else "f - f*"
    yield Series("loss", "gradients per worker", quantity, tuple(lines), log_y=True)
    if row.checks["rate"].value is None:
        return
    t, means = horizons(study), np.array([one.samples.mean() for one in study.rate])
    lines = [
        line(f"reference runs: exponent {row.checks['rate'].value:.2f}", t, means, "reference")
    ]
    if (exponent := row.record["rate_predicted"]) is not None:
        label = f"{row.record['theorem']}: exponent {exponent:g}"
        lines.append(line(label, t, means[0] * (t / t[0]) ** exponent, "theory"))
    experiment = study.rate_experiment
    axes = "T + a" if experiment.shift else "horizon T", QUANTITIES[experiment.quantity]
    yield Series("rate", *axes, tuple(lines), log_x=True, log_y=True)
