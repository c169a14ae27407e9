"""The cost to a target. It is read from a run's *fine curve*, which --snapshots does not change.

A fine curve has the score after each of `score_rounds`: every round at first, and later at
intervals of an eighth of the rounds so far. That of an earlier version's run may end early.
"""

from collections.abc import Collection
from dataclasses import fields, replace
from functools import cached_property
from math import ceil
from typing import NamedTuple

import numpy as np

from bench.harness.jobs import Execution, Job
from bench.harness.runner import simulate_job
from mpiddl.runtime.record import Curve, snapshot_rounds
from mpiddl.runtime.score_points import ScorePoints
from mpiddl.train import Run

INTERVAL = 1 / 8


class Cost(NamedTuple):
    """What one run takes to reach the target."""

    seconds: float
    bytes: float


def score_rounds(rounds: int) -> list[int]:
    """Return the rounds of the fine curve of a run with this many `rounds`."""
    due = [0]
    while due[-1] < rounds:
        due.append(min(rounds, due[-1] + max(1, ceil(INTERVAL * due[-1]))))
    return due


class _ScoredRun(Run):
    @cached_property
    def _score_points(self) -> ScorePoints:
        return ScorePoints(score_rounds(self.rounds))


def _at(curve: Curve, rounds: Collection[int]) -> Curve:
    return Curve(tuple(row for row in curve.rows if row[0] in rounds))


def simulate_with_fine_curve(job: Job) -> tuple[Execution, Curve]:
    """Return the result of `job`, without its large event log, and its fine curve."""
    run = job.run
    scored = _ScoredRun(**{field.name: getattr(run, field.name) for field in fields(run)})
    if run.variant.timing_dependent and not run.variant.architecture.has_servers:
        # A point combines the workers' latest snapshots, so each curve would change the other.
        execution = simulate_job(job)
        fine = simulate_job(replace(job, run=replace(scored, eval_every=run.rounds))).curve
    else:
        execution = simulate_job(replace(job, run=scored))
        fine = execution.curve

    curve = _at(execution.curve, set(snapshot_rounds(run.snapshot_every, run.rounds)))
    return replace(execution, curve=curve, event_log=None), _at(fine, score_rounds(run.rounds))


def cost_to_target(fine: Curve, target: float, higher_is_better: bool = True) -> Cost | None:
    """Return the cost of the whole rounds until the score first reaches `target`, or None."""
    sign = 1 if higher_is_better else -1
    score, rounds = sign * fine["accuracy"], fine["clock"]
    reached = np.flatnonzero(score >= sign * target)
    if not reached.size:
        return None

    # Interpolate between the points before and after the crossing. A score may be NaN at first.
    pair = slice(max(reached[0] - 1, 0), reached[0] + 1)
    crossing: float = np.interp(sign * target, score[pair], rounds[pair])
    needed = np.fmin(np.ceil(crossing), rounds[pair][-1])
    return Cost(*(float(np.interp(needed, rounds, fine[column])) for column in Cost._fields))
