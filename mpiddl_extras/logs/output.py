"""The results of `ask` and `check` as labelled lines and as JSON."""

import math
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from typing import Any

from mpiddl_extras.logs.ask import Answer
from mpiddl_extras.logs.baseline import BaselineCosts
from mpiddl_extras.logs.check import Evidence
from mpiddl_extras.logs.comparison import Comparison
from mpiddl_extras.logs.verdict import Finding, Verdict

Lines = Iterator[tuple[str, str]]
Report = Iterable[tuple[str, str]]  # of the reader
STATUS_TEXT = {
    "met": "met",
    "violated": "violated",
    "exceeded": "exceeded, but not significantly",
    "unresolved": "the conversion is too loose to compare them",
}


def answer_lines(answer: Answer) -> Lines:
    """Yield the label and text of each line of an answer."""
    yield "theorem", f"{answer.theorem} bounds {answer.quantity}"
    if answer.admissible:
        yield "admissible step", answer.admissible
    if answer.schedule:
        yield "algorithm", answer.schedule
    if answer.step is not None:
        yield "tuned step" if answer.tuned else "given step", f"gam = {answer.step:.6g}"

    if answer.unreachable:
        yield "iterations", f"the bound does not reach {answer.epsilon:g}"
    elif answer.iterations:
        yield "iterations", f"T = {answer.iterations} to reach {answer.epsilon:g}"
    if answer.bound is not None:
        yield "bound", f"{answer.bound:.6g} at T = {answer.T}"
    if answer.workers and (answer.lr, answer.steps) != (answer.step, answer.T):
        step = f"lr = {answer.lr:.6g} and " if answer.lr else ""
        steps = f"{answer.steps} steps on each of " if answer.steps else ""
        yield "in mpiddl", f"{step}{steps}{answer.workers} workers"
    if answer.floor:
        yield "noise floor", f"{answer.floor:.6g} at this step size"

    if answer.formula_step is not None:
        tuning = f"gam = {answer.formula_step:.6g}, T = {answer.formula_iterations}"
        yield "closed form", f"{tuning}, by the simplified rate with these terms:"
    for index, term in enumerate(answer.terms):
        label = "other term" if index else "dominating term"
        yield label, f"{term.fraction:.1%} {term.cause}: {term.formula}"
    yield from (("note", note) for note in answer.notes)


def _format_comparison(comparison: Comparison) -> str:
    low = comparison.low
    high = comparison.high
    status = STATUS_TEXT[comparison.status]
    if low is not None and low == high:
        measured = f"{low:.4g} (ratio {low / comparison.bound:.3g})"
    else:
        limits = (("at least", low), ("at most", high))
        measured = " and ".join(f"{side} {x:.4g}" for side, x in limits if x is not None)
    if comparison.status == "met" and high and high > comparison.bound:
        status += " within noise and rounding"
    if comparison.vacuous and comparison.status != "violated":
        status += "; vacuous, since it is above the initial value"
    measured = f", measured {measured}" if measured else ""
    return f"{comparison.bound:.4g} at step {comparison.step}{measured}: {status}"


def check_lines(finding: Finding, evidence: Evidence, report: Report = ()) -> Lines:
    """Yield the label and text of each line of a check; the verdict comes last."""
    bound = evidence.bound
    conversion = evidence.conversion
    curve = evidence.curve
    fit = evidence.fit

    yield "theorem", f"{bound.theorem.name} bounds {bound.theorem.measure_text}"
    if curve:
        runs = f"{len(curve.runs)} runs" if len(curve.runs) > 1 else "1 run"
        yield "curve", f"{curve.column}: {runs}, {len(curve.t)} points in {curve.t[-1]:.0f} steps"
    if conversion.column != conversion.target:
        yield "conversion", str(conversion)

    geometric = bound.exponent == -math.inf
    rate = "geometric decay" if geometric else f"exponent {bound.exponent:g} or steeper"
    yield "predicted", f"{rate}, in {conversion.target}"

    # What was fitted: the exponents, and the floor.
    if fit and curve:
        above = ", above the floor" if fit.floor else ""
        decade = fit.raw
        if fit.exponent:
            yield "fitted exponent", f"{fit.exponent}{above}"
        if decade and (not fit.exponent or (fit.floor and curve.min_is_zero and bound.floor == 0)):
            yield "fitted exponent", f"{decade}, including the floor"
        elif not fit.exponent:
            yield "fitted exponent", "too few points during the descent; log early steps more often"
        if decade and fit.tail and not fit.floor and fit.tail.high < min(decade.value, 0) - 0.005:
            yield "steepening to", str(fit.tail)
        if conversion.averaged and fit.average:
            yield "of the average", f"{fit.average}{above}"

        floor = "none visible"
        if fit.floor:
            floor = f"{fit.floor.value:.4g} [{fit.floor.low:.4g}, {fit.floor.high:.4g}]"
            floor += "" if curve.min_is_zero else ", including the unknown f*"
        if bound.floor is not None:
            floor += f"; the theorem permits {bound.floor:.4g} in {conversion.target}"
        yield "noise floor", floor

    yield from (("condition", text) for text in evidence.violated)
    if evidence.comparison:
        yield "bound", _format_comparison(evidence.comparison)
    elif evidence.missing:
        yield "bound", f"not evaluated; missing constants: {', '.join(evidence.missing)}"
    yield from report
    yield from _verdict_lines(finding, evidence.notes)


def _verdict_lines(finding: Finding, notes: list[str]) -> Lines:
    yield from (("note", note) for note in notes)
    yield finding.verdict.name, finding.reason
    if finding.advice:
        yield "to decide" if finding.verdict is Verdict.UNDECIDED else "caveat", finding.advice


def check_json(finding: Finding, evidence: Evidence) -> dict[str, Any]:
    """Return a check as a dictionary."""
    bound = evidence.bound
    return {
        "theorem": bound.theorem.name,
        "verdict": finding.verdict.name,
        "reason": finding.reason,
        "advice": finding.advice,
        "column": evidence.conversion.column,
        "constants": bound.values,
        "predicted_exponent": bound.exponent,
        "permitted_floor": bound.floor,
        "fit": evidence.fit and asdict(evidence.fit),
        "bound": evidence.comparison and asdict(evidence.comparison),
        "missing": evidence.missing,
        "violated": evidence.violated,
        "notes": evidence.notes,
    }


def baseline_lines(finding: Finding, costs: BaselineCosts, report: Report = ()) -> Lines:
    """Yield the label and text of each line of a comparison with a baseline."""
    if costs.level is not None:
        run, base = (one.y[-1] for one in costs.curves)
        yield "final loss", f"{run:.4g} against the baseline's {base:.4g}"
        yield "compared at", f"the loss {costs.level:.4g}"
    for name, ratio in costs.ratios.items():
        ours, theirs = (f"{x:,.0f}" if x >= 100 else f"{x:.3g}" for x in costs.amounts[name])
        times = f"{ratio.value:.3g} [{ratio.low:.3g}, {ratio.high:.3g}] times the baseline's"
        yield f"{costs.unit}s" if name == "steps" else name, f"{times}: {ours} against {theirs}"
    yield from report
    yield from _verdict_lines(finding, costs.notes)


def baseline_json(finding: Finding, costs: BaselineCosts) -> dict[str, Any]:
    """Return a comparison with a baseline as a dictionary."""
    measured = {name: value for name, value in asdict(costs).items() if name != "curves"}
    return {**finding._asdict(), "verdict": finding.verdict.name, **measured}
