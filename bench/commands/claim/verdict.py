"""The answer to a claim, and what it rests on."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

import sympy as sp

from bench.commands.claim import families, implying
from bench.commands.claim.families import HardCase, Measurement
from bench.commands.claim.implying import Comparison
from bench.commands.claim.monomials import LOGARITHM, Monomials
from bench.commands.claim.statement import DATA, NARROWER, Claim, read_claim
from bench.commands.claim.subjects import subject_of_row
from bench.output.rates import MEANINGS
from bench.rules.lookup.result import WIDTH
from mpiddl.problems.base import require_integer
from theory.catalogue import THEOREMS
from theory.questions.summary.formats import format_terms
from theory.questions.summary.orders import exponent
from theory.symbols import H, T, gam
from theory.verify.exposition import in_columns

Line = tuple[str, str]  # a label and its text

_MEANINGS = MEANINGS | {"H": "period, which divides T", "delta": "compressor's contraction"}


@dataclass(frozen=True, repr=False)
class RateVerdict:
    """The value of `check_rate`, which describes the attributes."""

    verdict: str
    summary: str  # the rest of the first line
    lines: tuple[Line, ...]
    theorem: str | None = None
    only_for_large_T: bool = False

    def text(self, width: int = WIDTH) -> str:
        """Return the answer, wrapped to `width`."""
        return f"{self.verdict} {self.summary}\n{in_columns(self.lines, width)}"

    def __repr__(self) -> str:
        return self.text()


def judge(method: str, formula: str, given: str, seed: int) -> RateVerdict:
    """Return the value of `check_rate`."""
    seed = require_integer("seed", seed, 0)
    claim = read_claim(method, formula, given)
    answer = _answer(claim, seed)

    reading = [*_reading(claim)]
    if subject_of_row(method) is None:
        scope = "stands for its whole row: any period, delay, graph or compressor of that kind"
        reading.append(("note", f"{method!r} {scope}"))
    return replace(answer, lines=(*reading, *answer.lines))


def _answer(claim: Claim, seed: int) -> RateVerdict:
    if gam in claim.named and claim.subject.is_asynchronous:
        remedy = "note", "state the order at the tuned step size, without gam"
        return RateVerdict("OPEN", "as papers scale an asynchronous step differently", (remedy,))

    nearest = implying.nearest_theorem(claim)
    if nearest and not nearest.num_gaps:
        return _follows(nearest)

    # Many papers count rounds with T. A claim with a range is taken as it stands.
    if H in claim.named and not claim.has_range:
        if implying.follows(replace(claim, formula=claim.formula.subs(T, T / H))):
            remedy = "note", "for rounds, write T/H; for steps, give a range such as 'T >= 1'"
            return RateVerdict("OPEN", "as it would follow if T counted rounds", (remedy,))

    cases = families.outgrowing_cases(claim)
    if measurement := families.find_contradiction(claim, cases, seed):
        lines = tuple(_runs(claim, measurement))
        return RateVerdict("CONTRADICTED", "by runs: this is measured, not proved", lines)
    lines = tuple(_doubts(claim, nearest, cases))
    return RateVerdict("OPEN", "as it is neither implied nor contradicted", lines)


def _reading(claim: Claim) -> Iterator[Line]:
    """Say what the claim was taken to mean."""
    subject = claim.subject
    error = "f - f*" if claim.is_convex else "E||grad f||^2"
    step = "the step size gam" if gam in claim.named else "the best constant step size"
    logarithms = " up to logarithms" if claim.formula.has(LOGARITHM) else ""
    yield "claim", f"the mean of {error} is O({_sum(claim.terms)}){logarithms}, at {step}"
    yield "method", f"{subject.name}: {subject.update_rule}"

    hypotheses = [text for name, text in (DATA | NARROWER).items() if name in claim.hypotheses]
    standard = "L-smooth losses; independent, unbiased noise of variance sigma^2"
    yield "given", "; ".join([standard, *hypotheses, *claim.typed_conditions])

    used = {x.name for x in (subject.parameters - {*subject.unmodelled}) | claim.named}
    meanings = [f"{name}: {meaning}" for name, meaning in _MEANINGS.items() if name in used]
    yield "symbols", "; ".join(["T: steps of each of n workers", *meanings])
    if hidden := implying.hidden_constants(claim) | claim.fixed:
        yield "O hides", _listed(hidden)


def _follows(found: Comparison) -> RateVerdict:
    summary = f"from {found.theorem}"
    measure = THEOREMS[found.theorem].measure_text
    lines = [("theorem", f"{measure} = O({_sum(found.terms)})")]

    if found.step_limits:
        summary += f", if {_sum(found.step_limits)} is small enough"
        lines.append(("note", "the theorem's conditions say how small; constants are not compared"))
    if found.only_for_large_T:
        summary = f"for large T, {summary}"
        note = "T must be large beside the other symbols, which stay fixed and positive"
        lines.append(("note", f"{note}. To judge a range, give it, as in 'T >= 1'"))
    return RateVerdict("FOLLOWS", summary, tuple(lines), found.theorem, found.only_for_large_T)


def _runs(claim: Claim, measurement: Measurement) -> Iterator[Line]:
    family = measurement.family
    case = family.case
    gradients = "noisy" if case.has_noise else "exact"
    data = "different" if case.data_differ else "equal"
    function = f"the hard function with {gradients} gradients and {data} data"
    yield "instances", f"{function}, from x = {case.start:g}"
    if case.subject is not claim.subject:
        absent = _listed(claim.subject.parameters - case.subject.parameters)
        yield "case", f"{absent} = 1, where the method is {case.subject.name}"
    yield "first run", case.setting(family.points[0]).variant
    yield "growth", f"the error's term {_sum([case.term])} outgrows {_sum(family.claimed)}"

    claimed = measurement.claimed.sum(axis=0)
    for index, point in enumerate(family.points):
        values = ", ".join(f"{x} = {value:g}" for x, value in point.items())
        error = measurement.errors[index]
        step = "" if gam in point else f" at gam = {measurement.step_sizes[index]:.2g}"
        yield (
            "run",
            f"{values}: error {error:.2g}{step}; error / claim {error / claimed[index]:.3g}",
        )
    if not claim.has_range:
        yield "note", "by its exponents, that term also outgrows the claim for large T"


def _doubts(claim: Claim, nearest: Comparison | None, cases: list[HardCase]) -> Iterator[Line]:
    if nearest is None:
        yield "not implied", "no theorem here covers this method under these hypotheses"
    else:
        for term in nearest.excess_terms:
            yield "not implied", f"{nearest.theorem} has {_sum([term])}, which can exceed the claim"
        for limit in nearest.unmet_limits:
            yield "not implied", f"{nearest.theorem} needs a smaller {_sum([limit])} than is given"

    if cases:
        terms = _sum([*dict.fromkeys(case.term for case in cases)])
        yield "runs", f"{terms} should outgrow the claim, but no affordable runs show it"
    else:
        unattained = "no term that the hard function attains outgrows the claim in its parameters"
        yield "runs", families.why_no_runs(claim) or unattained

    if symbols := implying.symbols_to_fix(claim):
        conditions = ", ".join(f"fixed {x}" for x in symbols)
        yield (
            "note",
            f"it follows if O hides {_listed(symbols)}; if that is meant, give '{conditions}'",
        )


def _sum(terms: Monomials) -> str:
    slowest_first = sorted(terms, key=lambda term: (-exponent(term, T), str(term)))
    return format_terms(slowest_first, tex=False)


def _listed(symbols: Iterable[sp.Symbol]) -> str:
    return ", ".join(sorted(map(str, symbols)))
