"""`ask --from`: the constants in a log of `log=`, and how many workers speed training up linearly.

Source  McCandlish et al., "An empirical model of large-batch training", 2018, section 2 and
        appendix D.  arXiv:1812.06162
Idea    With a tuned step size, a step of n workers makes the fraction
        p = |grad f|^2 / (|grad f|^2 + sigma2 / n) of a noise-free step's progress. So the steps are
        proportional to 1 + N / n, with N = n (1 - p) / p: N workers have half the efficiency of
        one. For a whole run, p is the mean over its steps.
"""

import math
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from typing import NamedTuple

import numpy as np
from scipy.ndimage import uniform_filter1d

from theory.curve_file import Log
from theory.empirical.statistics import mean
from theory.questions.constants import InputError
from theory.testbed import Floats

MIN_ESTIMATES = 5  # per phase
MAX_PHASES = 4


class Interval(NamedTuple):
    """An estimate and its 95 % confidence interval."""

    value: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.value:.3g} [{self.low:.3g}, {self.high:.3g}]"


@dataclass(frozen=True)
class Phase:
    """The means and the useful number of workers over the steps `first` to `last`."""

    first: int
    last: int
    grad_norm2: Interval
    sigma2: Interval
    workers: Interval


@dataclass(frozen=True)
class Scaling:
    """The useful number of workers, overall and by phase, and the constants found in the log."""

    workers: Interval
    phases: list[Phase]
    constants: dict[str, float]
    notes: list[str]

    def lines(self) -> Iterator[tuple[str, str]]:
        """Yield the label and text of each line of the answer."""
        yield "useful workers", f"{self.workers}: with so many, each is half as efficient as one"
        for phase in self.phases:
            moments = f"|grad f|^2 = {phase.grad_norm2}, sigma2 = {phase.sigma2}"
            yield f"steps {phase.first}-{phase.last}", f"{phase.workers} workers; {moments}"
        yield "constants", " ".join(f"{name}={x:.4g}" for name, x in self.constants.items())
        yield from (("note", note) for note in self.notes)


def _mean(values: Floats) -> Interval:
    return Interval(*map(float, astuple(mean(values, coverage=0.95))))


def _useful_workers(signal: Floats, total: Floats, n: float) -> Interval:
    """Return N from p = mean(signal) / mean(total), with an interval by the delta method."""
    if total.mean() <= 0:
        return Interval(math.inf, 0.0, math.inf)
    p = signal.mean() / total.mean()
    _, low, high = _mean(p + (signal - p * total) / total.mean())
    return Interval(*(float(max(n / x - n, 0)) if x > 0 else math.inf for x in (p, high, low)))


def _gradient_estimates(log: Log) -> tuple[Floats, dict[str, Floats]]:
    """Return the steps with finite estimates, and the columns there; 0 where one has no value."""
    runs = log.columns
    if not {"grad_norm2", "grad_variance", "workers"} <= set(runs):
        raise InputError(
            "the log has no estimates of the gradient's variance. Write one with log=FILE or "
            "launch --log FILE, on at least two workers"
        )
    if len(runs["grad_variance"]) > 1:
        raise InputError("the log holds several runs. Give one")
    steps, columns = runs["grad_variance"][0].steps, {}
    for name in ("grad_norm2", "grad_variance", "workers", "heterogeneity", "consensus2"):
        known = {t: x for run in runs.get(name, ()) for t, x in zip(*run[:2], strict=True)}
        columns[name] = np.array([known.get(step, 0.0) for step in steps])
    usable = np.isfinite([*columns.values()]).all(axis=0) & (columns["workers"] > 1)
    if usable.sum() < MIN_ESTIMATES:
        raise InputError(
            f"the log has {usable.sum()} finite estimates of the gradient, but {MIN_ESTIMATES} are "
            "needed. Train for longer, or lower log_every (launch --log-every)"
        )
    return steps[usable], {name: values[usable] for name, values in columns.items()}


def scaling(log: Log, f_star: float | None = None) -> Scaling:
    """Return the useful number of workers and the constants; `f_star` is the least loss."""
    steps, columns = _gradient_estimates(log)
    norm2, sigma2, zeta2 = (columns[x] for x in ("grad_norm2", "grad_variance", "heterogeneity"))
    n = int(np.median(columns["workers"]))
    total = norm2 + sigma2 / n
    # Both fall by orders of magnitude in training, but every step should count the same.
    scale = np.maximum(uniform_filter1d(np.abs(total), MIN_ESTIMATES), np.finfo(float).tiny)
    signal, total = norm2 / scale, total / scale
    parts = np.array_split(np.arange(len(steps)), min(MAX_PHASES, len(steps) // MIN_ESTIMATES))
    phases = [
        Phase(
            int(steps[part[0]]),
            int(steps[part[-1]]),
            _mean(norm2[part]),
            _mean(sigma2[part]),
            _useful_workers(signal[part], total[part], n),
        )
        for part in parts
    ]
    moments = {"sigma2": sigma2, "zeta2": zeta2, "G2": norm2 + sigma2 + zeta2}
    constants = {x: float(max(0, *(v[part].mean() for part in parts))) for x, v in moments.items()}
    notes = ["sigma2, zeta2 and G2 are the largest means of a phase; a log does not give L or mu"]
    losses = log.columns.get("loss", [])
    if losses and losses[0].steps[0] <= 1 and (losses[0].values >= (f_star or 0)).all():
        constants["Delta"] = float(losses[0].values[0] - (f_star or 0))
        if f_star is None:
            notes.append("Delta is the first loss, which assumes that no loss is negative")
    workers = _useful_workers(signal, total, n)
    if not constants["sigma2"]:
        notes.append("the gradients have no noise: check that the workers draw different batches")
    if workers.high == math.inf:
        notes.append("noise hides the gradient: for an upper limit, log more often or more workers")
    if columns["consensus2"].any():
        notes.append("the workers' models differ, which can overstate the workers; log a BSP run")
    return Scaling(workers, phases, constants | {"n": n}, notes)
