"""The answer to a claim, and what it rests on."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

import sympy as sp

from bench.commands.claim import families, implying
from bench.commands.claim.families import HardCase, Measurement
from bench.commands.claim.implying import Comparison
from bench.commands.claim.monomials import DISTANCE, LOGARITHM, PRECISION, Monomials, symbols_of
from bench.commands.claim.statement import DATA, LEADS, NARROWER, Claim, read_claim
from bench.output.rates import MEANINGS
from bench.rules.lookup.result import WIDTH
from mpiddl.errors import ConfigurationError
from mpiddl.problems.base import require_integer
from theory.catalogue import THEOREMS
from theory.questions.summary.formats import format_terms
from theory.questions.summary.orders import exponent
from theory.questions.summary.table import STRONGLY_CONVEX
from theory.symbols import H, L, T, gam, mu, n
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

    summary = answer.summary
    if claim.has_two_step_names:
        summary += "; eta and gamma were read as one step size"
    lines = (*_reading(claim), *_scope(method, claim), *answer.lines)
    return replace(answer, summary=summary, lines=lines)


def _answer(claim: Claim, seed: int) -> RateVerdict:
    if gam in claim.named and claim.subject.is_asynchronous:
        if not (claim.formula.has(gam) or claim.limits_step):  # it is only fixed
            at_best_step = _answer(replace(claim, fixed=claim.fixed - {gam}), seed)
            if at_best_step.verdict == "CONTRADICTED":
                return at_best_step
        remedy = "note", "state the order at the tuned step size, without gam"
        return RateVerdict("OPEN", "as papers scale an asynchronous step differently", (remedy,))

    nearest = implying.nearest_theorem(claim)
    if nearest and not nearest.num_gaps:
        if claim.method.broken_condition and not claim.method.is_bare_name:
            reason = "not implied", claim.method.broken_condition
            return RateVerdict("OPEN", "as this variant breaks its theorem's condition", (reason,))
        return _follows(claim, nearest)

    if claim.unlimited and implying.follows(replace(claim, fixed=claim.fixed | claim.unlimited)):
        bias = "not implied", "on different data, a worker that stays slower biases the model"
        remedy = "note", "if the claim limits the lead, give 'fixed s'; on equal data, give 'iid'"
        return RateVerdict("OPEN", "as nothing limits a worker's lead", (bias, remedy))

    # Many papers count rounds with T. A claim with a range is taken as it stands.
    if H in claim.named and not (claim.has_range or claim.says_what_T_counts):
        in_rounds = _nearest_with_count(claim, T / H)
        if in_rounds and not in_rounds.num_gaps:
            remedy = "note", "for rounds, give 'T := T/H'; for steps, a range such as 'T >= 1'"
            return RateVerdict("OPEN", "as it would follow if T counted rounds", (remedy,))

    cases = families.outgrowing_cases(claim)
    if measurement := families.find_contradiction(claim, cases, seed):
        lines = tuple(_runs(claim, measurement))
        runs = "runs" if claim.method.is_row else f"runs of the row {claim.subject.name!r}"
        return RateVerdict("CONTRADICTED", f"by {runs}: this is measured, not proved", lines)
    lines = tuple(_doubts(claim, nearest, cases))
    return RateVerdict("OPEN", "as it is neither implied nor contradicted", lines)


def _nearest_with_count(claim: Claim, count: sp.Expr) -> Comparison | None:
    """Return the nearest theorem if the formula's T stood for `count`."""
    try:
        return implying.nearest_theorem(replace(claim, formula=claim.formula.subs(T, count)))
    except ConfigurationError:  # T - 1 has become a difference that is not supported
        return None


def _reading(claim: Claim) -> Iterator[Line]:
    """Say what the claim was taken to mean."""
    subject = claim.subject
    error = "f - f*" if claim.is_convex else "E||grad f||^2"
    step = "the step size gam" if gam in claim.named else "the best constant step size"
    logarithms = " up to logarithms" if claim.formula.has(LOGARITHM) else ""
    mean = "a weighted mean" if claim.losses == STRONGLY_CONVEX else "the mean"
    yield "claim", f"{mean} of {error} is O({_sum(claim.all_terms)}){logarithms}, at {step}"
    if claim.definitions:
        yield "read with", ", ".join(f"{x} := {_plain(y)}" for x, y in claim.definitions.items())
    yield "method", f"{subject.name}: {subject.update_rule}"

    hypotheses = [text for name, text in (DATA | NARROWER).items() if name in claim.hypotheses]
    standard = "L-smooth losses; independent, unbiased noise of variance sigma^2"
    yield "given", "; ".join([standard, *hypotheses, *_conditions(claim)])

    used = {x.name for x in (subject.parameters - {*subject.unmodelled}) | claim.named}
    meanings = [f"{name}: {meaning}" for name, meaning in _MEANINGS.items() if name in used]
    if claim.losses == STRONGLY_CONVEX:
        meanings += ["D: initial distance from the optimum", "c: some positive constant"]
    yield "symbols", "; ".join(["T: steps of each of n workers", *meanings])
    if hidden := implying.hidden_constants(claim) | claim.fixed:
        hides_factor = claim.losses == STRONGLY_CONVEX and DISTANCE in hidden and L not in hidden
        yield "O hides", _listed(hidden) + ", and the factor L*D^2 of exp" * hides_factor


