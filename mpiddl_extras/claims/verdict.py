"""The answer to a claim, and what it rests on."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

import sympy as sp

from bench.rates.table import MEANINGS
from mpiddl.system.validation import require_integer
from mpiddl_extras.claims import families, implying, lower_bounds, neighbours
from mpiddl_extras.claims.constants import hidden_constants
from mpiddl_extras.claims.families import HardCase, Measurement
from mpiddl_extras.claims.formulas import order_text, plain_text
from mpiddl_extras.claims.implying import Comparison
from mpiddl_extras.claims.lower_bounds import LowerBound
from mpiddl_extras.claims.monomials import DISTANCE, LOGARITHM, p, symbols_of
from mpiddl_extras.claims.statement import DATA, NARROWER, Claim, read_claim
from mpiddl_extras.rules.runs.lookup.result import WIDTH
from theory.catalogue import THEOREMS
from theory.rates.table import STRONGLY_CONVEX
from theory.symbols import L, T, gam, mu, n, pimax, s, tau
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

    summary = "; ".join([answer.summary, *claim.remarks])
    lines = (*_reading(claim), *_scope(method, claim), *answer.lines)
    return replace(answer, summary=summary, lines=lines)


def _answer(claim: Claim, seed: int) -> RateVerdict:
    if claim.unclear:
        advice = (
            "to set a parameter, use its name here, as in 'H = sqrt(T)' or 'gam = 1/L'; write out "
            "an abbreviation, and leave out what is not meant"
        )
        return RateVerdict("OPEN", f"as {'; '.join(claim.unclear)}", (("note", advice),))

    if gam in claim.named and claim.subject.is_asynchronous:
        if not (claim.formula.has(gam) or claim.limits_step):  # it is only fixed
            at_best_step = _answer(replace(claim, fixed=claim.fixed - {gam}), seed)
            if at_best_step.verdict == "CONTRADICTED":
                return at_best_step
        remedy = "note", "state the order at the tuned step size, without gam"
        summary = "as papers scale an asynchronous step differently"
        return RateVerdict("OPEN", summary, (remedy, ("nearest", _entry_of_row(claim))))

    bound = lower_bounds.exceeding_bound(claim)
    nearest = implying.nearest_theorem(claim)
    if nearest and not nearest.num_gaps:
        return _objection(claim, bound) or _follows(claim, nearest)

    if answer := _for_lack_of_a_limit(claim):
        return answer

    readings = [*neighbours.other_readings(claim)]
    for reading in readings:
        if implying.follows(reading.claim):
            summary = f"as it would follow if {reading.supposition}"
            return RateVerdict("OPEN", summary, (("nearest", reading.remedy),))

    if bound and all(lower_bounds.exceeding_bound(reading.claim) for reading in readings):
        summary = f"by {_named(bound, claim)}"
        if claim.has_range and implying.follows(replace(claim, has_range=False)):
            summary += "; it follows for large T"
        return RateVerdict("CONTRADICTED", summary, (*_growth(claim, bound),))

    cases = families.outgrowing_cases(claim)
    if measurement := families.find_contradiction(claim, cases, seed):
        lines = tuple(_runs(claim, measurement))
        runs = "runs" if claim.method.is_row else f"runs of the row {claim.subject.name!r}"
        return RateVerdict("CONTRADICTED", f"by {runs}: this is measured, not proved", lines)
    lines = tuple(_doubts(claim, nearest, cases))
    return RateVerdict("OPEN", "as it is neither implied nor contradicted", lines)


def _for_lack_of_a_limit(claim: Claim) -> RateVerdict | None:
    """Return OPEN if a theorem would imply the claim, were its measure of the lead limited."""
    if not claim.unlimited:
        return None
    found = implying.nearest_theorem(replace(claim, fixed=claim.fixed | claim.unlimited))
    if found is None or found.num_gaps:
        return None
    leads = sorted(claim.unlimited & symbols_of(found.terms), key=str)
    if not leads:
        return None

    if pimax not in claim.subject.parameters:  # all gradients count equally
        leads = [s]
        summary = "as nothing limits a worker's lead"
        reason = "on different data, a worker that stays slower biases the model"
    elif claim.method.limits_lead:
        summary = f"as a limit on the workers' lead does not limit {_listed(leads)}"
        reason = f"{found.theorem} has {_listed(leads)}, which grows with T if times are random"
    else:
        summary = f"as nothing limits {_listed(leads)}, not even a limit on the workers' lead"
        reason = "on different data, a worker that is slower or steps in bursts biases the model"

    conditions = ", ".join(f"fixed {x}" for x in leads)
    lines = (
        ("not implied", reason),
        ("nearest", f"it follows given '{conditions}', if the claim has such a limit"),
        ("note", "if the data are equal, give 'iid'"),
    )
    return RateVerdict("OPEN", summary, lines)


def _objection(claim: Claim, bound: LowerBound | None) -> RateVerdict | None:
    """Return why a claim stays open although a theorem of its row implies it, if it does."""
    method = claim.method
    for_whole_row = "nearest", f"it follows for the row {claim.subject.name!r}"
    if bound:
        summary = f"as a theorem's order conflicts with {_named(bound, claim)}"
        return RateVerdict("OPEN", summary, (*_growth(claim, bound),))
    if method.broken_condition and not method.is_bare_name:
        lines = ("not implied", method.broken_condition), for_whole_row
        return RateVerdict("OPEN", "as this variant breaks its theorem's condition", lines)
    if method.is_directed and claim.has_range and p not in claim.fixed:
        reason = "not implied", "on a directed graph, the error depends on more than p"
        return RateVerdict("OPEN", "as directed graphs are not covered", (reason, for_whole_row))
    return None


def _named(bound: LowerBound, claim: Claim) -> str:
    basis = "proved" if lower_bounds.is_proved(bound, claim) else "computed, not proved"
    return f"the lower bound of the {bound.cause}, which is {basis}"


def _growth(claim: Claim, bound: LowerBound) -> Iterator[Line]:
    yield "instances", lower_bounds.INSTANCES[bound.cause]
    limits = " and ".join(f"{order_text([x])} <= 1" for x in bound.where)
    where = f", where {limits}" if limits else ""
    yield "error", f"at least a multiple of {order_text([bound.term])}{where}"
    scope = "in its range" if claim.has_range else "also for large T"
    yield "growth", f"that outgrows the claim {scope}, at every constant step size"


def _reading(claim: Claim) -> Iterator[Line]:
    """Say what the claim was taken to mean."""
    subject = claim.subject
    error = "f - f*" if claim.is_convex else "E||grad f||^2"
    step = "the step size gam" if gam in claim.named else "the best constant step size"
    logarithms = " up to logarithms" if claim.formula.has(LOGARITHM) else ""
    mean = "a weighted mean" if claim.losses == STRONGLY_CONVEX else "the mean"
    yield "claim", f"{mean} of {error} is O({order_text(claim.all_terms)}){logarithms}, at {step}"
    renamings = [f"{x} := {plain_text(y)}" for x, y in claim.definitions.items()]
    if claim.formula_with_gap is not None:
        renamings.append("the initial gap at its least, mu*D^2, or for a contradiction at L*D^2")
    if renamings:
        yield "read with", ", ".join(renamings)
    yield "method", f"{subject.name}: {subject.update_rule}"

    hypotheses = [text for name, text in (DATA | NARROWER).items() if name in claim.hypotheses]
    standard = "L-smooth losses; independent, unbiased noise of variance sigma^2"
    least_counts = [f"T >= {plain_text(x * T)}" for x in claim.least_counts]
    conditions = [*dict.fromkeys([*claim.readings, *least_counts])]
    for name in claim.possible_settings:
        value = plain_text(claim.definitions[name])
        conditions.append(f"{name} := {value} is a renaming, and does not set our {name}")
    if claim.count is not None and claim.losses == STRONGLY_CONVEX:  # in place of a term in exp
        conditions.append("T exceeds its lower limits by a logarithmic factor")
    yield "given", "; ".join([standard, *hypotheses, *conditions])

    used = {x.name for x in (subject.parameters - {*subject.unmodelled}) | claim.named}
    meanings = [f"{name}: {meaning}" for name, meaning in _MEANINGS.items() if name in used]
    if claim.losses == STRONGLY_CONVEX:
        meanings += ["D: initial distance from the optimum", "c: some positive constant"]
    yield "symbols", "; ".join(["T: steps of each of n workers", *meanings])
    if hidden := hidden_constants(claim) | claim.fixed:
        hides_factor = claim.losses == STRONGLY_CONVEX and DISTANCE in hidden and L not in hidden
        yield "O hides", _listed(hidden) + ", and the factor L*D^2 of exp" * hides_factor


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
    lines = [("theorem", f"{measure} = O{'~' * found.hides_logarithms}({order_text(found.terms)})")]

    if found.hides_logarithms:
        constant = " and the constant in exp" if claim.exponential_terms else ""
        summary = f"up to logarithms{constant}, {summary}"
        if mu in hidden_constants(claim):
            summary += ", if O hides mu"
    if found.only_for_large_T:
        summary = f"for large T (only the leading term was checked), {summary}"
        lines += _unchecked(claim, found)
    if claim.subject.borrows and claim.is_convex:
        summary += ", if gossip follows the step (mixing first is not covered)"
        lines.append(("note", "that order is weakened to gam*L <= p, which mixing first needs"))
    if claim.method.is_directed:
        summary += ", on an undirected graph (directed graphs are not covered)"
    if found.step_limits:
        summary += f", if {order_text(found.step_limits)} is small enough"
        lines.append(("note", "the theorem's conditions say how small; constants are not compared"))
    if claim.subject.is_asynchronous:
        summary += "".join(f", for runs {scope}" for scope in _covered_runs(claim, found))

    # Papers on asynchronous methods count the gradients of all workers, which claims more.
    if claim.subject.is_asynchronous and not claim.says_what_T_counts:
        in_gradients = neighbours.with_count(claim, n * T)
        other = in_gradients and implying.nearest_theorem(in_gradients)
        if not other or other.num_gaps or other.only_for_large_T > found.only_for_large_T:
            summary += ", if T counts each worker's steps"
        note = "if the paper's T counts the gradients of all workers, give 'T := nT'"
        lines.append(("note", note))
    if found.only_for_large_T and len(claim.all_terms) + len(claim.least_counts) > 1:
        summary += f"; for every T it is {_for_every_T(replace(claim, has_range=True))}"
    return RateVerdict("FOLLOWS", summary, tuple(lines), found.theorem, found.only_for_large_T)


def _covered_runs(claim: Claim, found: Comparison) -> Iterator[str]:
    """Say what an asynchronous theorem was taken to assume of a run, beyond the method."""
    of_timing = symbols_of(found.terms) & (claim.subject.parameters - {T, n})
    if s in of_timing and not claim.method.limits_lead:
        yield "in which the workers' lead is at most s"
    if tau in of_timing and not claim.method.limits_lead:
        yield "in which no delay is above tau"

    # No method is proved to bound the other constants, which are computed from an arrival order.
    held_fixed = claim.fixed | (claim.independent_of_T if found.only_for_large_T else set())
    if assumed := (of_timing - {s, tau}) & held_fixed:
        yield f"whose arrival order keeps {_listed(assumed)} fixed as T grows"


def _for_every_T(claim: Claim) -> str:
    """Say what exponents alone show of a claim that no theorem implies. This makes no runs."""
    if bound := lower_bounds.exceeding_bound(claim):
        return f"FALSE, by {_named(bound, claim)}"
    for case in families.outgrowing_cases(claim):
        if families.has_family(claim, case):
            return f"FALSE, as the measured term {order_text([case.term])} outgrows it"
    return "OPEN"


def _unchecked(claim: Claim, found: Comparison) -> Iterator[Line]:
    """Say what an answer for large T leaves out."""
    if negligible := implying.negligible_terms(claim):
        yield "unchecked", f"the claim's {order_text(negligible)}, which may be too small"

    before = implying.for_every_T(claim, found.theorem)
    if before.excess_terms:
        excess = order_text(before.excess_terms)
        yield "not covered", f"until T is large, the theorem's {excess} can exceed the claim"
    if before.unmet_limits:
        yield (
            "not covered",
            f"until T is large, {order_text(before.unmet_limits)} need not be small",
        )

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
    yield (
        "growth",
        f"the error's term {order_text([case.term])} outgrows {order_text(family.claimed)}",
    )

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
            yield (
                "not implied",
                f"{nearest.theorem} has {order_text([term])}, which can exceed the claim",
            )
        for limit in nearest.unmet_limits:
            yield (
                "not implied",
                f"{nearest.theorem} needs a smaller {order_text([limit])} than is given",
            )

    if claim.losses == STRONGLY_CONVEX and gam in claim.named:
        yield "note", "for the strongly convex theorems, state the order without gam"

    if claim.is_convex:
        yield "bounds", "no lower bound here applies and outgrows the claim"
    elif cases:
        terms = order_text([*dict.fromkeys(case.term for case in cases)])
        yield "runs", f"{terms} should outgrow the claim, but no affordable runs show it"
    else:
        unattained = "no term that the hard function attains outgrows the claim in its parameters"
        yield "runs", families.why_no_runs(claim) or unattained
    if differing := claim.method.runs_differ_in:
        yield (
            "runs",
            f"those of the row do not show how this variant depends on {_listed(differing)}",
        )

    if claim.leaves_period_free:
        yield (
            "note",
            "the claim counts rounds and leaves H free, so it may hold for the best period",
        )
    yield "nearest", _nearest_that_follows(claim)


def _nearest_that_follows(claim: Claim) -> str:
    for weaker, change in neighbours.weaker_claims(claim):
        if implying.follows(weaker) and not _objection(weaker, None):
            return f"it follows {change}"
    return _entry_of_row(claim)


def _entry_of_row(claim: Claim) -> str:
    return f"the order of {claim.subject.name!r} in the table of rates, at its tuned step size"


def _listed(symbols: Iterable[sp.Symbol]) -> str:
    return ", ".join(sorted(map(str, symbols)))
