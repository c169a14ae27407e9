"""Tune each rule's step size, measure how soon it reaches a target, and tell ties from wins.

The search takes other runs than those that are reported.

A rule reaches the target when the mean of its runs first does. It may leave it again, which the
final value shows. A lower target favours rules with less noise and bias.

The search seeks the least cost of the target, or else the best final value. It starts where a rule
moves as fast as SGD, so a factor on `lr` changes nothing, and goes up to about a million times
higher or lower. It finds a local best to within 19 %. With exact gradients that is 4 %, and a rule
must also be at the target when the run ends. There are at least 4 reported runs, and the search
takes half as many. A rule without any randomness has one run.

An interval is for the cost at which the expected metric meets the target, at the chosen step size.
It comes from resampling the reported runs. It leaves out the uncertainty of the search, so it holds
the cost at the truly best step size less often than 95 % of the time. One rule beats another only
if it is more than 10 % better in 97.5 % of the resamples. More runs can resolve a tie.

In a ranking by the final result, the cost only chooses the figure's axis. A rule finishes its last
round, so choose steps that are a multiple of all periods. `final_interval` is Student's 95 %
interval. `final_ties` comes from paired t-tests, without a correction for the number of pairs.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from itertools import islice
from math import ceil, exp, inf, log
from typing import NamedTuple

import numpy as np
lazy from scipy.optimize import brentq
lazy from scipy.special import stdtrit

from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl_extras.rules.runs.loading import bsp_rule
from mpiddl_extras.rules.runs.paired import PairedRuns
from mpiddl_extras.rules.runs.scoring import Curves
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import UserRule

RUNS = 16  # that are reported; the search takes half as many
NETWORK_RUNS = 8
TARGET = 0.01  # by default, as a fraction of the initial gap
NO_TARGET = -inf  # which no gap meets, so that the search seeks the best final one
SGD_SHARE = 4  # a default target is one that tuned SGD reaches in 1 / SGD_SHARE of the steps
FIRST_GRADIENTS = 8  # in which a rule shows the scale of its step size
MAX_SCALE = 1e9  # by which that may differ from SGD's
COARSE_FACTOR = 4  # between step sizes, while the search widens
MAX_WIDENINGS = 10
REFINEMENTS = 3  # each takes the square root of the factor, which ends at 1.19
FULL_BATCH_REFINEMENTS = 5  # to 1.04, since no noise hides an error of the search
TIE = 1.1  # the search's resolution alone can cause a difference of this factor
SAME_RESULT = 1e-6  # the relative difference that rounding can cause between two final gaps
RESAMPLES = 1000
QUANTILES = 0.025, 0.975  # of an interval
# A mean whose runs weigh so unequally that fewer count, by Kish's effective sample size, is
# decided by rare runs. Resampling cannot show how far the runs that were not drawn would move it.
MIN_EFFECTIVE_SHARE = 0.6
ENOUGH_EFFECTIVE_RUNS = 32

COSTS = (0.01, 0.1, 1, 10, 100)  # the time to send one dense vector, in gradients
HETEROGENEITIES = (16, 4, 1, 0)  # multiples of the workers' gradients at the optimum

Score = tuple[float, float]  # the cost of the target, and the gap there or else at the end


def _first_step_size(rule: UserRule, setting: Setting) -> float:
    """Return the step size at which the rule starts as fast as SGD at the usual one.

    So the search tries the same runs, whatever factor a rule puts on `lr`.
    """

    def distance(of_rule: UserRule, step_size: float) -> float:
        moves = []
        rounds = PairedRuns(of_rule, setting).direct(step_size, 0)
        try:
            for end in islice(rounds, FIRST_GRADIENTS):
                move = np.linalg.norm(setting.mean_over_workers(end.models) - setting.workload.x0)
                if end.synchronized[0]:
                    moves.append(move)
                if end.gradients[0] >= FIRST_GRADIENTS:
                    break
        except ConfigurationError:  # such as an overflow
            return inf
        return float(np.nan_to_num([*moves, move], nan=inf).max())

    wanted = distance(bsp_rule(setting), setting.step_size)

    def excess(log_factor: float) -> float:
        """Return the logarithm of the distances' ratio, kept finite."""
        ratio = np.divide(distance(rule, setting.step_size * exp(log_factor)), wanted)
        return float(np.log(np.clip(np.nan_to_num(ratio), 1 / MAX_SCALE, MAX_SCALE)))

    try:
        root = brentq(excess, -log(MAX_SCALE), log(MAX_SCALE))
    except ValueError:  # the first steps do not depend on lr
        root = 0
    return setting.step_size * exp(root)


