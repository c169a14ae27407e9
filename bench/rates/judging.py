"""Judge the exponents and the bounds of one row of the table of rates. Only rank 0 imports this."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import nan

import numpy as np

from bench.output.schema import (
    ADDED,
    CONVEX,
    EXPONENTIAL,
    LEADING,
    LOSSES,
    NONCONVEX,
    STRONGLY_CONVEX,
    ExponentRecord,
)
from bench.predictions import checks
from bench.predictions.checks import Check, Status, passed_if
from bench.rates.better_rates import listed_as_better
from bench.rates.bound_runs import BoundMeasurement, BoundRun, plan_bound_run
from bench.rates.bounds import BoundComparison, compare_with_bound, iterate_of
from bench.rates.cells import proved_term
from bench.rates.comparisons import Comparison, RowFacts, comparisons
from bench.rates.errors import Error
from bench.rates.experiments import Experiment
from bench.rates.methods import LIBRARY_STEPS, Method
from bench.rates.packed_problem import DRIFT, START
from bench.rates.table import CONSENSUS_STEP, HARDER_IF_SMALL, UNMEASURED, by_losses
from bench.rates.training import Measurement, Training
from theory.catalogue import THEOREMS
from theory.rates.cells import LAG, order_of_cell
from theory.rates.methods import TABLE_OF_RATES

# How far a measured power may be from the predicted one, on either side. Each tolerance tells a
# power from its neighbours: 1/2 from 2/3, and on strongly convex losses 1 from 2.
TOLERANCE = 0.15
TOLERANCE_OF_T = {NONCONVEX: 0.08, CONVEX: 0.1}
STRONGLY_CONVEX_DRIFT_TOLERANCE = 0.25  # its powers, and their errors, are three times as large
TOLERANCE_OF_ROOTS = 0.08  # of a letter in a term of drift, where 1/2 and 2/3 are the rivals
NEVER_VARIED = ("c",)  # the designed arrival orders give all gradients nearly the same weight
ONLY_THE_CONSENSUS_STEP = (
    "the order has δ through its consensus step γ = p δ / 16, and the error follows γ even without "
    "a compressor"
)
ROUNDING = 1e-6  # of a slope


class RowStudy:
    """The theorems of a row, and the runs that measure their exponents and test their bounds."""

    def __init__(self, method: Method, experiments: Sequence[Experiment], seed: int) -> None:
        self.method = method
        self.seed = seed
        self.orders = {losses: order_of_cell(method.name, losses) for losses in LOSSES}
        self.terms = {
            (losses, term): proved_term(self.orders[losses], term, experiment.base)
            for experiment in experiments
            for losses in experiment.losses
            for term in experiment.terms
        }

        self.has_lag = LAG.name in TABLE_OF_RATES[method.name].letters
        facts = RowFacts(
            causes={key: proved.cause for key, proved in self.terms.items()},
            is_iid=any(order.assumptions == "IID data" for order in self.orders.values()),
            has_lag=self.has_lag,
        )
        self.comparisons = [
            comparison
            for experiment in experiments
            for comparison in comparisons(experiment, facts, seed)
        ]

        self.theorems = {losses: THEOREMS[order.theorem] for losses, order in self.orders.items()}
        iterates = {losses: iterate_of(theorem) for losses, theorem in self.theorems.items()}
        self.bound_runs = [
            plan_bound_run(method.name, experiment, term, facts=facts, iterates=iterates, seed=seed)
            for experiment in experiments
            for term in experiment.terms
        ]

    @property
    def trainings(self) -> list[Training]:
        """All runs for the exponents, each once."""
        points = (point for comparison in self.comparisons for point in comparison.points)
        return [*dict.fromkeys(point.training for point in points)]

    def exponents(self, measured: Mapping[Training, Measurement]) -> list[ExponentRecord]:
        """Return the exponents of the row's three cells, each judged by itself."""
        records = []
        for losses in LOSSES:
            for term in LEADING, ADDED:
                varied = [
                    self._exponent(comparison, losses, term, measured)
                    for comparison in self.comparisons
                    if losses in comparison.experiment.losses
                    and term in comparison.experiment.terms
                ]
                records += [*varied, *self._unvaried(varied, losses, term)]
        return records

    def bounds(self, measured: Mapping[BoundRun, BoundMeasurement]) -> dict[str, BoundComparison]:
        """Return for each class of losses how the library's errors compare with the bound."""
        return {
            losses: compare_with_bound(theorem, losses, measured)
            for losses, theorem in self.theorems.items()
        }

    def judge(
        self,
        measured: Mapping[Training, Measurement],
        bounds: Mapping[str, BoundComparison],
        reference_checks: Mapping[str, Check],
        library_backend: str,
    ) -> list[ExponentRecord]:
        """Return the exponents. Those of a cell fail if the check of its bound does.

        All fail if the library differs from the recursion. `library_backend` says where the short
        runs of those `reference_checks` were made.
        """
        records = []
        for losses, cell in by_losses(self.exponents(measured)).items():
            bound = bounds[losses]
            cell_checks = {**reference_checks, "bound": bound.check}
            is_nonconvex = losses == NONCONVEX
            records += [
                replace(
                    _with_checks(record, cell_checks),
                    library_backend=library_backend,
                    library_steps=LIBRARY_STEPS,
                    bound_ratio=bound.nearest if is_nonconvex else None,
                    tuned_bound_ratio=bound.farthest_when_tuned if is_nonconvex else None,
                    cell_bound_ratio=bound.nearest,
                    bound_curve=bound.curve if record is cell[0] else None,
                )
                for record in cell
            ]
        return records

    def _exponent(
        self,
        comparison: Comparison,
        losses: str,
        term: str,
        measured: Mapping[Training, Measurement],
    ) -> ExponentRecord:
        """Return one variable's power in one term, from the errors at a comparison's points."""
        cause, powers = self.terms[losses, term]
        trainings = [point.training for point in comparison.points]
        results = [measured[training] for training in trainings]
        errors = [
            result.errors.get((losses, cause, int(point.values["T"])), Error(nan, nan))
            for point, result in zip(comparison.points, results, strict=True)
        ]

        # Where the theorem has K, that is what a change of s or p varies.
        variable = comparison.variable
        lags = [result.lag for result in results]
        if self.has_lag and variable not in ("T", "n"):
            variable = LAG.name
            values = lags
        else:
            raw_values = (point.values[variable] for point in comparison.points)
            values = [self._fitted_value(variable, value, term) for value in raw_values]

        # The order of compressed gossip has a consensus step that is proportional to delta.
        power = powers.get("delta" if variable == CONSENSUS_STEP else variable, 0.0)

        # More workers can also raise K, and with it the bound.
        slope_of_bound = power
        if variable == "n" and LAG.name in powers:
            slope_of_bound += powers[LAG.name] * _slope(values, lags)

        better = listed_as_better(self.method.name, losses, term, variable)
        predicted = slope_of_bound
        is_better = False
        if better and better.proved == power and better.attained < slope_of_bound - ROUNDING:
            predicted = better.attained
            is_better = True

        is_exponential = (losses, cause) == (STRONGLY_CONVEX, START)
        record = ExponentRecord(
            method=self.method.name,
            variant=trainings[-1].variant,
            theorem=self.orders[losses].theorem,
            term=EXPONENTIAL if is_exponential else term,
            variable=variable,
            predicted=predicted,
            verdict="",
            measured=_slope(values, [error.value for error in errors]),
            values=[float(value) for value in values],
            errors=[error.value for error in errors],
            step_sizes=[error.step_size for error in errors],
            backend="mpi" if comparison.experiment.under_mpi else "simulator",
            compressor="random-k" if "randk" in trainings[-1].variant else "",
            tolerance=_tolerance(losses, cause, variable, power),
            faster_than_theorem=is_better,
            losses=losses,
        )

        check = _check(record)
        if failure := next((result.failure for result in results if result.failure), ""):
            check = Check(Status.FAILED, failure)
        verdict = checks.verdict([check]).value
        return replace(record, verdict=verdict, reason=checks.reasons({"exponent": check}))

    def _fitted_value(self, variable: str, value: float, term: str) -> float:
        """Return the value against which the exponent of a variable is fitted.

        An added term vanishes without compression. So it is a power of q - 1, or under error
        feedback of delta / (1 - delta), which the order simplifies to q and delta.
        """
        if term == ADDED and variable == "q":
            return value - 1
        if term == ADDED and variable == "delta":
            return value / (1 - value)
        return value

    def _unvaried(
        self, varied: Sequence[ExponentRecord], losses: str, term: str
    ) -> Iterator[ExponentRecord]:
        """Yield the powers of a term that no run measures. They fail, unless a reason is known."""
        first = varied[0]
        measured_variables = {record.variable for record in varied}
        for variable, power in self.terms[losses, term].powers.items():
            if variable in measured_variables:
                continue
            verdict = UNMEASURED
            reason = ""
            if variable == "delta" and CONSENSUS_STEP in measured_variables:
                reason = ONLY_THE_CONSENSUS_STEP
            elif variable not in NEVER_VARIED:
                verdict = "FAILS"
                reason = f"the {losses} {first.term} term has {variable}, which no run varies"
            yield ExponentRecord(
                method=first.method,
                variant=first.variant,
                theorem=first.theorem,
                term=first.term,
                variable=variable,
                predicted=power,
                verdict=verdict,
                reason=reason,
                tolerance=TOLERANCE,
                losses=losses,
            )


