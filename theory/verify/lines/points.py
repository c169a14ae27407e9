"""The instances on which a derivation's lines are evaluated, as points of the search.

They are a few problems at ordinary sizes, and then the corners of the domain. A point that does not
meet the theorem's hypotheses and conditions is replaced by one nearby that does.
"""

import random
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from typing import Any

import numpy as np
import sympy as sp

from theory.common import choices
from theory.common.evaluation import CompiledExpression
from theory.proof.runs import Array
from theory.proof.setting import ProofSetting
from theory.theorem import Theorem
from theory.verify.lines.sample import MAX_STEPS, Sampler
from theory.verify.search.instances import Inadmissible, main_obstacle
from theory.verify.search.problems import CONSTANT
from theory.verify.search.space import Point, Space, space_of

Changes = dict[str, Any]  # values of a point's coordinates

# No parameter is neutral here. The step size is below its limit, where terms would vanish.
_ORDINARY: Changes = {"n": 4, "T": 11, "H": 3, "Tp": 2, "tau": 2, "s": 1, "mom": 0.5, "gc": 0.03}
_ORDINARY |= {"d": 4, "condition": 3.0, "density": 0.5, "server_density": 0.75, "step": 0.9}
_ORDINARY |= {"start": 1.0, "heterogeneity": 1.0, "pattern": "irregular", "limits_step": True}
_SAMPLING_STEP = 0.2  # with larger ones, sampled losses give tails that hide any violation
_NEAR_LIMIT: Changes = {"limits_step": False}  # of the step size, even if runs diverge there
_CORNERS: tuple[Changes, ...] = (
    {"n": 1},
    {"H": 1},
    {"T": 1, "Tp": 0},
    {"tau": 0, "s": 0, "mom": 0.0},
    {"graph": "complete", "gc": 1.0},
    {"condition": 1.0, "step": 1.0} | _NEAR_LIMIT,
)
_COUNTS = ("n", "T", "H", "Tp", "tau", "s")
_UNITS = ("L", "scale")
_ACT_TOGETHER = (("compressor", "d", "density"), ("graph", "damping", "gc"))  # on delta and lam
_NUM_DRAWS = 4000  # of counts, which are tested all at once
_NUM_JUMPS = 100  # of other coordinates, each of which takes an instance


class _Counts:
    """The conditions of a theorem that are about counts alone, such as n >= 300 or T >= n H."""

    def __init__(self, theorem: Theorem, space: Space) -> None:
        self._names = [name for name in _COUNTS if name in space]
        known = {*self._names, choices.NUM_WORKERS, "m"}
        expanded = (theorem.expand(sp.sympify(condition)) for condition in theorem.conditions)
        conditions = sp.Tuple(*(c for c in expanded if set(map(str, c.free_symbols)) <= known))
        self._test = CompiledExpression(theorem.name, conditions)

        # All small counts, larger ones at growing distances, and those around a stated number.
        stated = [int(abs(x)) + offset for x in conditions.atoms(sp.Number) for offset in (0, 1)]
        larger = [*np.geomspace(16, MAX_STEPS, 25).round(), *(x for x in stated if x <= MAX_STEPS)]
        self._values = np.unique([*range(16), *larger]).astype(int)

    def nearest(self, point: Point) -> Point:
        """Return `point` with the nearest counts that meet the conditions, if any are found."""
        wanted = np.array([getattr(point, name) for name in self._names])
        if self._hold(wanted[None]).all():
            return point

        rng = np.random.default_rng(0)
        drawn = rng.choice(self._values, (_NUM_DRAWS, wanted.size))
        drawn = np.where(rng.random(drawn.shape) < 0.5, wanted, drawn)
        drawn = drawn[self._hold(drawn)]
        if not drawn.size:
            return point
        distances = np.abs(np.log1p(drawn) - np.log1p(wanted)).sum(axis=1)
        nearest = drawn[distances.argmin()].tolist()
        return point._replace(**dict(zip(self._names, nearest, strict=True)))

    def _hold(self, counts: Array) -> Array:
        """Return whether each row of `counts` meets the conditions."""
        values = dict(zip(self._names, counts.T.astype(float), strict=True))
        holds = (values["n"] > 0) & (values["T"] > 0) & (values.get("H", 1) > 0)
        values["T"] = values["T"] + values.get("Tp", 0)  # a point counts the steps after these
        values[choices.NUM_WORKERS] = values["n"]
        values["m"] = np.log2(values["n"]).round()
        with suppress(ValueError, TypeError):  # such as n!, which is tested for each instance
            for verdicts in self._test(values):
                holds &= verdicts
        return np.asarray(holds)


