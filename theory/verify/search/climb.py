"""Search for the instance with the largest ratio of error to bound, by hill climbing.

A bound is a sum of terms, and a large one hides a mistake in another. So each source of error has
climbs of its own, with the others switched off. Most bounds are nearly attained where the algorithm
is plain SGD, which would attract every climb, so half of them must keep away from there.

A climb's estimates only choose an instance. The verdict comes from new runs of it.
"""

import random
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from math import inf, sqrt

import numpy as np

from theory.common.statistics import nonnegative_mean_limit
from theory.proof.setting import ProofSetting
from theory.statement import Assumption
from theory.theorem import Theorem
from theory.verify.search.instances import Inadmissible
from theory.verify.search.ratios import Experiment
from theory.verify.search.space import Point, Space, space_of
from theory.verify.search.wording import describe
from theory.verify.settings import setting_failures, setting_to_run

FALSE_ALARM = 1e-9  # the probability that the verdict on one instance refutes a true statement
CLOSE = 0.1  # a larger ratio shows that a tenth of the bound would be false
_TOLERANCE = 1e-6  # relative, for rounding where a bound is attained
_WORK = 30_000  # of all climbs, in the units of `Experiment.work`
_EXPLORATION = 0.3  # the share of a climb's work that goes to random points
_BATCH = 128  # runs that a verdict adds at a time
_MAX_RUNS = 8192  # of a verdict; enough for an excess of a tenth of a standard deviation

_SOURCES = ("start", "noise", "heterogeneity")
_UNITS = ("L", "scale")
# At their first two values, these leave an algorithm close to plain SGD.
_MECHANISMS = ("n", "T", "H", "tau", "s", "mom", "density")
# Where the other climbs begin: workers drift far apart, on a function for which that matters.
_HARSH = {
    "n": 16,
    "T": 64,
    "H": 16,
    "tau": 8,
    "s": 4,
    "mom": 0.9,
    "gc": 0.01,
    "asymmetry": 0.3,
    "damping": 0.1,
    "density": 0.0,
}


@dataclass(frozen=True)
class SearchResult:
    """The largest error / bound among `num_instances`, and the instance that has it.

    For random runs `ratio` is a lower confidence limit. It is None if `untested` gives a reason.
    """

    ratio: float | None = None
    instance: str = ""
    num_instances: int = 0
    untested: str = ""

    @property
    def refuted(self) -> bool:
        """Whether the instance is a counterexample."""
        return self.ratio is not None and self.ratio > 1 + _TOLERANCE

    @property
    def is_close(self) -> bool:
        """Whether the error came within a factor of ten of the bound."""
        return self.ratio is not None and self.ratio > CLOSE


def search_statement(theorem: Theorem, seed: int = 0) -> SearchResult:
    """Try to refute the bound of `theorem` under its hypotheses and conditions."""
    setting = setting_to_run(theorem)
    if setting is None or setting_failures(setting):
        return SearchResult(untested="it has no valid setting")
    fields = setting.trial_fields
    if fields.get("problem", "least_squares") != "least_squares" or "options" in fields:
        return SearchResult(untested="its setting fixes the problem")
    if theorem.measure.quantity == "GROWTH" and Assumption.QUADRATIC not in theorem.assumes:
        return SearchResult(untested="a growth factor is measured only on quadratics")

    with np.errstate(all="ignore"):  # a run may diverge
        return _Search(theorem, setting, seed).run()


def _regions(space: Space) -> Iterator[tuple[Space, Point]]:
    """Yield the part of the space for each climb, with its first point."""
    sources = [name for name in _SOURCES if name in space]
    away = {name: space[name][2:] or space[name] for name in _MECHANISMS if name in space}
    harsh = {name: value for name, value in _HARSH.items() if value in space.get(name, ())}
    if "density" in space:
        away["d"] = space["d"][1:]
        harsh["d"] = space["d"][2]

    for source in sources:
        alone = space | {name: (float(name == source),) for name in sources}
        mildest = Point(**{name: values[0] for name, values in alone.items()})
        if source != "start":  # these need a step, and workers, before they cause an error
            mildest = mildest._replace(n=2, T=max(mildest.T, 8))
        yield alone, mildest
        yield alone | away, mildest._replace(**harsh)


class _Search:
    def __init__(self, theorem: Theorem, setting: ProofSetting, seed: int) -> None:
        self._theorem = theorem
        self._space = space_of(theorem, setting)
        self._random = random.Random(seed)
        self._experiment = Experiment(theorem, setting, self._random.getrandbits(64))
        self._estimates: dict[Point, float] = {}
        self._obstacles = Counter[str]()
        self._best = SearchResult()

    def run(self) -> SearchResult:
        """Climb in each region, and then in the whole space from the best point so far."""
        regions = list(_regions(self._space))
        work = _WORK / (len(regions) + 1)
        for region, first in regions:
            self._climb(region, first, work)
        self._climb(self._space, max(self._estimates, key=self._estimates.__getitem__), work)

        if self._best.ratio is None:
            return SearchResult(untested=self._obstacles.most_common(1)[0][0])
        admissible = sum(estimate > -inf for estimate in self._estimates.values())
        return SearchResult(self._best.ratio, self._best.instance, admissible)

    def _climb(self, region: Space, best: Point, work: float) -> None:
        experiment = self._experiment
        begin = experiment.work
        while not self._best.refuted and experiment.work < begin + work:
            experiment.work += 1  # so that a climb ends even if it has seen every point
            explores = experiment.work < begin + _EXPLORATION * work
            if self._estimate(best) == -inf or explores:
                candidate = self._jump(region, best)
            else:
                candidate = self._neighbour(region, best)
            if self._estimate(candidate) >= self._estimate(best):
                best = candidate

        if not self._best.refuted and self._estimate(best) > (self._best.ratio or -inf):
            self._judge(best)

    def _jump(self, region: Space, point: Point) -> Point:
        """Draw about half of the coordinates anew."""
        rng = self._random
        drawn = {name: rng.choice(values) for name, values in region.items() if rng.random() < 0.5}
        return point._replace(**drawn)

    def _neighbour(self, region: Space, point: Point) -> Point:
        """Change a few coordinates, and often the units, on which a true ratio rarely depends."""
        rng = self._random
        free = [name for name, values in region.items() if len(values) > 1 and name not in _UNITS]
        free += [name for name in ("step", "step", "T", "n") if name in free]  # these matter most

        changes = {}
        for name in rng.choices(free, k=rng.choice((1, 2, 2, 3))):
            values = region[name]
            index = values.index(getattr(point, name))
            changes[name] = rng.choice(values[max(0, index - 2) : index] + values[index + 1 :][:2])
        if rng.random() < 0.5:
            changes |= {name: rng.choice(region[name]) for name in _UNITS if name in region}
        return point._replace(**changes)

    def _estimate(self, point: Point) -> float:
        """Return the ratio less a standard error, so that a climb does not chase lucky runs."""
        if point not in self._estimates:
            try:
                sides = self._experiment.sides(point)
            except Inadmissible as reason:
                self._obstacles[str(reason)] += 1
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
                sides = self._experiment.sides(point, _BATCH)
            except Inadmissible as reason:
                self._obstacles[str(reason)] += 1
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
