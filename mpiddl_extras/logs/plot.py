"""The figures of `check`: a curve with its floor, slopes and bound, or beside its baseline."""

import math
from contextlib import AbstractContextManager
from typing import Any

import numpy as np
lazy import matplotlib.style
lazy from matplotlib.figure import Figure

from mpiddl_extras.logs.baseline import SIGMAS, BaselineCosts
from mpiddl_extras.logs.check import Evidence
from mpiddl_extras.logs.comparison import bound_at_steps
from mpiddl_extras.logs.fit import log_bins
from mpiddl_extras.logs.quantities import Curve, factor_value, running_mean
from mpiddl_extras.logs.verdict import Finding

MAX_POINTS = 4000


def default_style() -> AbstractContextManager[None]:
    """Return the context in which to draw and save a figure, without the user's matplotlibrc."""
    return matplotlib.style.context("default")


def figure(curve: Curve, finding: Finding, evidence: Evidence) -> Any:
    """Return a Matplotlib figure, in the units of the logged column."""
    fig = Figure(figsize=(7.5, 4.8), layout="constrained")
    axes = fig.subplots()
    conversion = evidence.conversion
    fit = evidence.fit

    # The data.
    shown = np.unique(np.geomspace(1, len(curve.t), MAX_POINTS).round().astype(int)) - 1
    t = curve.t[shown]
    bins = log_bins(curve.t, curve.runs)
    axes.set_xscale("log")
    if bins.y.min() > 0 or (curve.min_is_zero and bins.y.max() > 0):
        axes.set_yscale("log", nonpositive="mask")
    axes.plot(t, curve.mean[shown], color="0.8", linewidth=0.7, label="logged")
    axes.plot(bins.t, bins.y, "o", color="C0", markersize=3, label="mean of each bin")
    if conversion.averaged:
        average = running_mean(curve.t, curve.mean)
        axes.plot(t, average[shown], color="C0", label="mean over steps so far")
    lowest = axes.get_ylim()[0]

    # The floor, and the fitted and predicted slopes from a common start.
    floor = fit.floor.value if fit and fit.floor else 0.0
    if floor:
        axes.axhline(floor, color="0.3", linestyle=":", label=f"floor {floor:.3g}")
    if fit and (fitted := fit.exponent):
        x = np.geomspace(fitted.first, fitted.last, 30)
        excess = np.maximum(np.interp(x - fit.shift, bins.t, bins.y) - floor, curve.resolution)
        start = np.exp(np.mean(np.log(excess) - fitted.value * np.log(x / x[0])))
        lines = (("fitted", fitted.value, "C1-"), ("predicted", evidence.bound.exponent, "C2--"))
        for name, power, style in lines:
            if math.isfinite(power):
                y = floor + start * (x / x[0]) ** power
                axes.plot(x - fit.shift, y, style, label=f"{name} exponent {power:.2f}")

    # The bound, in the column's units.
    values = evidence.bound.values
    scale = factor_value(conversion.lower, values) or factor_value(conversion.upper, values)
    if evidence.comparison and scale:
        label = "bound" if conversion.column == conversion.target else "bound, converted"
        bound = bound_at_steps(evidence.bound, t, conversion.averaged or conversion.is_weighted)
        axes.plot(t, bound / scale, "C3", label=label)
        if axes.get_yscale() == "log":
            axes.set_ylim(bottom=max(axes.get_ylim()[0], lowest / 1e3))

    name = "loss - f*" if curve.column == "loss" and curve.min_is_zero else curve.column
    axes.set(
        xlabel="step, counted from 1",
        ylabel=name if conversion.power == 1 else f"sqrt({name})",
        title=f"{evidence.bound.theorem.name}: {finding.verdict.name}",
    )
    axes.legend(fontsize="small")
    return fig


def baseline_figure(finding: Finding, costs: BaselineCosts) -> Any:
    """Return a Matplotlib figure of both losses, and of where they reach the same level."""
    fig = Figure(figsize=(7.5, 4.8), layout="constrained")
    axes = fig.subplots()
    for name, style, curve in zip(("run", "baseline"), ("-", "--"), costs.curves, strict=True):
        margin = SIGMAS * curve.error
        axes.plot(curve.t, curve.y, style, label=name)
        label = f"± {SIGMAS:g} standard errors"
        axes.fill_between(curve.t, curve.y - margin, curve.y + margin, alpha=0.2, label=label)
    if costs.level is not None:
        label = f"{costs.ratios['steps'].value:.2f} times the {costs.unit}s to {costs.level:.4g}"
        axes.plot(costs.amounts["steps"], [costs.level] * 2, "ko-", markersize=4, label=label)
    axes.set(
        xlabel=costs.unit,
        ylabel="smoothed loss",
        xscale="log",
        yscale="log" if all(one.y[-1] > 0 for one in costs.curves) else "linear",
        title=f"At most {costs.slowdown:g} times the {costs.unit}s: {finding.verdict.name}",
    )
    axes.legend(fontsize="small")
    return fig
