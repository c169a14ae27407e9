"""Families of runs on the hard function, along which the error outgrows a claim.

Runs alone could mistake a transient for growth. So a term that the table of rates attains must
first outgrow the claim by its exponents. Three runs, in which each parameter is multiplied by a
fixed power of two, must then show that growth against every term of the claim.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product
from math import log2
from typing import NamedTuple

import numpy as np
import sympy as sp

from bench.rates.methods import COMPRESSED_DIMENSION, Setting, Term, consensus_step
from mpiddl.arrays import Array
from mpiddl_extras.claims.hard_runs import errors_by_step_size
from mpiddl_extras.claims.monomials import (
    SIZES,
    Monomials,
    before_tuning,
    exponents_of,
    is_bounded_by,
    p,
    pinned,
    q,
    symbols_of,
    without,
)
from mpiddl_extras.claims.nonconvex import attained_terms
from mpiddl_extras.claims.statement import NARROWER, Claim, holds_at
from mpiddl_extras.claims.subjects import SUBJECTS, Subject
from theory.curves.hard_function import START
from theory.rates.orders import G, exponent, sigma, zeta
from theory.symbols import Delta, H, L, T, delta, gam, n, s

Point = dict[sp.Symbol, float]

_RUNS = 3
_MAX_DOUBLINGS = 5  # of a parameter, from one run to the next
_MAX_WORKERS = 256
_FIRST_LAGS = [2**k for k in range(5, 13)]  # T / lag; an order shows only far above the lag
_FIRST_STEPS = [2.0**-k for k in range(2, 8)]  # gam lag
_SETTLED = 8  # gam T, after which the error has reached its floor
_LARGEST_STEP = 4  # twice the limit of gradient descent

# Growth is that of error / claim from one run to the next, in doublings.
_LEAST_GROWTH = 1 / 4  # several times the sampling error
_CLEAR_GROWTH = 2 / 3  # more is not worth longer runs
_CONFIRMED_SHARE = 2 / 3  # of the predicted growth, which the runs must show

# Work is counted in steps of a small recursion, so that an answer does not depend on the clock.
_ENTRIES_PER_STEP = 2_500  # of the arrays, which take as long as the overhead of one step
_PRODUCTS_PER_ENTRY = 128  # in a product of matrices
_ASYNCHRONOUS_STEP = 1.5  # of one worker
_VISITS_PER_STEP = 32  # of one worker's state by another
_FAMILY_WORK = 120_000
_TOTAL_WORK = 140_000  # of a claim: about 20 seconds on a slow core
_ROUNDING = 1e-9


@dataclass(frozen=True)
class HardCase:
    """A form of the hard function, and a term of the error that an algorithm has on it."""

    subject: Subject
    term: sp.Expr
    has_noise: bool = False
    data_differ: bool = False

    @property
    def start(self) -> float:
        """The first model. A floor shows best from the minimum."""
        return START if self.term.has(T) else 0.0

    @property
    def constants(self) -> Point:
        """Upper bounds that hold for every n."""
        return {L: 2 if self.data_differ else 1, Delta: 1.25, sigma: 1, zeta: 2, G: 4}

    def setting(self, point: Point) -> Setting:
        """Return the run at a point."""
        gap = point.get(p, 1)
        variant = self.subject.variant.format(
            **{x.name: f"{value:.17g}" for x, value in point.items() if x != delta},
            delta=float(point.get(delta, 1)),  # a ratio needs its decimal point
            share=1 / point.get(q, 1),
            mixing=gap * consensus_step(gap, point.get(delta, 1)),
        )
        function = Term(
            name="claim",
            sigma=float(self.has_noise),
            shift=float(self.data_differ),
            horizons=(int(point[T]),),
            start=self.start,
        )
        return Setting(variant, int(point[n]), function, lead=int(point.get(s, 1)))


class Family(NamedTuple):
    """The runs that test a claim on a hard case."""

    case: HardCase
    claimed: Monomials  # the claim's terms that are not 0 there, without constants
    points: list[Point]
    growth: float  # as the exponents predict it
    work: float


class Measurement(NamedTuple):
    """The errors of a family's runs, and their step sizes."""

    family: Family
    errors: list[float]
    step_sizes: list[float]

    @property
    def claimed(self) -> Array:
        """The values of the claim's terms, (terms, runs)."""
        family = self.family
        return np.array([[float(x.subs(at)) for at in family.points] for x in family.claimed])

    @property
    def contradicts(self) -> bool:
        """Whether the error keeps outgrowing every term, each of which has its own constant."""
        if not all(0 < error < np.inf for error in self.errors):
            return False
        growth = np.diff(np.log2(np.array(self.errors) / self.claimed)).min(axis=0)
        required = _CONFIRMED_SHARE * min(self.family.growth, _CLEAR_GROWTH)
        return bool(growth.min() > 0 and min(growth.mean(), growth[-1]) >= required)


