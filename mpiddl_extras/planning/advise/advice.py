"""The recommendation for a model on a cluster, with its supporting analysis.

A *method* is a variant with its predicted step time; it is *plain* if it computes the iterates of
SGD. A *rung* is one of the compressed methods among which `launch --variant auto` chooses; its
cost in steps was measured. A *goal* is an accuracy to guarantee: theorems then give the steps.
The *what-if analysis* ranks the best few methods again, in settings that differ from the given one.
"""

from dataclasses import dataclass, replace
from functools import cached_property
from math import isinf
from typing import Any, NamedTuple

import numpy as np

from mpiddl_extras.ladder import CLEAR_GAIN
from mpiddl_extras.planning.advise.changes import (
    Change,
    advised,
    breakeven,
    changes,
    sensitivity,
    upgrades,
)
from mpiddl_extras.planning.model.collectives import allreduce_costs
from mpiddl_extras.planning.model.methods import (
    IDENTITY,
    Candidate,
    Scenario,
    exchanges,
    predict_methods,
)
from mpiddl_extras.planning.model.ranking import (
    Goal,
    RankedMethod,
    best_per_family,
    fastest_plain,
    is_tied,
    rank_methods,
    recommend,
)
from mpiddl_extras.planning.model.rungs import SAME_CODEC, rank_rungs, soonest, time_to_loss
from mpiddl_extras.planning.model.schedules import DEFAULT_SCHEDULE
from mpiddl_extras.planning.model.waiting import bsp_step_time

FINALISTS = 4  # kinds of methods re-evaluated in the what-if analysis


class Upgrade(NamedTuple):
    """Better hardware, with the best plain method and the recommendation on it."""

    text: str
    plain: RankedMethod
    best: RankedMethod