def _with_checks(record: ExponentRecord, cell_checks: Mapping[str, Check]) -> ExponentRecord:
    """Return a measured exponent with the worse of its own verdict and that of its cell."""
    verdict = checks.verdict(cell_checks.values()).value
    if record.verdict == "HOLDS" or (record.verdict, verdict) == ("FAILS", "FAILS"):
        reason = "; ".join(filter(None, (record.reason, checks.reasons(cell_checks))))
        return replace(record, verdict=verdict, reason=reason)
    return record


def _tolerance(losses: str, cause: str, variable: str, power: float) -> float:
    if losses == STRONGLY_CONVEX:
        return STRONGLY_CONVEX_DRIFT_TOLERANCE if cause == DRIFT else TOLERANCE
    if variable == "T":
        return TOLERANCE_OF_T[losses]
    is_root_of_letter = cause == DRIFT and variable != "n" and 0 < abs(power) < 1
    return TOLERANCE_OF_ROOTS if is_root_of_letter else TOLERANCE


def _check(record: ExponentRecord) -> Check:
    """Check a power on both sides: a library that ignores its period also beats its order."""
    assert record.measured is not None
    excess = record.measured - record.predicted
    if record.variable in HARDER_IF_SMALL:
        excess = -excess

    side = "better than" if excess < 0 else "worse than" if excess > 0 else "and not"
    detail = (
        f"{record.variable} in the {record.losses} {record.term} term has "
        f"{record.measured:z.2f}, {side} {record.predicted:z.2f}"
    )
    return Check(passed_if(abs(excess) <= record.tolerance), detail)


@np.errstate(all="ignore")
def _slope(values: Sequence[float], errors: Sequence[float]) -> float:
    """Return the least-squares slope on log-log axes; NaN if the points do not give one."""
    x = np.log(values) - np.log(values).mean()
    return float(x @ np.log(errors) / (x @ x))