def outgrowing_cases(claim: Claim) -> list[HardCase]:
    """Return the hard cases whose term outgrows the claim, however its omissions are read."""
    if why_no_runs(claim):
        return []

    found = []
    for case in _hard_cases(claim):
        bounded = _range_of(claim, case)
        if not claim.has_range:
            bounded += claim.where_large(T)
        if gam in claim.named and not claim.limits_step:
            bounded += claim.where_large(1 / gam)

        claimed = _claimed_on(claim, case)
        constants = symbols_of([*bounded, *claimed]) - {*_varied(claim, case)}
        bounded += pinned(constants)
        if not claim.can_avoid(case.term) and is_bounded_by(case.term, claimed, bounded) is False:
            found.append(case)
    return found


def why_no_runs(claim: Claim) -> str:
    """Return why no run here is an instance of the claim, or nothing."""
    if narrower := [text for name, text in NARROWER.items() if name in claim.hypotheses]:
        return f"the hard function is no instance of a claim that assumes {' and '.join(narrower)}"
    unknown = claim.uncontrolled
    return f"no run here controls {', '.join(sorted(map(str, unknown)))}" if unknown else ""


def has_family(claim: Claim, case: HardCase) -> bool:
    """Return whether runs that should show the growth meet the claim's conditions exactly."""
    return _best_family(claim, case) is not None


def find_contradiction(claim: Claim, cases: list[HardCase], seed: int) -> Measurement | None:
    """Run the most promising families that are affordable, until one contradicts the claim."""
    families = [family for case in cases if (family := _best_family(claim, case))]
    work = 0.0
    for family in sorted(families, key=_preference):
        work += family.work
        if work > _TOTAL_WORK:
            break
        measurement = _measure(family, seed)
        if measurement.contradicts:
            return measurement
    return None


def _hard_cases(claim: Claim) -> Iterator[HardCase]:
    has_step = gam in claim.named
    yield HardCase(claim.subject, 1 / (gam * T) if has_step else 1 / T)  # from leaving the start

    # Without its compression or graph, a method with local steps is local SGD.
    special_cases = [SUBJECTS["Local SGD"]] if H in claim.subject.parameters else []
    has_no_drift = zeta in claim.method.runs_differ_in
    for subject in dict.fromkeys([claim.subject, *special_cases]):
        for attained in attained_terms(subject.method):
            if attained.needs_different_data and "iid" in claim.hypotheses:
                continue
            if attained.needs_different_data and has_no_drift and subject is claim.subject:
                continue
            if has_step and exponent(attained.term, T) == -1:  # a limit on the step size
                continue
            term = before_tuning(attained.term) if has_step else attained.term
            yield HardCase(subject, term, attained.needs_noise, attained.needs_different_data)


def _varied(claim: Claim, case: HardCase) -> list[sp.Symbol]:
    """Return what a family may vary. O() may hide a parameter that the formula omits."""
    varied = (symbols_of([T, n, gam, case.subject.lag]) & claim.named) - claim.fixed
    varied -= {*claim.method.runs_differ_in}
    if case.data_differ and "added" in case.subject.method.unmeasured:
        varied.discard(n)  # it may change the constants of the arrival order
    return sorted(varied, key=str)


def _range_of(claim: Claim, case: HardCase) -> list[sp.Expr]:
    """Return the monomials that are bounded where the claim is made and the term is attained."""
    _, lag = case.subject.lag.as_coeff_Mul()
    on_step = [gam * lag, 1 / (gam * T)] if gam in claim.named else []
    return [*claim.bounded, case.term, lag / T, *on_step]


def _claimed_on(claim: Claim, case: HardCase) -> list[sp.Expr]:
    """Return the claim's terms on a hard case.

    A run without noise also has noise of at most 1. The claim gets that benefit, unless its units
    show that O() hides no function of sigma, and a large T cannot depend on sigma either.
    """
    terms = claim.terms
    if claim.has_units and (claim.has_range or claim.formula.has(gam)):
        in_range = symbols_of([*claim.conditions, *claim.fixed])
        is_present = {sigma: case.has_noise, zeta: case.data_differ, Delta: bool(case.start)}
        for scale, present in is_present.items():
            divides = any(exponent(term, scale) < 0 for term in claim.terms)
            if not (present or divides or scale in in_range):
                terms = [term for term in terms if not term.has(scale)] or terms

    constants = symbols_of(terms) - symbols_of([T, n, gam, case.subject.lag])
    return [*dict.fromkeys(without(term, constants) for term in terms)]