@dataclass(frozen=True)
class Advice:
    """The recommended method and the reasons for it; without a goal, by measured steps."""

    setting: Scenario
    goal: Goal | None = None

    @cached_property
    def rows(self) -> list[RankedMethod]:
        """All methods but the rungs, fastest first."""
        return rank_methods(self.setting, self.goal)

    @cached_property
    def rungs(self) -> list[RankedMethod]:
        """The rungs of `launch --variant auto` above plain SGD; none with a goal."""
        return [] if self.goal else list(rank_rungs(self.setting))

    @cached_property
    def shortlist(self) -> list[RankedMethod]:
        """The pick by `rows` and the best of each kind; compressed methods only if faster."""
        first = recommend(self.rows)
        others = best_per_family(self.rows)
        name = first.method.short_name
        return [first, *(row for row in others if row.method.short_name != name)]

    @property
    def displayed(self) -> list[RankedMethod]:
        """The recommendation, the rungs and the shortlist; a rung stands for its compressor."""
        by_name: dict[str, RankedMethod] = {}
        for row in self.best, self.best_plain, *self.rungs, *self.shortlist:
            method = row.method
            averages = (method.sync, method.architecture_name) == ("bsp", "allreduce")
            if not (self.rungs and averages and method.channel in SAME_CODEC.values()):
                by_name.setdefault(method.short_name, row)
        return list(by_name.values())

    @cached_property
    def best(self) -> RankedMethod:
        """The recommended method."""
        return advised(self.setting, self.goal, self.rows)

    @cached_property
    def with_local_steps(self) -> RankedMethod | None:
        """The rung of `--variant auto --local-steps`, if it is clearly faster than `best`."""
        if self.goal:
            return None
        row = soonest(self.setting, self.rows, local_steps=True)
        return row if CLEAR_GAIN * time_to_loss(row) <= time_to_loss(self.best) else None

    @cached_property
    def best_plain(self) -> RankedMethod:
        """The best method that is equivalent to plain SGD and needs no extra machines."""
        return self.best if self.best.method.matches_sgd else fastest_plain(self.rows)

    @cached_property
    def baseline(self) -> RankedMethod:
        """Plain SGD in the buckets of PyTorch's DDP, by the fastest all-reduce."""
        return fastest_plain(self.rows, DEFAULT_SCHEDULE)

    def gain(self, row: RankedMethod) -> float:
        """Return how many times as fast as the baseline `row` reaches a loss, or the goal."""
        return self.baseline.seconds / (row.seconds if self.goal else time_to_loss(row))

    @property
    def half_precision_gain(self) -> float:
        """How many times as fast the baseline's step is with half the bytes, and free casts."""
        baseline = self.baseline.method
        halved = replace(IDENTITY, ratio=0.5)
        candidates = exchanges(self.setting.cluster, halved)
        exchange = next(one for one in candidates if one.text == baseline.architecture)
        method = next(predict_methods(self.setting, exchange, halved, baseline.schedule))
        return baseline.seconds / method.seconds

    @cached_property
    def best_compressed(self) -> RankedMethod:
        """The best method that only adds compression to plain SGD, or else `best_plain`."""
        for row in sorted(self.rungs or self.rows, key=lambda row: row.seconds):
            method = row.method
            centralized = method.architecture_name in ("allreduce", "ps") and method.is_advisable
            if centralized and method.sync == "bsp" and method.compressor != IDENTITY:
                return row
        return self.best_plain

    @property
    def ties(self) -> list[RankedMethod]:
        """The shortlisted methods that are within the model's error of the fastest."""
        return [row for row in self.shortlist if is_tied(row, self.rows[0])]

    @property
    def finalists(self) -> set[Candidate]:
        """The architecture and compressor pairs re-evaluated in the what-if analysis."""
        # Without a goal, only plain SGD and the rungs can be recommended.
        advisable = [row for row in self.rows if row.method.is_advisable]
        finalists = best_per_family(advisable)[:FINALISTS] if self.goal else []
        finalists += self.best, self.best_plain, self.best_compressed
        return {(row.method.architecture_name, row.method.compressor.text) for row in finalists}

    @property
    def _what_if_setting(self) -> Scenario:
        return replace(self.setting, advisable_only=True)

    @cached_property
    def changes(self) -> list[Change]:
        """Changes to the setting that alter the recommendation."""
        return list(changes(self._what_if_setting, self.goal, self.best, self.finalists))

    @cached_property
    def upgrades(self) -> list[Upgrade]:
        """Hardware upgrades, each with the resulting best plain method and recommendation."""
        results = []
        for text, setting in upgrades(self._what_if_setting):
            rows = rank_methods(setting, self.goal, self.finalists)
            results.append(Upgrade(text, fastest_plain(rows), advised(setting, self.goal, rows)))
        return results

    @cached_property
    def breakeven(self) -> float | None:
        """The link Gbit/s below which compression saves time; inf if always, None if never."""
        return breakeven(self._what_if_setting, self.goal, self.best_compressed)

    @cached_property
    def sensitivity(self) -> tuple[str, float]:
        """The parameter to which the time is most sensitive, and its scaling exponent."""
        return sensitivity(self._what_if_setting, self.goal, self.best)

    @property
    def slowest_seconds(self) -> float:
        """The expected iteration time of the slowest worker."""
        return bsp_step_time(self.setting.stragglers, self.setting.cluster.workers)

    @property
    def intensity(self) -> tuple[float, float]:
        """Operations per gradient byte, and the threshold above which a ring all-reduce is hidden.

        The backward pass hides it iff W / M >= 3 R / B, for W operations per iteration, M gradient
        bytes, R operations per second and a bottleneck bandwidth of B bytes per second.
        """
        workload = self.setting.workload
        work = 3 * workload.flop * workload.batch  # the backward pass costs two forward passes

        sizes = np.array([0.0, float(workload.bytes)])
        # The fastest all-reduce algorithm, without its latency (the time for 0 bytes).
        costs = allreduce_costs(self.setting.cluster).values()
        transfer_seconds = min(float(np.diff(seconds(sizes))[0]) for seconds in costs)

        rate = work / workload.seconds
        bandwidth = 2 * workload.bytes / transfer_seconds if transfer_seconds else np.inf
        return work / workload.bytes, float(3 * rate / bandwidth)

    def as_dict(self) -> dict[str, Any]:
        """Return the contents of advice.json."""
        workload = self.setting.workload
        cluster = self.setting.cluster
        intensity, threshold = self.intensity
        most_sensitive, exponent = self.sensitivity

        return {
            "model": workload.name,
            "cluster": cluster.name,
            "nodes": cluster.nodes,
            "workers": cluster.workers,
            "stragglers": str(self.setting.stragglers),
            "epsilon": self.goal and self.goal.epsilon,
            "noise": self.goal and self.goal.noise,
            "advised": self.best.method.text,
            "recipe": self.best.method.recipe or None,
            "local_steps": self.with_local_steps and self.with_local_steps.method.recipe,
            "plain": self.best_plain.method.text,
            "ties": [row.method.text for row in self.ties],
            "intensity": intensity,
            "threshold": threshold,
            "breakeven_gbps": self.breakeven,
            "most_sensitive": most_sensitive,
            "exponent": exponent,
            "changes": {change.text: change.best.method.text for change in self.changes},
            "upgrades": {
                text: {
                    "plain_seconds": plain.seconds,
                    "advised": best.method.text,
                    "seconds": best.seconds,
                }
                for text, plain, best in self.upgrades
            },
            "methods": [self._row(row) for row in (*self.rows, *self.rungs)],
        }

    def _row(self, row: RankedMethod) -> dict[str, Any]:
        """Return one method's entry of advice.json; its parts of a step are in seconds."""
        workload = self.setting.workload
        cluster = self.setting.cluster
        method = row.method

        return {
            "method": method.text,
            "step_seconds": method.seconds,
            "samples_per_second": cluster.workers * workload.batch / method.seconds,
            "efficiency": workload.seconds / method.seconds,
            "computing": workload.seconds,
            "encoding": method.encoding,
            "sending": method.sending,
            "decoding": method.decoding,
            "waiting": method.waiting,
            "machines": cluster.nodes + method.servers,
            "relative_steps": None if isinf(method.relative_steps) else method.relative_steps,
            "rough": method.rough,
            "priority": method.has_priority,
            "theorem": row.theorem,
            "steps": row.steps,
            "seconds": row.seconds,
        }
