"""The search for the curvatures at which a rule's rate, noise floor and bias are largest.

It tries equal curvatures from mu to L, then patterns of mu and L, and then improves the best of
them by line searches. Its effort is limited by a count of operations, so the result is the same on
a busy machine.
"""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import cache
from itertools import product
from math import inf
from typing import NamedTuple

import numpy as np
from scipy.optimize import minimize_scalar

from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.tracing import Rule
from mpiddl_extras.rules.worst_case.bases import group_basis, mode_bases
from mpiddl_extras.rules.worst_case.delays import DelayedRule
from mpiddl_extras.rules.worst_case.krylov import MARGINAL
from mpiddl_extras.rules.worst_case.moments import Moments
from mpiddl_extras.rules.worst_case.result import Quadratics, WorstCase
from mpiddl_extras.rules.worst_case.rounds import MAX_GRAPH, MAX_STATE, LinearRule, RoundMatrices
from theory.curves.algorithm import Array

EFFORT = 1.5  # in estimated CPU seconds, of which the first guesses get half
SECONDS_PER_CALL = 2e-5  # of a traced operation on small matrices
SECONDS_PER_CUBE = 4e-9  # of an eigenproblem, per third power of its size
PRODUCTS_PER_EIGENPROBLEM = 12  # matrix products that take as long
CALLS_PER_PROBLEM = 30  # for its rate and floors
ALL_PATTERNS_UP_TO = 6  # workers on a graph
EQUAL_CURVATURES = 17  # that are tried first, spaced evenly and again geometrically
LINE_POINTS = 5
RESOLUTION = 1e-4  # of a curvature, relative to it
TIE = 1e-9  # the relative gain below which the earlier, simpler problem is kept
NUDGES = (1e-5, 1e-3, 1e-1)  # shares of L - mu, by which a symmetry is broken
RATE_LOSS = 5e-5  # that breaking it may cost
OTHER_DELAYS = "delays that differ between workers or reads, or that follow the noise"


class Values(NamedTuple):
    """What a rule attains at some curvatures, with the worst noise and b; -inf if unknown."""

    curvatures: Array
    rate: float = -inf
    noise_floor: float = -inf
    bias: float = -inf
    variances: Array = None
    slopes: Array = None


class _Attained(NamedTuple):
    """The rate that a run on a problem shows, and the repetitions until it blows up, or inf."""

    rate: float
    blown_up_after: float
    problem: Quadratics


class OutOfEffort(Exception):
    """The present part of the search has had its share of EFFORT."""


@np.errstate(all="ignore")  # far too large a step overflows
def find_worst_case(rule: Rule, n: int, lr: float, mu: float, L: float) -> WorstCase:
    """Return the worst quadratics that are found among those with curvatures from mu to L."""
    try:
        delayed = DelayedRule(rule, n, lr)
        if delayed.limit:
            return _with_worst_delays(delayed, mu, L)
        search = Search(LinearRule(rule, n, lr, delayed.cycle), mu, L)
    except NotTraceable as reason:
        return WorstCase(not_searched=(f"any problem, since {reason}",))
    return search.result()


def _with_worst_delays(rule: DelayedRule, mu: float, L: float) -> WorstCase:
    """Return the worst of each quantity, under the slowest delays and under the longest."""
    slowest = rule.worst_schedule([mu, (mu + L) / 2, L]).delays
    cases = {}
    for delays in dict.fromkeys([slowest, (rule.limit,)]):
        case = Search(rule.with_delays(delays), mu, L).result()
        if "noise_floor" not in case.quadratics:  # the error does not fall, so nothing is worse
            return replace(case, delays=dict.fromkeys(case.quadratics, delays))
        cases[delays] = case

    limits = [text for case in cases.values() for text in case.not_searched]
    worst = WorstCase(not_searched=(*dict.fromkeys(limits), OTHER_DELAYS))
    for name in cases[slowest].quadratics:
        value, delays = max((getattr(case, name), delays) for delays, case in cases.items())
        worst = replace(worst, **{name: value})
        worst.quadratics[name] = cases[delays].quadratics[name]
        worst.delays[name] = delays
    return worst