def _conditions(claim: Claim) -> Iterable[str]:
    """Return the conditions in our symbols."""
    if not claim.definitions and claim.count is None:
        return claim.typed_conditions
    fractions = (sp.fraction(condition) for condition in claim.conditions)
    return [f"{_plain(larger)} >= {_plain(smaller)}" for smaller, larger in fractions]


def _scope(name: str, claim: Claim) -> Iterator[Line]:
    """Say what the answer is about, if that is not just the method that was typed."""
    method = claim.method
    if method.averages_exactly:
        yield "note", f"{name!r} averages exactly, so it is {method.subject.name}, and p = 1"
    if not method.is_row:
        scope = "any period, delay, graph or compressor of that kind, and not its own step size"
        yield "note", f"{name!r} stands for its whole row: {scope}"
    if method.broken_condition and method.is_bare_name:
        yield "note", f"the default options of {name!r} are not covered: {method.broken_condition}"


def _follows(claim: Claim, found: Comparison) -> RateVerdict:
    summary = f"from {found.theorem}"
    measure = THEOREMS[found.theorem].measure_text
    lines = [("theorem", f"{measure} = O{'~' * found.hides_logarithms}({_sum(found.terms)})")]

    if found.hides_logarithms:
        constant = " and the constant in exp" if claim.exponential_terms else ""
        summary = f"up to logarithms{constant}, {summary}"
        if mu in implying.hidden_constants(claim):
            summary += ", if O hides mu"
    if found.only_for_large_T:
        summary = f"for large T (only the leading term was checked), {summary}"
        lines += _unchecked(claim, found)
    if found.step_limits:
        summary += f", if {_sum(found.step_limits)} is small enough"
        lines.append(("note", "the theorem's conditions say how small; constants are not compared"))
    if not claim.method.limits_lead and (leads := symbols_of(found.terms) & LEADS):
        summary += f", for runs in which the workers' lead is at most {_listed(leads)}"

    # Papers on asynchronous methods count the gradients of all workers, which claims more.
    if claim.subject.is_asynchronous and not claim.says_what_T_counts:
        other = _nearest_with_count(claim, n * T)
        if not other or other.num_gaps or other.only_for_large_T > found.only_for_large_T:
            summary += ", if T counts each worker's steps"
        note = "if the paper's T counts the gradients of all workers, give 'T := nT'"
        lines.append(("note", note))
    return RateVerdict("FOLLOWS", summary, tuple(lines), found.theorem, found.only_for_large_T)


def _unchecked(claim: Claim, found: Comparison) -> Iterator[Line]:
    """Say what an answer for large T leaves out."""
    if negligible := implying.negligible_terms(claim):
        yield "unchecked", f"the claim's {_sum(negligible)}, which may be too small"

    before = implying.for_every_T(claim, found.theorem)
    if before.excess_terms:
        excess = _sum(before.excess_terms)
        yield "not covered", f"until T is large, the theorem's {excess} can exceed the claim"
    if before.unmet_limits:
        yield "not covered", f"until T is large, {_sum(before.unmet_limits)} need not be small"

    note = "T must be large beside the other symbols, which stay fixed and positive"
    yield "note", f"{note}. To check every term, give the claim's range, such as 'T >= 1'"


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

    if claim.losses == STRONGLY_CONVEX and gam in claim.named:
        yield "note", "for the strongly convex theorems, state the order without gam"

    if cases:
        terms = _sum([*dict.fromkeys(case.term for case in cases)])
        yield "runs", f"{terms} should outgrow the claim, but no affordable runs show it"
    else:
        unattained = "no term that the hard function attains outgrows the claim in its parameters"
        yield "runs", families.why_no_runs(claim) or unattained
    if differing := claim.method.runs_differ_in:
        yield (
            "runs",
            f"those of the row do not show how this variant depends on {_listed(differing)}",
        )

    if symbols := implying.symbols_to_fix(claim):
        conditions = ", ".join(f"fixed {x}" for x in symbols)
        yield (
            "note",
            f"it follows if O hides {_listed(symbols)}; if that is meant, give '{conditions}'",
        )


def _sum(terms: Monomials) -> str:
    slowest_first = sorted(terms, key=lambda x: (x.has(sp.exp), -exponent(x, T), str(x)))
    return format_terms(slowest_first, tex=False).replace("exp(-", "exp(-c*")


def _plain(expression: sp.Expr) -> str:
    return str(expression.xreplace({PRECISION: 1 / sp.Symbol("eps")})).replace("**", "^")


def _listed(symbols: Iterable[sp.Symbol]) -> str:
    return ", ".join(sorted(map(str, symbols)))
