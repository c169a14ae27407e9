"""`ask --from`: the constants in a log of `log=`, and how many workers speed training up linearly.

Source  McCandlish et al., "An empirical model of large-batch training", 2018, section 2 and
        appendix D.  arXiv:1812.06162
Idea    With a tuned step size, a step of n workers makes the fraction
        p = |grad f|^2 / (|grad f|^2 + sigma2 / n) of a noise-free step's progress. So the steps are
        proportional to 1 + N / n, with N = n (1 - p) / p: N workers have half the efficiency of
        one. For a whole run, p is the mean over its steps.
Quality The interval of N joins the sampling error with the error of this model, which
        tests/mpiddl_extras/logs/worker_sweep.py measures. The probes of few workers often show only
        that p is small. That gives a lower limit of N, and no estimate.

N is estimated for the whole run and up to four phases, with 95 % intervals. An estimate needs a
sampling interval whose ends differ by less than a factor of 5 in 1 + N; otherwise its JSON value is
null. Each end is then widened by a factor of 2 for the model's error, which does not cover Adam.
"""

import math
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from typing import NamedTuple

import numpy as np
from scipy.ndimage import uniform_filter1d

from mpiddl_extras.logs.reading.reader import Log
from theory.common.errors import InputError
from theory.common.statistics import mean
from theory.testbed import Floats

MIN_ESTIMATES = 5  # for the constants
MIN_PROBES = 20  # for N, and per phase; fewer miss the rare large gradients
MAX_PHASES = 4
MAX_SPREAD = 5  # an estimate of N needs a sampling interval whose ends differ by less
MODEL_ERROR = 2  # the factor by which N can differ from a sweep, without sampling error
SCOPE_NOTE = (
    "the workers are those of SGD at a tuned step size; a smaller step overstates them, and for "
    "Adam they were 1.5 to 3.4 times too low"
)


class Interval(NamedTuple):
    """An estimate, which is None if the probes support none, and its 95 % confidence interval."""

    value: float | None
    low: float
    high: float

    def __str__(self) -> str:
        if self.value is None:
            return f"at least {self.low:.2g}" if self.low >= 1 else "unknown"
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
        yield "useful workers", f"{self.workers} (where each is half as efficient as one)"
        for phase in self.phases:
            moments = f"|grad f|^2 = {phase.grad_norm2}, sigma2 = {phase.sigma2}"
            yield f"steps {phase.first}-{phase.last}", f"workers {phase.workers}; {moments}"
        yield "constants", " ".join(f"{name}={x:.4g}" for name, x in self.constants.items())
        yield from (("note", note) for note in self.notes)


def _mean(values: Floats, weights: Floats) -> Interval:
    value = np.average(values, weights=weights)
    deviations = (values - value) * weights / weights.mean()
    return Interval(*map(float, astuple(mean(value + deviations, coverage=0.95))))


def _useful_workers(signal: Floats, total: Floats, weights: Floats, n: float) -> Interval:
    """Return N from p = mean(signal) / mean(total), with an interval by the delta method."""
    level = np.average(total, weights=weights)
    if len(signal) < MIN_PROBES or level <= 0:
        return Interval(None, 0.0, math.inf)
    p = float(np.average(signal, weights=weights) / level)
    margin = _mean((signal - p * total) / level, weights).high
    # The true p is positive, so a negative estimate shows no more than one of 0 does.
    shares = p, max(p, 0) + margin, p - margin
    value, low, high = (max(n / share - n, 0) if share > 0 else math.inf for share in shares)
    # Estimates that are significantly negative contradict the model, and support no limit.
    if 1 + high >= MAX_SPREAD * (1 + low):
        return Interval(None, low / MODEL_ERROR if p + margin > 0 else 0.0, math.inf)
    return Interval(value, low / MODEL_ERROR, high * MODEL_ERROR)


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

    steps = runs["grad_variance"][0].steps
    columns = {}
    for name in ("grad_norm2", "grad_variance", "workers", "heterogeneity", "consensus2"):
        known: dict[float, float] = {}
        for run in runs.get(name, ()):
            known.update(zip(run.steps, run.values, strict=True))
        columns[name] = np.array([known.get(step, 0.0) for step in steps])

    table = np.array([*columns.values()])
    usable = np.isfinite(table).all(axis=0) & (columns["workers"] > 1)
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
    median = float(np.median(columns["workers"]))
    n = median if median % 1 else int(median)  # unequal weights give a fraction

    # p = signal / total = |grad f|^2 / (|grad f|^2 + sigma2 / n).
    total = norm2 + sigma2 / n
    # Both fall by orders of magnitude in training, but every step should count the same.
    scale = np.maximum(uniform_filter1d(np.abs(total), MIN_ESTIMATES), np.finfo(float).tiny)
    signal = norm2 / scale
    total = total / scale
    weights = np.gradient(steps)  # the steps that each probe stands for

    parts = np.array_split(np.arange(len(steps)), np.clip(len(steps) // MIN_PROBES, 1, MAX_PHASES))
    phases = [
        Phase(
            first=int(steps[part[0]]),
            last=int(steps[part[-1]]),
            grad_norm2=_mean(norm2[part], weights[part]),
            sigma2=_mean(sigma2[part], weights[part]),
            workers=_useful_workers(signal[part], total[part], weights[part], n),
        )
        for part in parts
    ]

    # The theorems' constants are upper bounds, so each is taken from its worst phase.
    moments = {"sigma2": sigma2, "zeta2": zeta2, "G2": norm2 + sigma2 + zeta2}
    constants = {
        name: max(0.0, *(float(np.average(values[part], weights=weights[part])) for part in parts))
        for name, values in moments.items()
    }
    notes = ["sigma2, zeta2 and G2 are the largest means of a phase; a log does not give L or mu"]
    losses = log.columns.get("loss", [])
    if losses and losses[0].steps[0] <= 1 and (losses[0].values >= (f_star or 0)).all():
        constants["Delta"] = float(losses[0].values[0] - (f_star or 0))
        if f_star is None:
            notes.append("Delta is the first loss, which assumes that no loss is negative")

    workers = _useful_workers(signal, total, weights, n)
    if not constants["sigma2"]:
        notes.append("the gradients have no noise: check that the workers draw different batches")
    if workers.value is None:
        remedy = "set log_every=1 (launch --log-every 1), train for longer or log more workers"
        notes.append(f"{len(steps)} probes give no estimate of the useful workers: {remedy}")
    if n % 1:
        notes.append("n counts effective workers; a theorem gets a whole n, and sigma2 to match")
    notes.append(SCOPE_NOTE)
    if columns["consensus2"].any():
        notes.append("the workers' models differ, which can overstate the workers; log a BSP run")
    return Scaling(workers, phases, constants | {"n": n}, notes)