class Search:
    """The curvatures that were tried for a rule. Raises NotTraceable if its state is too large."""

    def __init__(self, rule: LinearRule, mu: float, L: float) -> None:
        self.rule = rule
        self.mu = mu
        self.L = L
        self.effort = 0.0  # the estimated seconds so far
        self.allowed = 0.0  # the effort at which the present part of the search ends
        self.tried: dict[bytes, Values] = {}
        self._in_groups = cache(lambda groups: RoundMatrices(rule, group_basis(np.array(groups))))
        self.workers_may_differ = not rule.graphs or rule.n * len(rule.names) <= MAX_STATE
        self.by_modes = [] if self.workers_may_differ else _by_modes(rule)

    def result(self) -> WorstCase:
        """Search, and return the worst problems."""
        rule = self.rule

        # The rate comes first: the floors exist only if the error falls on every problem.
        self.allowed = EFFORT / 2
        with suppress(OutOfEffort):
            for curvatures in self._first_guesses():
                self._values(curvatures)
        self._improve("rate")
        slowest = self._worst("rate")
        if slowest.rate == -inf:
            return WorstCase(not_searched=("any problem, since no contraction factor was found",))

        rate, blown_up_after, problem = self._attain(slowest)
        found = WorstCase(
            rate=rate ** (1 / rule.period),
            not_searched=tuple(self._limits()),
            quadratics={"rate": problem},
            _blown_up_after=len(rule.first) + blown_up_after * rule.period,
        )
        if found.diverges:
            return replace(found, noise_floor=inf, bias=inf)
        if slowest.rate >= 1 - MARGINAL:
            floors = "the floors, since the error does not fall on some problem"
            return replace(found, not_searched=(floors, *found.not_searched))

        self._improve("noise_floor")
        self._improve("bias")
        noisiest = self._worst("noise_floor")
        most_biased = self._worst("bias")
        found.quadratics["noise_floor"] = self._problem(noisiest, variances=noisiest.variances)
        found.quadratics["bias"] = self._problem(most_biased, slopes=most_biased.slopes)
        return replace(found, noise_floor=noisiest.noise_floor, bias=most_biased.bias)

    def _problem(self, values: Values, **arrays: Array) -> Quadratics:
        """Return the problem with these curvatures, and with zeros for all but the `arrays`."""
        zeros = np.zeros(self.rule.n)
        return Quadratics(values.curvatures, zeros, zeros, self.rule.dimension)._replace(**arrays)

    def _limits(self) -> Iterator[str]:
        for name in self.rule.lossless:
            yield f"the errors of {name}, which is not linear; on one parameter it loses nothing"
        if not self.workers_may_differ:
            yield f"curvatures that differ between the {self.rule.n} workers of this graph"
        if self.rule.period > 1:
            yield f"the floors within a cycle of {self.rule.period} rounds; these are at its end"

    def _first_guesses(self) -> Iterator[Array]:
        """Yield curvatures (n,) to try, the likeliest first."""
        n = self.rule.n
        ranks = np.arange(n)
        yield np.full(n, self.mu)
        yield np.full(n, self.L)

        # A pattern says which workers have the curvature L; the others have mu.
        patterns = []
        if self.workers_may_differ:
            counts = [n // 2, 1, n - 1, *(n * eighths // 8 for eighths in range(1, 8))]
            patterns = [ranks >= count for count in counts]
            if self.rule.graphs:
                patterns.insert(1, ranks % 2 == 1)
            if self.rule.graphs and n <= ALL_PATTERNS_UP_TO:
                patterns += map(np.array, product((False, True), repeat=n))
        for is_steep in patterns[:4]:
            yield np.where(is_steep, self.L, self.mu)

        # Equal curvatures between mu and L.
        spaced = [space(self.mu, self.L, EQUAL_CURVATURES) for space in (np.linspace, np.geomspace)]
        for stride in (8, 4, 2, 1):  # coarse to fine, in case the effort runs out
            for curvature in np.hstack([points[::stride] for points in spaced]):
                yield np.full(n, curvature).clip(self.mu, self.L)

        for is_steep in patterns[4:]:
            yield np.where(is_steep, self.L, self.mu)

    def _worst(self, name: str) -> Values:
        """Return the first problem tried whose field `name` is the largest, up to TIE."""
        largest = max(getattr(values, name) for values in self.tried.values())
        tie = largest - TIE * abs(largest)
        return next(values for values in self.tried.values() if getattr(values, name) >= tie)

    def _improve(self, name: str) -> None:
        """Change the curvature of some workers at a time, until that gains nothing."""
        self.allowed = self.effort + EFFORT / 6
        previous = None
        with suppress(OutOfEffort):
            while (worst := self._worst(name)) is not previous and getattr(worst, name) > 0:
                previous = worst
                for workers in self._subsets(worst.curvatures):
                    self._line_search(name, workers)

    def _subsets(self, curvatures: Array) -> Iterator[Array]:
        """Yield sets of workers to change together: all of one curvature, then parts of them."""
        levels = [np.flatnonzero(curvatures == level) for level in np.unique(curvatures)]
        yield from levels
        if self.rule.graphs and self.workers_may_differ:
            yield from np.arange(self.rule.n)[:, None]
        elif not self.rule.graphs:
            for level in levels:
                for halvings in range(1, len(level).bit_length()):
                    yield level[-(len(level) >> halvings) :]

    def _line_search(self, name: str, workers: Array) -> None:
        """Maximize the field `name` over the curvature of `workers`; the results go to `tried`."""
        start = self._worst(name).curvatures

        def loss(curvature: float) -> float:
            curvatures = start.copy()
            curvatures[workers] = curvature
            return -float(getattr(self._values(curvatures), name))

        # Try a grid. Refine around its best point only if a small move from there gains.
        points = sorted({*np.linspace(self.mu, self.L, LINE_POINTS), start[workers[0]]})
        best = int(np.argmin([loss(point) for point in points]))
        low = points[max(best - 1, 0)]
        high = points[min(best + 1, len(points) - 1)]
        near = np.clip(points[best] * np.array([1 - RESOLUTION, 1 + RESOLUTION]), low, high)
        if min(map(loss, near)) < loss(points[best]) * (1 + TIE):
            minimize_scalar(loss, bounds=(low, high), options={"xatol": RESOLUTION * low})

    def _moments(self, curvatures: Array) -> list[Moments]:
        """Return the moments of each independent part of the problem."""
        if not self.workers_may_differ:
            return [Moments(part, curvatures) for part in self.by_modes]
        labels = np.arange(self.rule.n) if self.rule.graphs else curvatures
        groups = np.unique(labels, return_inverse=True)[1]
        return [Moments(self._in_groups(tuple(groups)), curvatures)]

    def _values(self, curvatures: Array) -> Values:
        """Evaluate the curvatures unless they were tried; OutOfEffort if none is left for that."""
        if not self.rule.graphs:  # the order of the workers does not matter
            curvatures = np.sort(curvatures)
        key = curvatures.tobytes()
        if key not in self.tried:
            if self.effort > self.allowed and len(self.tried) >= 2:  # mu and L are always tried
                raise OutOfEffort
            self.tried[key] = Values(curvatures)
            with suppress(np.linalg.LinAlgError, OverflowError):
                self.tried[key] = self._evaluate(curvatures)
        return self.tried[key]

    def _evaluate(self, curvatures: Array) -> Values:
        self.effort += SECONDS_PER_CALL  # also if it fails
        parts = self._moments(curvatures)
        self.effort += sum(map(_seconds, parts))

        rate = float(np.max([part.rate for part in parts]))
        if not all(part.is_stable for part in parts):
            return Values(curvatures, rate if np.isfinite(rate) else -inf)

        # The floor is linear in the variances, so all noise goes to the workers where it costs
        # most.
        floors = np.sum([part.noise_floors() for part in parts], axis=0)
        is_noisy = floors >= floors.max() * (1 - TIE)
        bias, slopes = max((part.worst_bias() for part in parts), key=lambda pair: pair[0])
        return Values(
            curvatures=curvatures,
            rate=rate,
            noise_floor=float(floors[is_noisy].mean()),
            bias=float(bias),
            variances=is_noisy / is_noisy.mean(),
            slopes=slopes,
        )

    def _attain(self, slowest: Values) -> _Attained:
        """Return the rate that a run shows, when it blows up, and its problem."""
        attained = []
        for problem in self._without_symmetry(slowest):
            with suppress(np.linalg.LinAlgError):
                parts = self._moments(problem.curvatures)
                if not np.isfinite([part.rate for part in parts]).all():
                    continue
                signals = [part.signal(problem.slopes) for part in parts]
                rate = max(signal.rate for signal in signals)
                blown_up_after = min(signal.blown_up_after() for signal in signals)
                attained.append(_Attained(rate, blown_up_after, problem))

                is_shown = blown_up_after < inf or slowest.rate <= 1 + MARGINAL
                if is_shown and rate >= slowest.rate * (1 - RATE_LOSS):
                    break
        return max(attained, key=lambda found: (found.blown_up_after < inf, found.rate))

    def _without_symmetry(self, slowest: Values) -> Iterator[Quadratics]:
        """Yield the slowest problem, and then ever less symmetric ones.

        Workers that are alike stay alike, which can hide the slowest mode. So they get different
        optima, or slightly different curvatures. A bias would mask the decay, and is a last resort.
        """
        curvatures = slowest.curvatures
        slopes = np.zeros(self.rule.n)
        slopes[0] -= self.L
        slopes[-1] += self.L
        plain = self._problem(slowest)
        yield plain

        has_bias = any(values.bias > 0 for values in self.tried.values())
        if slowest.rate > 1 or not has_bias:
            plain = plain._replace(slopes=slopes)
            yield plain

        # Move the first and last worker of each curvature towards the middle of [mu, L].
        for nudge in NUDGES if self.workers_may_differ else ():
            nudged = curvatures.copy()
            for level in np.unique(curvatures):
                workers = np.flatnonzero(curvatures == level)
                inwards = np.copysign(self.L - self.mu, self.L + self.mu - 2 * level)
                nudged[workers[0]] = level + inwards * nudge
                nudged[workers[-1]] = level + inwards * nudge / 2
            yield plain._replace(curvatures=nudged)

        yield plain._replace(slopes=slopes)


def _by_modes(rule: LinearRule) -> list[RoundMatrices]:
    """Return a rule on a large graph in independent parts, or raise NotTraceable."""
    if not rule.has_errors and rule.n <= MAX_GRAPH:
        bases = mode_bases([*rule.graphs.values()])
        if max(basis.size for basis in bases) * len(rule.names) <= MAX_STATE:
            return [RoundMatrices(rule, basis) for basis in bases]
    raise NotTraceable(f"{rule.n} workers on this graph are too many for this rule")


def _seconds(moments: Moments) -> float:
    """Return an estimate of the CPU time that a problem has taken."""
    operations = sum(len(branch.program.operations) for branch in moments.matrices.rule.repeated)
    draws = sum(len(branch.draws) for branch in moments.branches)
    width = max(branch.after.shape[1] for branch in moments.branches)
    applications = moments.applications
    calls = CALLS_PER_PROBLEM + operations + applications * (len(moments.branches) + draws + 2)
    products = operations * moments.basis.size**2 * width + applications * draws * moments.size**3
    cubes = moments.size**3 + applications**3 + products / PRODUCTS_PER_EIGENPROBLEM
    return float(SECONDS_PER_CALL * calls + SECONDS_PER_CUBE * cubes)
