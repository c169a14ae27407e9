"""Search for the instance with the largest ratio of error to bound, by hill climbing.

A climb's estimates only choose an instance. The verdict comes from new runs of it.
"""

import random
from dataclasses import dataclass
from itertools import pairwise
from math import inf, sqrt

import numpy as np
import sympy as sp

from theory.common.statistics import nonnegative_mean_limit
from theory.proof.setting import ProofSetting
from theory.statement import Assumption
from theory.symbols import L, gam, mu
from theory.theorem import Theorem
from theory.verify.search.hypotheses import UNMET_CONDITIONS
from theory.verify.search.instances import Inadmissible, Obstacle, main_obstacle
from theory.verify.search.ratios import Experiment
from theory.verify.search.regions import SOURCES, Region, rays_of, regions_of, stability_tests
from theory.verify.search.space import Point, Space, space_of
from theory.verify.search.wording import describe
from theory.verify.settings import setting_failures, setting_to_run

FALSE_ALARM = 1e-9  # the probability that the verdict on one instance refutes a true statement
CLOSE = 0.1  # a larger ratio shows that a tenth of the bound would be false
_TOLERANCE = 1e-6  # relative, for rounding where a bound is attained
# In the units of `Experiment.work`: the work of a climb, and of its largest instance.
_BRIEF = (1_100, 500)
_THOROUGH = (7_000, 2_500)
_STABILITY_WORK = 1_400  # of the largest instance that tests a limit on the step size
_FOLLOWING_WORK = 40_000  # of the largest instance to which a parameter is followed
_GROWTH = 1.4  # of the ratio when a parameter is multiplied by 4, if its power is wrong by 1/4
_NEGLIGIBLE = 1e-9  # a smaller ratio may be rounding error
_JUMP_PROBABILITY = 0.15  # that a move goes beyond the neighbours
_BATCH = 64  # the first runs of a verdict
_MAX_BATCH = 512  # they double up to this, which limits the memory
_MAX_RUNS = 8192  # of a verdict; enough for an excess of a tenth of a standard deviation
_UNITS = ("L", "scale")


@dataclass(frozen=True)
class SearchResult:
    """The largest error / bound among `num_instances`, and the instance that has it.

    For random runs `ratio` is a lower confidence limit. It is None if `untested` gives a reason.
    """

    ratio: float | None = None
    instance: str = ""
    num_instances: int = 0
    untested: str = ""

    def __str__(self) -> str:
        if self.ratio is None:
            return f"not searched: {self.untested}"
        if self.refuted:
            return f"refuted: {self.instance}"
        return (
            f"not refuted: the largest error / bound on {self.num_instances} instances is "
            f"{self.ratio:.2g}"
        )

    @property
    def refuted(self) -> bool:
        """Whether the instance is a counterexample."""
        return self.ratio is not None and self.ratio > 1 + _TOLERANCE

    @property
    def is_close(self) -> bool:
        """Whether the error came within a factor of ten of the bound."""
        return self.ratio is not None and self.ratio > CLOSE


def search_statement(theorem: Theorem, seed: int = 0, *, thorough: bool = True) -> SearchResult:
    """Try to refute the bound of `theorem` under its hypotheses and conditions.

    A `thorough` search continues the brief one, for longer and on larger instances. It then
    follows each parameter for as long as the ratio grows.
    """
    setting = setting_to_run(theorem)
    if setting is None or setting_failures(setting):
        return SearchResult(untested="it has no valid setting")
    fields = setting.trial_fields
    if fields.get("problem", "least_squares") != "least_squares" or "options" in fields:
        return SearchResult(untested="its setting fixes the problem")
    if theorem.measure.quantity == "GROWTH" and Assumption.QUADRATIC not in theorem.assumes:
        return SearchResult(untested="a growth factor is measured only on quadratics")
    if any(condition is False or condition is sp.false for condition in theorem.conditions):
        return SearchResult(
            untested="SymPy turned a condition into False, since it takes the symbols to be "
            "positive; write it as in sympy.Le(neg, 0, evaluate=False)"
        )

    with np.errstate(all="ignore"):  # a run may diverge
        return _Search(theorem, setting, seed).run(thorough=thorough)


