"""Rank the methods and choose one to recommend.

Without a target epsilon, methods are ranked by step time; rungs.py adds the cost in steps.
With one, they are ranked by the time until a theorem guarantees it. Methods within the model's
error of the fastest are tied, and the simplest is recommended. The criteria are, in order:
equivalence to plain SGD, no extra machines, stricter synchronization, no compression, all-reduce.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from math import isfinite, log
from typing import NamedTuple

from mpiddl.errors import ConfigurationError
from mpiddl_extras.planning.model.methods import (
    AUTO,
    IDENTITY,
    Candidate,
    Method,
    Scenario,
    methods,
)
from mpiddl_extras.planning.model.step_counts import guaranteed_steps

# Predicted times within this fraction of each other count as equal.
MODEL_ERROR = 0.05
RESOLUTION = 0.01  # relative resolution at which equally simple methods are compared by time
NEGLIGIBLE = 1e-3  # a smaller gain is no reason to leave the default all-reduce of `launch`
STRICTEST_FIRST = ("bsp", "local", "ssp", "asp")


@dataclass(frozen=True)
class Goal:
    """The target epsilon for the mean |grad f|^2, and the gradient variance (`noise`)."""

    epsilon: float
    noise: float = 1.0


@dataclass(frozen=True)
class RankedMethod:
    """A method and its ranking time `seconds`: per step or, with a goal, for all `steps`.

    `theorem` gives the step count. Without a goal or a theorem, it is "" and `steps` is inf.
    """

    method: Method
    seconds: float
    theorem: str = ""
    steps: float = float("inf")

    @property
    def complexity(self) -> tuple[int, ...]:
        """A sort key that puts simpler methods first."""
        method = self.method
        sync = STRICTEST_FIRST.index(method.sync.partition(":")[0])
        return (
            not method.matches_sgd,
            method.servers > 0,
            sync,
            method.compressor != IDENTITY,
            method.architecture_name != "allreduce",
        )


def rank_methods(
    setting: Scenario, goal: Goal | None = None, only: Collection[Candidate] | None = None
) -> list[RankedMethod]:
    """Return the methods, fastest first; with a `goal`, only those covered by a theorem."""
    candidates = methods(setting, only)
    if goal is None:
        rows = [RankedMethod(method, method.seconds) for method in candidates]
    else:
        bounded = (_time_to_goal(setting, goal, method) for method in candidates)
        rows = [row for row in bounded if isfinite(row.seconds)]
        if not rows:
            raise ConfigurationError(
                f"no theorem guarantees an epsilon of {goal.epsilon:g}: choose a larger one"
            )
    return sorted(rows, key=lambda row: row.seconds)


def _time_to_goal(setting: Scenario, goal: Goal, method: Method) -> RankedMethod:
    workers = setting.cluster.workers
    nodes = setting.cluster.nodes
    theorem, steps = guaranteed_steps(method, workers, nodes, goal.epsilon, goal.noise)
    return RankedMethod(method, steps * method.seconds, theorem, steps)


def is_tied(row: RankedMethod, fastest: RankedMethod) -> bool:
    """Return whether `row` is within the model's error of `fastest`."""
    return row.seconds <= (1 + MODEL_ERROR) * fastest.seconds


def recommend(rows: Sequence[RankedMethod]) -> RankedMethod:
    """Return the simplest of the methods that tie with the first row."""
    best = rows[0].seconds
    ties = [row for row in rows if is_tied(row, rows[0])]

    def order(one: RankedMethod) -> tuple[object, ...]:
        slower = round(log(one.seconds / best) / RESOLUTION)
        return one.complexity, slower, one.method.has_priority, one.method.schedule != "whole"

    return min(ties, key=order)


def fastest_plain(rows: Sequence[RankedMethod], schedule: str | None = None) -> RankedMethod:
    """Return the first advisable row of plain SGD by all-reduce, with `schedule` if it is given."""
    plain = [
        row
        for row in rows
        if row.method.matches_sgd
        and row.method.is_advisable
        and row.method.architecture_name == "allreduce"
        and schedule in (None, row.method.schedule)
    ]
    equal = (row for row in plain if row.seconds <= (1 + NEGLIGIBLE) * plain[0].seconds)
    return next((row for row in equal if row.method.architecture == AUTO), plain[0])


class _Family(NamedTuple):
    """What the methods share of which only the fastest is shown."""

    sync: str
    architecture: str
    has_servers: bool
    compressed: bool


def best_per_family(rows: Sequence[RankedMethod]) -> list[RankedMethod]:
    """Return the best method for each synchronization mode and architecture.

    Dedicated servers count as a separate architecture. The best compressed method is included as
    well if it beats the best uncompressed one by more than the model's error. Priority is left out.
    """
    fastest: dict[_Family, RankedMethod] = {}
    for row in rows:
        method = row.method
        if method.has_priority:
            continue
        family = _Family(
            sync=method.sync.partition(":")[0],
            architecture=method.architecture_name,
            has_servers=method.servers > 0,
            compressed=method.compressor != IDENTITY,
        )
        fastest.setdefault(family, row)

    shown = []
    for family, row in fastest.items():
        uncompressed = fastest.get(family._replace(compressed=False), row)
        if row is uncompressed or row.seconds * (1 + MODEL_ERROR) < uncompressed.seconds:
            shown.append(row)
    return shown