def _best_family(claim: Claim, case: HardCase) -> Family | None:
    """Return the affordable family with the clearest growth, from the most preferred start."""
    claimed = _claimed_on(claim, case)
    directions = [*_directions(claim, case, claimed)]

    best = None
    for first in _first_points(claim, case) if directions else ():
        families = []
        for factors, growth in directions:
            points = [{x: first[x] * factors.get(x, 1) ** k for x in first} for k in range(_RUNS)]
            if _work(case, points[-1]) == np.inf:
                continue
            work = sum(_work(case, point) for point in points)
            if work <= _FAMILY_WORK:
                families.append(Family(case, claimed, points, growth, work))

        family = min(families, key=_preference, default=None)
        if family and all(_is_instance(claim, case, point) for point in family.points):
            if family.growth >= _CLEAR_GROWTH - _ROUNDING:
                return family
            if best is None or family.growth > best.growth + _ROUNDING:
                best = family
    return best


def _preference(family: Family) -> tuple[float, float]:
    return -round(min(family.growth, _CLEAR_GROWTH), 6), family.work


def _directions(claim: Claim, case: HardCase, claimed: Monomials) -> Iterator[tuple[Point, float]]:
    """Yield factors between two runs that stay in the range, each with its predicted growth."""
    varied = _varied(claim, case)
    signs = [1 if SIZES.get(x) == x else -1 for x in varied]
    doublings = np.array([*product(range(_MAX_DOUBLINGS + 1), repeat=len(varied))]) * signs

    def growth_of(terms: Monomials) -> Array:
        return doublings @ exponents_of(terms, varied).astype(float).T

    in_range = growth_of(_range_of(claim, case)).max(axis=1) <= _ROUNDING
    growth = growth_of([case.term / term for term in claimed]).min(axis=1)
    for index in np.flatnonzero(in_range & (growth >= _LEAST_GROWTH - _ROUNDING)):
        factors = (2.0 ** doublings[index]).tolist()
        yield dict(zip(varied, factors, strict=True)), float(growth[index])


def _first_points(claim: Claim, case: HardCase) -> Iterator[Point]:
    """Yield, for small values of the parameters, the shortest run that meets the conditions."""
    subject = case.subject
    parameters = sorted(subject.lag.free_symbols, key=str)
    for workers, *sizes in product((4, 2), *[subject.first_sizes] * len(parameters)):
        point: Point = {n: workers}
        for x, size in zip(parameters, sizes, strict=True):
            point[x] = size if SIZES[x] == x else 1 / size

        lag = float(subject.lag.subs(point))
        choices = [{T: lags * lag} for lags in _FIRST_LAGS]
        if gam in claim.named:
            pairs = product(_FIRST_LAGS, _FIRST_STEPS)
            choices = [{T: k * lag, gam: step / lag} for k, step in pairs if k * step >= _SETTLED]
        for choice in choices:
            if _is_instance(claim, case, point | choice):
                yield point | choice
                break


def _is_instance(claim: Claim, case: HardCase, point: Point) -> bool:
    return all(holds_at(condition, point | case.constants) for condition in claim.conditions)


def _step_sizes(point: Point) -> Array:
    """Return the claim's step size, or those from about 1 / T on, each sqrt(2) times the last."""
    if gam in point:
        return np.array([point[gam]])
    return _LARGEST_STEP / 2 ** np.arange(0, log2(_LARGEST_STEP * point[T]), 0.5)


def _work(case: HardCase, point: Point) -> float:
    """Return the cost of a run, which is infinite if it cannot be made."""
    compression = max(point.get(q, 1), 1 / point.get(delta, 1))
    if compression > COMPRESSED_DIMENSION or point[n] > _MAX_WORKERS or point[T] > _FAMILY_WORK:
        return np.inf

    setting = case.setting(point)
    entries = point[n] * (len(_step_sizes(point)) + 1) * setting.function.dimension
    calls = 2.0 if setting.is_compressed else 1.0
    if case.subject.is_asynchronous:  # workers step one by one, and may each visit all others
        visits = 0 if "ps:" in setting.variant else point[n] / _VISITS_PER_STEP
        calls = point[n] * (_ASYNCHRONOUS_STEP + visits)
    elif "gossip" in setting.variant:  # a product with a dense matrix
        entries *= 1 + point[n] / _PRODUCTS_PER_ENTRY
    return point[T] * (calls + entries / _ENTRIES_PER_STEP)


def _measure(family: Family, seed: int) -> Measurement:
    errors = []
    best_steps = []
    for point in family.points:
        step_sizes = _step_sizes(point)
        by_step = errors_by_step_size(family.case.setting(point), step_sizes, seed)
        errors.append(float(by_step.min()))
        best_steps.append(float(step_sizes[by_step.argmin()]))
    return Measurement(family, errors, best_steps)
