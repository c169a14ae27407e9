"""The verdict on a log.

    in the band    HOLDS, with a note on each fault that the band would hide. UNDECIDED if it would
                   hide both half and twice the step size.
    outside        UNDECIDED if another value of an omitted option fits, if the first loss shows
                   another problem, or if the variant depends on timing. Otherwise FAILS.

Each such question is answered by further reference runs, of an experiment with some `Changes`.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache

import numpy as np

from bench.experiment.band import Reading, Windows, band_of, rounding_of
from bench.experiment.description import CHOICES, SHARDINGS, Experiment
from bench.experiment.fit import Changes, Fit
from bench.experiment.runs import GROUPS, Losses, Progress, reference_runs
from bench.options.values import FULL_BATCH
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError

HOLDS, FAILS, UNDECIDED = "HOLDS", "FAILS", "UNDECIDED"
MIN_ROWS = 5
FEW_GROUPS = 10  # for a first look at another experiment
NEAR = 1.5  # the distance at that first look up to which all groups are run
SEARCH_ROUNDS = 3  # each of which changes another omitted option
CLOSER = 0.75  # a change is kept if it leaves less than this share of the error
DIVERGED = 100  # times the initial loss
START_TOLERANCE = 0.1  # a share of the initial loss
USUAL_VALUES = frozendict(  # that are tried for an omitted option
    features=CHOICES["features"],
    targets=CHOICES["targets"],
    bias=CHOICES["bias"],
    ridge=(0.0, 1e-3, 1e-2, 1e-1),
    batch=(1, 8, 16, 32),
    sampling=CHOICES["sampling"],
    sharding=SHARDINGS,
    weighting=CHOICES["weighting"],
    start=(0.1,),
    logged=CHOICES["logged"],
    averaged=(True,),
)

UNCHANGED: Changes = frozendict()


@dataclass(frozen=True)
class Finding:
    """A verdict with its reason. `fit` is the described experiment, and `other` one that fits."""

    verdict: str
    reason: str
    hint: str = ""
    notes: tuple[str, ...] = ()
    fit: Fit | None = None
    other: Fit | None = None


class Judge:
    """Judges logs with rows at `steps`. It keeps its reference runs for the next log."""

    def __init__(
        self, experiment: Experiment, omitted: Collection[str], steps: Array, count: int
    ) -> None:
        self.experiment = experiment
        self.omitted = omitted
        self.steps = steps
        self.count = count
        self.algorithm = experiment.algorithm()
        self.progress: Progress = lambda activity: None
        self._changed = cache(experiment.changed)
        self._runs = cache(self._new_runs)

    def finding(self, log: Array) -> Finding:
        """Judge the losses `log` (runs, steps)."""
        if len(self.steps) < MIN_ROWS:
            return Finding(UNDECIDED, f"a verdict needs the loss at {MIN_ROWS} steps or more")
        fit = self._fit(log, UNCHANGED)
        if fit is None:
            return Finding(UNDECIDED, "the reference runs diverge", "try a smaller step size")
        if fit.distance <= 1 and np.isfinite(log).all():
            return self._inside(fit)
        return self._outside(log, fit)

    def _inside(self, fit: Fit) -> Finding:
        hidden = self._hidden_step_sizes(fit)
        if len(hidden) == 2:
            reason = "the log lies in the band, but so would half and twice the step size"
            hint = "log more seeds, earlier steps or the loss on all rows, or give your own shards"
            return Finding(UNDECIDED, reason, hint, fit=fit)

        notes = [f"{factor} the step size would fit too" for factor in hidden]
        if self.experiment.workers > 1 and self._hides(fit, frozendict(communicates=False)):
            is_sorted = self.experiment.sharding == "sorted"
            remedy = "log rank 0's model" if is_sorted else "train on shards sorted by label"
            notes.append(f"workers that never communicate would fit too. To test that, {remedy}")
        return Finding(HOLDS, "the log lies in the predicted band", notes=(*notes,), fit=fit)

    def _outside(self, log: Array, fit: Fit) -> Finding:
        is_finite = np.isfinite(log).all(axis=0)
        if is_finite.all():
            if other := self._omitted_options(log, fit):
                options = " ".join(_as_flag(*change) for change in other.changes.items())
                reason = f"the log leaves the band, but it fits with {options}"
                hint = "if the script does that, give the option; if not, give its true value"
                return Finding(UNDECIDED, reason, hint, fit=fit, other=other)
            if reason := self._other_start(log):
                hint = "compare the start, the labels and the loss's scale with the script"
                return Finding(UNDECIDED, reason, hint, fit=fit)

            window = np.argmax(fit.distances > 1)
            is_above = fit.logged > fit.band.limits[1]
            step = fit.steps[window]
            side = "above" if is_above[window] else "below"
            reason = f"the log lies {side} the band, first near step {step:.0f}"
            other = self._other_step_size(log)
        else:
            reason = f"the loss is not finite at step {self.steps[np.argmin(is_finite)]}"
            other = None

        hint = self._hint(other.changes["lr"]) if other else ""
        if self.algorithm.asynchronous:
            reason += "; but the band depends on the workers' timing, which is not known"
            return Finding(UNDECIDED, reason, hint, fit=fit, other=other)
        return Finding(FAILS, reason, hint, fit=fit, other=other)

    # The reference runs of an experiment, and how a log fits them.

    def _new_runs(self, changes: Changes, groups: int) -> tuple[Windows, Losses]:
        experiment = self._changed(changes)
        windows = Windows(experiment, self.steps, self.count)
        flags = "".join(f" {_as_flag(*change)}" for change in changes.items())

        def progress(done: str) -> None:
            self.progress(f"reference runs{flags}, {done}")

        return windows, reference_runs(experiment, windows.needed_steps, range(groups), progress)

    def _fit(self, log: Array, changes: Changes, groups: int = GROUPS) -> Fit | None:
        """Return the best reading of a log; None if the reference diverges."""
        experiment = self._changed(changes)
        windows, runs = self._runs(changes, groups)
        if not (runs.total <= DIVERGED * runs.start).all():
            return None

        f_star = experiment.loss.minimum
        rows = log[:, windows.rows]
        rounding = rounding_of(log[:, len(self.steps) // 2 :])
        fits = []
        for reading in windows.readings():
            reference = windows.as_logged(runs, reading)
            total = windows.means(windows.as_logged(runs, Reading(reading.shift, True)))
            gaps = np.abs(total.mean(axis=(0, 1)) - f_star)
            is_gap = experiment.logs_one_model and (
                reading.has_penalty or not experiment.loss.ridge
            )
            floor = f_star if is_gap else None
            band = band_of(windows.means(reference), gaps, floor, len(log), rounding)
            fits.append(Fit(changes, windows, reading, reference, rows, band))

        # The plainest reading stands unless another fits, or explains a miss much better.
        best = min(fits, key=lambda fit: fit.distance)
        stands = fits[0].distance <= 1 or 1 < best.distance > fits[0].distance / 2
        return fits[0] if stands else best

    def _hides(self, fit: Fit, changes: Changes) -> bool:
        """Return whether typical runs with further `changes` would lie in the band of `fit`."""
        windows, runs = self._runs(fit.changes | changes, FEW_GROUPS)
        with np.errstate(all="ignore"):
            means = windows.means(windows.as_logged(runs, fit.reading))
        return bool(fit.band.distances(np.concatenate(means)).max() <= 1)

    def _hidden_step_sizes(self, fit: Fit) -> list[str]:
        lr = fit.changes.get("lr", self.algorithm.optimizer.lr)
        others = {"half": frozendict(lr=lr / 2), "twice": frozendict(lr=lr * 2)}
        return [name for name, changes in others.items() if self._hides(fit, changes)]

    # What would explain a miss.

    def _first_looks(self, log: Array, candidates: Iterable[Changes]) -> list[Fit]:
        """Return the fits of the candidates that can be run, those with a narrow band first.

        A noisy experiment has a wide band that many logs fit, so the log must be as noisy.
        """
        fits = []
        for changes in candidates:
            with suppress(ConfigurationError):  # the value does not suit the data or the variant
                fits.append(self._fit(log, changes, FEW_GROUPS))
        possible = [fit for fit in fits if fit and fit.is_as_rough]
        return sorted(possible, key=lambda fit: np.log(np.ptp(fit.band.limits, axis=0)).sum())

    def _confirmed(self, log: Array, first_looks: Iterable[Fit]) -> Iterator[Fit]:
        """Yield the fits that remain when all groups are run."""
        for look in first_looks:
            if look.distance <= NEAR and (fit := self._fit(log, look.changes)):
                if fit.distance <= 1:
                    yield fit

    def _omitted_options(self, log: Array, fit: Fit) -> Fit | None:
        """Return a fit with other values of omitted options. They are changed one by one."""
        names = [name for name in USUAL_VALUES if name in self.omitted]
        start = self._runs(UNCHANGED, GROUPS)[1].start
        if self.steps[0] == 0 and np.allclose(log[:, 0], start, rtol=1e-3):
            names = [name for name in names if name != "start"]  # the first row confirms it

        for _ in range(SEARCH_ROUNDS):
            candidates = [
                fit.changes | {name: value}
                for name in names
                for value in USUAL_VALUES[name]
                if name not in fit.changes and value != self.experiment.option(name)
            ]
            if not fit.changes and "features" in names:  # it changes what the others do
                raw = frozendict(features="raw")
                candidates += [raw | one for one in candidates if one.keys() <= {"bias", "ridge"}]

            # Among the many combinations, some fit by chance, so the log must be typical of one.
            looks = self._first_looks(log, candidates)
            for found in self._confirmed(log, looks):
                if len(found.changes) == 1 or found.is_typical:
                    return found
            closest = min(looks, key=lambda look: look.error, default=fit)
            if not closest.error < CLOSER * fit.error:
                break
            fit = closest
        return None

    def _other_start(self, log: Array) -> str:
        """Return why the log is of another problem, if its first row shows that."""
        if self.steps[0] > 0:
            return ""
        windows, runs = self._runs(UNCHANGED, GROUPS)
        early = runs.steps <= max(windows.shifts)  # the row may follow the first update
        margin = START_TOLERANCE * runs.start
        low = runs.data[..., early].min() - margin
        if low <= (first := log[:, 0].mean()) <= runs.total[..., early].max() + margin:
            return ""
        return f"the log starts at {first:.4g}, but this experiment at {runs.start:.4g}"

    def _other_step_size(self, log: Array) -> Fit | None:
        """Return a usual slip in the step size, if the log is typical of it and would HOLD.

        A free fit of the step size would also imitate many other bugs.
        """
        batch = self.experiment.batch
        factors = {2, self.experiment.workers, self.algorithm.period}
        factors |= set() if batch == FULL_BATCH else {int(batch)}
        lr = self.algorithm.optimizer.lr
        sizes = [size for k in sorted(factors - {1}) for size in (lr / k, lr * k)]
        looks = self._first_looks(log, (frozendict(lr=size) for size in sizes))
        for fit in self._confirmed(log, looks):
            if fit.is_typical and not self._hidden_step_sizes(fit):
                return fit
        return None

    def _hint(self, lr: float) -> str:
        ratio = lr / self.algorithm.optimizer.lr
        factor = f"times {ratio:g}" if ratio > 1 else f"divided by {1 / ratio:g}"
        hint = f"this fits the step size {lr:.3g}, which is yours {factor}"
        if self.count == 1 and np.isclose(ratio, self.algorithm.period):
            hint += f". If the log counts rounds, give --steps-per-count {ratio:g}"
        return hint


def _as_flag(name: str, value: object) -> str:
    if name == "communicates":
        return "without communication"
    return f"--{name}" if value is True else f"--{name} {value}"