def _search(
    score: Callable[[float, float], Score], first: float, refinements: int = REFINEMENTS
) -> tuple[float, Score]:
    """Return the best step size and its score; `score` is also told the cost to beat."""
    scores: dict[float, Score] = {}  # by the exponent of COARSE_FACTOR

    def best_with(*exponents: float) -> float:
        for exponent in exponents:
            if exponent not in scores:
                to_beat, _ = min(scores.values(), default=(inf, inf))
                scores[exponent] = score(first * COARSE_FACTOR**exponent, to_beat)
        # Where nothing trains, the smallest step size is the best guess.
        best = min(scores, key=scores.__getitem__)
        return min(scores) if scores[best] == (inf, inf) else best

    best = best_with(0, 1)
    for _ in range(MAX_WIDENINGS):
        best = best_with(best + 1, best - 1)
    for refinement in range(1, refinements + 1):
        best = best_with(best + 0.5**refinement, best - 0.5**refinement)
    return first * COARSE_FACTOR**best, scores[best]


def _tune(paired: PairedRuns, target: float, runs: int) -> tuple[float, Score]:
    """Search on the runs before those that are reported."""
    setting = paired.setting
    # With exact gradients, a step size that is unstable at the optimum may pass it on the way.
    must_stay = setting.has_full_batches and setting.metric != "accuracy"
    only_end = setting.rank_by == "final"
    counts = setting.cost != "steps" and not only_end
    bound = inf if only_end else target
    if only_end:
        target = NO_TARGET

    def score(step_size: float, to_beat: float) -> Score:
        searched = range(1 if paired.repeats else runs // 2)
        try:
            curves = paired.curves(
                step_size, searched, counts, stop=to_beat, bound=bound, only_end=only_end
            )
        except ConfigurationError:  # the rule need not work at this step size
            return inf, inf

        # With a standard error added, a step size whose floor only grazes the target loses.
        gaps = curves.gaps.mean(axis=0)
        if len(curves.gaps) > 1:
            gaps += curves.gaps.std(axis=0, ddof=1) / len(curves.gaps) ** 0.5

        reached = gaps <= target
        if reached.any():
            point = reached.argmax()
            cost = getattr(curves, setting.cost)[:, point].mean()
            if not must_stay or cost > to_beat:
                return cost, gaps[point]
            if to_beat < inf:  # these curves have ended early
                return score(step_size, inf)
            if reached[-1]:
                return cost, gaps[point]
        return inf, gaps[-1] if gaps[-1] < setting.initial_gap else inf

    refinements = FULL_BATCH_REFINEMENTS if setting.has_full_batches else REFINEMENTS
    return _search(score, _first_step_size(paired.rule, setting), refinements)


def default_runs(setting: Setting) -> int:
    """Return how many runs are reported by default."""
    return RUNS if setting.traced_task else NETWORK_RUNS


@np.errstate(all="ignore")  # a step size may diverge
def chosen_target(setting: Setting, runs: int, target: float | None) -> float:
    """Return the gap of the user's target, or one that depends on no rule and suits slow ones."""
    if target is not None:
        gap = setting.measure.gap_of_target(target)
        if gap >= setting.initial_gap:
            side = "above" if setting.metric == "accuracy" else "below"
            initial = setting.measure.value(setting.initial_gap)
            raise ConfigurationError(
                f"the initial model meets the target: choose one {side} {initial:.3g}"
            )
        return gap
    if setting.rank_by == "final":  # it follows from the results
        return NO_TARGET

    short = replace(setting, steps=ceil(setting.steps / SGD_SHARE), cost="steps")
    target = TARGET * setting.initial_gap
    steps, gap = _tune(PairedRuns(bsp_rule(setting), short), target, runs)[1]
    return target if steps < inf or gap == inf else float(gap)


@np.errstate(all="ignore")
def tuned_curves(
    rule: UserRule,
    setting: Setting,
    target: float,
    runs: int,
    show: Callable[[str], object] = str,
    step_size: float | None = None,
) -> Curves:
    """Return new runs at `step_size`, or else at the one with which the target costs least."""
    if setting.problem.workers == 1:  # which sends nothing
        setting = replace(setting, cost="steps")
    paired = PairedRuns(rule, setting, show)
    step_size = step_size or _tune(paired, target, runs)[0]
    curves = paired.curves(step_size, range(runs, 2 * runs))
    return curves._replace(
        stays_apart=paired.stays_apart(step_size),
        compressors=tuple(sorted(paired.meter.compressors - {""})),
        graphs=tuple(sorted(paired.meter.graphs)),
    )


def rare_runs_decide(curves: Curves, target: float) -> bool:
    """Return whether a few runs make up the mean gap at the target, or keep it from there."""
    runs = len(curves.gaps)
    reached = curves.gaps.mean(axis=0) <= target
    if not reached.any():
        return bool(np.median(curves.gaps[:, -1]) <= target)

    # Kish's effective sample size is (sum of the gaps)² / (sum of their squares).
    point = reached.argmax()
    gaps = curves.gaps[:, point - 1 : point + 1]  # all may be 0 at the second point
    effective_runs = gaps.sum(axis=0) ** 2 / np.square(gaps).sum(axis=0)
    return bool((effective_runs < min(MIN_EFFECTIVE_SHARE * runs, ENOUGH_EFFECTIVE_RUNS)).any())


class Cost(NamedTuple):
    """What a rule has spent when its mean gap first meets the target, or infinity."""

    value: float
    samples: Array  # by the bootstrap, which draws the same runs for all rules
    total: float  # of the whole run

    @classmethod
    def of(cls, curves: Curves, spent: Array, target: float) -> Cost:
        """Return the cost in terms of `spent` (runs, points), such as steps or bytes."""
        runs = len(spent)
        counts = np.random.default_rng(0).multinomial(runs, [1 / runs] * runs, RESAMPLES)
        weights = np.vstack((np.ones(runs), counts))  # the runs as they are, then the resamples

        # In each row: the mean cost at the first point whose mean gap meets the target.
        reached = weights @ np.nan_to_num(curves.gaps) <= runs * target
        at_target = np.vecdot(weights, spent.T[reached.argmax(axis=1)]) / runs
        value, *samples = np.where(reached.any(axis=1), at_target, inf).tolist()
        return cls(value, np.array(samples), spent[:, -1].mean())

    @property
    def interval(self) -> tuple[float, float]:
        """The 95 % confidence interval."""
        low, high = np.quantile(self.samples, QUANTILES, method="nearest")
        return float(low), float(high)

    def beats(self, other: Cost) -> bool:
        """Return whether this cost is lower, beyond the noise and the search's resolution."""
        return bool(_mostly(TIE * self.samples < np.minimum(other.samples, other.total)))

    def ties(self, other: Cost) -> bool:
        """Return whether both reach the target, and neither beats the other."""
        return max(self.value, other.value) < inf and not (self.beats(other) or other.beats(self))


def _mostly(holds: Array) -> Array:
    """Return whether something holds in enough resamples, which are the last axis."""
    return holds.sum(axis=-1, dtype=np.uint16) >= QUANTILES[1] * holds.shape[-1]


def all_ties(costs: Sequence[Cost]) -> Array:
    """Return `Cost.ties` of all pairs as a matrix. A long sweep has too many for a call each."""
    to_beat = np.array([np.minimum(cost.samples, cost.total) for cost in costs])
    beats = np.array([_mostly(TIE * cost.samples < to_beat) for cost in costs])
    reached = np.array([cost.value < inf for cost in costs])
    return np.outer(reached, reached) & ~beats & ~beats.T


def margin_of_mean(values: Array) -> Array:
    """Return half the width of Student's 95 % interval for the mean along the last axis."""
    runs = values.shape[-1]
    if runs == 1:
        return 0.0
    return stdtrit(runs - 1, QUANTILES[1]) * values.std(axis=-1, ddof=1) / runs**0.5


def final_ties(tuned: Sequence[Curves]) -> Array:
    """Return a matrix of the pairs whose final gaps a paired t-test does not tell apart."""
    finals = np.array(np.broadcast_arrays(*(curves.gaps[:, -1] for curves in tuned)))
    means = finals.mean(axis=1)
    rounding = SAME_RESULT * np.minimum.outer(abs(means), abs(means))
    rounding += np.finfo(float).eps * abs(tuned[0].gaps[0, 0])

    # i and j tie if |mean(d)| <= t std(d) / sqrt(runs), where d has their differences by run.
    margins = np.array([margin_of_mean(finals - own) for own in finals])
    return abs(means - means[:, None]) <= margins + rounding


def leaders(costs: Sequence[Cost]) -> list[int]:
    """Return the indices of the lowest finite cost and of those that tie with it."""
    order = sorted(range(len(costs)), key=lambda index: costs[index].value)
    return [index for index in order if costs[index].ties(costs[order[0]])]


def times_to_target(rule: UserRule, setting: Setting, target: float) -> list[list[Cost]]:
    """Return the times of "which one when", by heterogeneity and by the cost of communication.

    A round takes the time of its gradients plus that of its bytes; nothing overlaps, and messages
    have no latency. A rule's best step size therefore does not depend on the cost.
    """
    times = []
    for heterogeneity in HETEROGENEITIES:
        curves = tuned_curves(rule, replace(setting, heterogeneity=heterogeneity), target, RUNS)
        vectors = curves.bytes / (setting.problem.workers * setting.workload.x0.nbytes)
        times.append([Cost.of(curves, curves.steps + cost * vectors, target) for cost in COSTS])
    return times


def winners(names: Sequence[str], times: Sequence[list[list[Cost]]]) -> Iterator[list[str]]:
    """Yield each heterogeneity with the winner at each cost, and a line for those that tie."""
    for heterogeneity, *by_rule in zip(HETEROGENEITIES, *times, strict=True):
        cells = []
        for costs in zip(*by_rule, strict=True):
            winner, *tied = [names[index] for index in leaders(costs)] or ["none"]
            more = f" +{len(tied) - 1}" if len(tied) > 1 else ""
            cells.append(f"{winner}\n~ {tied[0]}{more}" if tied else winner)
        yield [f"{heterogeneity} x", *cells]
