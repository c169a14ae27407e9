"""The plots of a row as data: the loss curve and the stall test.

The stall test shows the error against the run length T; a is the offset of a 1 / (t + a) step size.
"""

from collections.abc import Iterator
from dataclasses import replace

import numpy as np

from bench.curves.rows import CheckedRow
from bench.output.series import Plot, line
from bench.predictions.convergence import QUANTITIES, horizons, tolerance_band


def plots(row: CheckedRow) -> Iterator[Plot]:
    """Yield the loss curve and, where it was measured, the stall test."""
    yield _loss_plot(row)
    measured_exponent = row.checks["rate"].value
    if measured_exponent is not None:
        yield _stall_plot(row, measured_exponent)


def _loss_plot(row: CheckedRow) -> Plot:
    study = row.study
    curve = row.outcome.mpi_curve or row.outcome.curve
    steps = curve["step"]

    lines = [line("MPI run", steps, curve["loss"] - row.plan.f_star)]
    if not study.rule_violation:
        kind = "simulated" if row.plan.missing_reference else "reference"
        label = f"mean of {len(study.gaps)} {kind} runs"
        lines.append(line(label, steps, study.gaps.mean(axis=0), "reference"))
    if row.prediction is not None:
        band = tolerance_band(study)
        low = tuple(row.prediction - band)
        high = tuple(row.prediction + band)
        predicted = line("prediction, with tolerance", steps, row.prediction, "theory")
        lines.append(replace(predicted, low=low, high=high))

    quantity = "f" if row.table.problem().constants.f_star is None else "f - f*"
    return Plot("loss", "gradients per worker", quantity, tuple(lines), log_y=True)


def _stall_plot(row: CheckedRow, measured: float) -> Plot:
    study = row.study
    lengths = horizons(study)
    means = np.array([errors.samples.mean() for errors in study.stall_test])
    lines = [line(f"reference runs: exponent {measured:.2f}", lengths, means, "reference")]
    if (exponent := row.record["rate_predicted"]) is not None:
        # The theorem gives only the slope, so its line starts at the first measured point.
        label = f"{row.record['theorem']}: exponent {exponent:g}"
        lines.append(line(label, lengths, means[0] * (lengths / lengths[0]) ** exponent, "theory"))

    experiment = study.stall_experiment
    x_label = "T + a" if experiment.step_offset else "horizon T"
    y_label = QUANTITIES[experiment.quantity]
    return Plot("stall test", x_label, y_label, tuple(lines), log_x=True, log_y=True)