def _wanted_changes(space: Space, *, brief: bool) -> Iterator[Changes]:
    """Yield how each instance differs from the ordinary one; `brief` leaves out the corners."""
    # Not quadratic, and not even convex if the hypotheses allow it.
    curved: Changes = {"asymmetry": 0.3, "contrast": 0.3, "width": 0.5}
    curved["tail"] = space.get("tail", (1.0,))[-1]
    noisy: Changes = {"noise": 1.0}
    if CONSTANT in space.get("distribution", ()):
        noisy["distribution"] = CONSTANT
    lossless: Changes = {"density": 1.0, "server_density": 1.0}
    lossless["compressor"] = space.get("compressor", ("",))[0]  # a sparsifier

    wanted = [curved, {"noise": 1.0, "start": 0.0, "heterogeneity": 0.0}]
    if not brief:
        wanted += [_NEAR_LIMIT, curved | noisy | {"shared_noise": True}, lossless, *_CORNERS]
        wanted.append(noisy | lossless | {"n": 1, "H": 1, "tau": 0, "s": 0})
    for changes in wanted:
        yield {name: value for name, value in changes.items() if name in space}


def _ordinary_points(space: Space, setting: ProofSetting, counts: _Counts) -> Iterator[Point]:
    """Yield a small quadratic without noise, then its changes in few coordinates, then others."""
    chosen = {name: value for name, value in _ORDINARY.items() if name in space}
    chosen |= {name: values[0] for name, values in space.items() if len(values) == 1}
    if "problem" in setting.trial_fields:
        chosen["step"] = _SAMPLING_STEP
    if "compressor" in space:
        own = setting.trial_fields["compressor"]
        chosen["compressor"] = own if own in space["compressor"] else space["compressor"][0]
    else:  # a fixed sparsifier needs entries to drop
        chosen["d"] = max(chosen["d"], 2 * setting.trial_fields.get("k", 0))
    ordinary = counts.nearest(Point(**chosen))
    yield ordinary

    # The units come last, since the allowance for rounding assumes numbers of order 1.
    others = {name: values for name, values in space.items() if name not in _UNITS}
    for group in (*zip(others), *_ACT_TOGETHER, *zip(_UNITS)):
        names = [name for name in group if name in space]
        for values in product(*(space[name] for name in names)):
            yield ordinary._replace(**dict(zip(names, values, strict=True)))

    rng = random.Random(0)
    for _ in range(_NUM_JUMPS):
        drawn = {name: rng.choice(values) for name, values in others.items() if rng.random() < 0.3}
        yield counts.nearest(ordinary._replace(**drawn))


def _changed_points(ordinary: Point, changes: Changes, counts: _Counts) -> Iterator[Point]:
    """Yield `ordinary` with all `changes`, and then with all but one."""
    for omitted in (None, *changes):
        made = {name: value for name, value in changes.items() if name != omitted}
        yield counts.nearest(ordinary._replace(**made))


def admitted_points(sampler: Sampler, *, brief: bool) -> list[Point]:
    """Return the points that meet the hypotheses and conditions; `Inadmissible` if none does."""
    space = space_of(sampler.theorem, sampler.setting) | {"limits_step": (True, False)}
    counts = _Counts(sampler.theorem, space)
    obstacles = []

    def admits(point: Point) -> bool:
        try:
            sampler.instance(point)
        except Inadmissible as reason:
            obstacles.append(reason.obstacle)
            return False
        return True

    ordinary = next(filter(admits, _ordinary_points(space, sampler.setting, counts)), None)
    if ordinary is None:
        stage, reason = main_obstacle(obstacles)
        raise Inadmissible(reason, stage)

    points = [
        next(filter(admits, _changed_points(ordinary, changes, counts)), ordinary)
        for changes in _wanted_changes(space, brief=brief)
    ]
    return list(dict.fromkeys(points))
