"""A log in its predicted band."""

import numpy as np
lazy from matplotlib.figure import Figure

from bench.experiment.description import Experiment
from bench.experiment.judging import Finding
from mpiddl.arrays import Array


def draw(experiment: Experiment, steps: Array, log: Array, finding: Finding) -> Figure:
    """Return a figure of the runs `log` (runs, steps), and of what `finding` compared them with."""
    figure = Figure(figsize=(7.5, 4.4), layout="constrained")
    axes = figure.subplots()
    fit = finding.fit

    # Show the gap to the minimum, unless the log can lie below that.
    f_star = experiment.loss.minimum
    is_gap = fit and fit.reading.has_penalty and experiment.logs_one_model
    base = f_star if is_gap and not (log < f_star).any() else 0.0
    lines = axes.plot(steps[steps > 0], log.T[steps > 0] - base, color="0.65", linewidth=0.8)
    lines[0].set_label("your log")

    if fit:
        centres = fit.steps
        low, high = fit.band.limits
        label = f"expected: the mean of {fit.reference[..., 0].size} NumPy reference runs"
        axes.plot(centres, fit.expected - base, color="C0", label=label)
        label = "band for one run" if len(log) == 1 else f"band for the mean of {len(log)} runs"
        axes.fill_between(centres, low - base, high - base, color="C0", alpha=0.2, label=label)

        logged = fit.logged - base
        is_inside = fit.distances <= 1
        for chosen, style, where in (is_inside, "ko", "inside"), (~is_inside, "C3X", "outside"):
            if chosen.any():
                label = f"your log's mean in a window, {where}"
                axes.plot(centres[chosen], logged[chosen], style, label=label)

    if (other := finding.other) and "lr" in other.changes:
        label = f"expected at the step size {other.changes['lr']:.3g}"
        axes.plot(other.steps, other.expected - base, "C1--", label=label)

    axes.set(xlabel="step", ylabel="loss - f*" if base else "loss", xscale="log")
    axes.set_yscale("log" if np.nanmin(log, initial=1) > 0 else "linear")
    title = f"{experiment.spec.short_text} on {experiment.loss.data.name}: {finding.verdict}"
    axes.set_title(title, parse_math=False)
    axes.legend(fontsize="small")
    return figure