class _Search:
    def __init__(self, theorem: Theorem, setting: ProofSetting, seed: int) -> None:
        self._theorem = theorem
        self._space = space_of(theorem, setting)
        self._random = random.Random(seed)
        self._experiment = Experiment(theorem, setting, self._random.getrandbits(64))
        self._estimates: dict[Point, float] = {}
        self._obstacles: dict[Point, Obstacle] = {}
        self._best = SearchResult()

    def run(self, *, thorough: bool) -> SearchResult:
        """In each pass, climb in each region, and then from one of them in the whole space."""
        self._test_stability()
        regions = list(regions_of(self._space))
        for work, max_work in [_BRIEF, _THOROUGH] if thorough else [_BRIEF]:
            self._experiment.max_work = max_work
            self._estimates = {point: x for point, x in self._estimates.items() if x > -inf}
            for region in regions:
                top = self._climb(region.space, region.first, work)
                best_shape = max(region.first, key=self._estimate)
                region.first.extend([top, best_shape._replace(**region.furthest)])
            self._climb(self._space, self._random.choice(regions).first, work)

        if thorough:
            self._experiment.max_work = _FOLLOWING_WORK
            self._experiment.exact_only = True  # a verdict would take thousands of such long runs
            self._estimates = {point: x for point, x in self._estimates.items() if x > -inf}
            for region in regions:
                self._follow(region)
        return self._result()

    def _follow(self, region: Region) -> None:
        """Make the region's parameter harder for as long as the ratio grows with it.

        A true bound's ratio levels off. A wrong power's does not, however generous its constant.
        """
        for ray in rays_of(region):
            for point, further in pairwise(ray):
                ratio = self._estimate(point)
                if ratio < _NEGLIGIBLE or self._estimate(further) < _GROWTH * ratio:
                    break

            tried = [point for point in ray if point in self._estimates]
            if tried:
                self._judge_if_best(max(tried, key=self._estimate))

    def _result(self) -> SearchResult:
        """Return the best instance, unless a source of error could never be tried."""
        if self._best.ratio is None:
            return SearchResult(untested=main_obstacle(self._obstacles.values()).reason)

        admissible = [point for point, estimate in self._estimates.items() if estimate > -inf]
        for source in SOURCES:
            if self._best.refuted or any(getattr(point, source) for point in admissible):
                continue
            obstacles = [why for point, why in self._obstacles.items() if getattr(point, source)]
            # A condition may exclude the source.
            if obstacles and (reason := main_obstacle(obstacles).reason) != UNMET_CONDITIONS:
                return SearchResult(untested=f"on instances with {source}, {reason}")
        return SearchResult(self._best.ratio, self._best.instance, len(admissible))

    def _test_stability(self) -> None:
        """If the step size's limit depends on the algorithm, try it at extreme parameters."""
        limits = [condition for condition in self._theorem.conditions if condition.has(gam)]
        if all(limit.free_symbols <= {gam, L, mu} for limit in limits):
            return

        self._experiment.max_work = _STABILITY_WORK
        for points in stability_tests(self._space):
            for point in points:
                if self._estimate(point) > -inf:
                    break

    def _climb(self, region: Space, first: list[Point], work: float) -> Point:
        """Return the best point that is reached from the best of `first`."""
        experiment = self._experiment
        end = experiment.work + work
        best = max(first, key=self._estimate)
        while not self._best.refuted and experiment.work < end:
            experiment.work += 1  # so that a climb ends even if it has seen every point
            jumps = self._estimate(best) == -inf or self._random.random() < _JUMP_PROBABILITY
            candidate = self._jump(region, best) if jumps else self._neighbour(region, best)
            if self._estimate(candidate) >= self._estimate(best):
                best = candidate

        self._judge_if_best(best)
        return best

    def _judge_if_best(self, point: Point) -> None:
        if not self._best.refuted and self._estimate(point) > (self._best.ratio or -inf):
            self._judge(point)

    def _jump(self, region: Space, point: Point) -> Point:
        """Draw about a third of the coordinates anew."""
        rng = self._random
        drawn = {name: rng.choice(values) for name, values in region.items() if rng.random() < 0.3}
        return point._replace(**drawn)

    def _neighbour(self, region: Space, point: Point) -> Point:
        """Change a few coordinates, and often the units, on which a true ratio rarely depends."""
        rng = self._random
        fixed = {*_UNITS, *point.idle_coordinates()}
        free = [name for name, values in region.items() if len(values) > 1 and name not in fixed]
        free += [name for name in ("step", "step", "T", "n") if name in free]  # these matter most

        changes = {}
        for name in rng.choices(free, k=rng.choice((1, 1, 2, 3))):
            values = region[name]
            index = values.index(getattr(point, name))
            changes[name] = rng.choice(values[max(0, index - 2) : index] + values[index + 1 :][:2])
        if rng.random() < 0.5:
            changes |= {name: rng.choice(region[name]) for name in _UNITS if name in region}
        return point._replace(**changes)

    def _estimate(self, point: Point) -> float:
        """Return the ratio less a standard error, so that a climb does not chase lucky runs."""
        if self._best.refuted:
            return -inf
        if point not in self._estimates:
            try:
                sides = self._experiment.sides(point)
            except Inadmissible as reason:
                self._obstacles[point] = reason.obstacle
                self._estimates[point] = -inf
            else:
                errors = sides.errors
                low = errors.mean() - errors.std() / sqrt(errors.size)
                self._estimates[point] = sides.ratio(float(low))
                if self._estimates[point] > 1 + _TOLERANCE:
                    self._judge(point)
        return self._estimates[point]

    def _judge(self, point: Point) -> None:
        """Make new runs of an instance, for as long as they look like a counterexample."""
        errors = np.empty(0)
        while errors.size < _MAX_RUNS:
            try:
                sides = self._experiment.sides(point, min(errors.size or _BATCH, _MAX_BATCH))
            except Inadmissible as reason:
                self._obstacles[point] = reason.obstacle
                return
            errors = np.append(errors, sides.errors)
            is_exact = not sides.instance.is_random
            low = float(errors[0]) if is_exact else nonnegative_mean_limit(errors, FALSE_ALARM)

            if self._best.ratio is None or sides.ratio(low) > self._best.ratio:
                text = describe(self._theorem, sides, low)
                self._best = SearchResult(sides.ratio(low), text)
            estimate = sides.ratio(float(errors.mean() - errors.std() / sqrt(errors.size)))
            self._estimates[point] = estimate
            if is_exact or self._best.refuted or estimate <= 1 + _TOLERANCE:
                return
