"""Which saved runs today's command would repeat, up to rounding.

A saved run is a candidate if it has the same settings, data and initial model. It is reused if
also the code is unchanged, and the first rounds of its row give what they gave then. Those show
what no source file holds, such as a setting from the environment.

Other candidates are in doubt, as after an upgrade. Of a row's runs from one version, up to two
*witnesses* are repeated in full, and all are reused if they agree. This is evidence, and no proof.

A plugin may read a setting that acts only in later rounds, so with a plugin every run is in doubt.
Runs that witnesses have shown to belong together share a *lineage*, which counts as their version.
"""

import re
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from math import nan
from typing import Any, cast

import numpy as np

from bench.compare.sweep.problems import SweptProblem, probe_point, reported_at_line
from bench.compare.sweep.runs import SweepCase
from bench.harness.jobs import Job
from bench.harness.runner import simulate_job
from bench.output.schema import RunOrigin, StoredRun
from mpiddl.arrays import Array
from mpiddl.errors import Diverged
from mpiddl.problems import Problem
from mpiddl.stragglers import ComputeTimes

START_ROUNDS = 2  # the second one uses the state that the first left, such as a residual
ROUNDING = 1e-5  # the relative difference between float32 curves of different CPUs
START_ROUNDING = 1e-4  # a compressor may round single entries the other way
REPORTED_COLUMNS = ("step", "seconds", "bytes", "loss", "accuracy")
# Among a TorchProblem's options. Like the hashes of code, it may change while the results do not.
WEIGHTS_HASH = re.compile(r"(?<=torch.manual_seed', ')\w+")

OTHER_DATA = "the data, the shards or the initial model changed, or are drawn without a seed"
OTHER_RESULT = (
    "a repeated run gave another result. An upgrade of mpiddl may have changed the simulator's "
    "times or arrival orders; see its changelog. Otherwise the model, the metric or the algorithm "
    "changed, or draws without a seed, or amplifies this CPU's rounding"
)

Key = tuple[SweepCase, float | None, int]  # of a job: its row, step size and seed
Candidate = tuple[Job, StoredRun]


@dataclass
class Review:
    """What is known about one job. A new run is saved with `settings` and `origin`."""

    settings: dict[str, str]
    origin: RunOrigin
    run: StoredRun | None = None  # the one to use
    in_doubt: list[StoredRun] = field(default_factory=list)
    why_dropped: str = ""
    is_confirmed: bool = False  # one of the runs in doubt holds, so the others are no loss


class _Movement:
    """A problem whose "loss" takes no pass over the data: it is how far the model has moved.

    Entries are weighted by one gradient. Where that vanishes, signs and Adam follow mere rounding.
    """

    def __init__(self, problem: SweptProblem) -> None:
        self._problem = problem
        x = probe_point(problem.inner)
        self._weights = np.zeros_like(x)
        if hasattr(problem, "begin"):
            problem.begin(0)
        list(problem.gradient(x, problem.batch(0, 0), self._weights))
        if not self._weights.any():  # as for an empty shard
            self._weights += 1

    def __getattr__(self, name: str) -> Any:
        return getattr(self._problem, name)

    def loss(self, x: Array) -> float:
        return float(np.linalg.norm(self._weights * (x - self._problem.start())))

    def test_accuracy(self, x: Array) -> float:
        return nan


def _start(job: Job, step_size: float | None, seed: int) -> list[float]:
    """Return what the first rounds of the row of `job` give; nothing if they diverge."""
    case, _, _ = cast(Key, job.key)
    factory = cast(SweptProblem, job.run.problem).factory
    if factory.has_random_data:
        return [0.0]  # nothing would repeat, and the command warns of that

    variant = case.spec.variant(step_size)
    rounds = min(START_ROUNDS, job.run.rounds)
    with reported_at_line(factory.function):
        problem = _Movement(factory.build(case.sharding, case.workers, seed))
    run = replace(
        job.run,
        variant=variant,
        problem=cast(Problem, problem),
        rounds=rounds,
        eval_every=rounds,
        compute_seconds=replace(cast(ComputeTimes, job.run.compute_seconds), seed=seed),
    )
    try:
        curve = simulate_job(replace(job, run=run)).curve
    except Diverged:
        return []

    values = [float(curve[name][-1]) for name in ("loss", "bytes", "seconds")]
    values.append(float(np.nan_to_num(factory.probe_score)))
    return values if np.isfinite(values).all() else []


def _close(old: Sequence[float | None], new: Sequence[float | None], tolerance: float) -> bool:
    if len(old) != len(new):
        return False
    first, second = np.array([old, new], dtype=float)
    return bool(np.allclose(first, second, rtol=tolerance, atol=0, equal_nan=True))


def review_row(
    row: Sequence[tuple[Job, dict[str, str], list[StoredRun]]], lineage: str
) -> dict[Hashable, Review]:
    """Review the jobs of one row, each with its settings and the saved runs that have those.

    `lineage` is a new one if the sweep has a plugin, and else empty.
    """
    sketches = {job.key: cast(SweptProblem, job.run.problem).data_sketch for job, _, _ in row}
    first_job = row[0][0]
    if cast(SweptProblem, first_job.run.problem).factory.has_random_data:
        lineage = ""  # no witness would repeat
    start = cache(lambda step_size, seed: _start(first_job, step_size, seed))

    # New runs refer to the same start as saved ones, so that resuming repeats only one.
    _, step_size, seed = cast(Key, first_job.key)
    origins = (run.origin for _, _, saved in row for run in saved)
    if earlier := next((origin for origin in origins if origin and origin.start), None):
        step_size, seed = earlier.step_size, earlier.seed

    reviews = {}
    for job, settings, saved in row:
        data_hash, projection, tolerance = sketches[job.key]
        origin = RunOrigin(data_hash, projection, start(step_size, seed), seed, step_size, lineage)
        review = reviews[job.key] = Review(settings, origin)
        for run in saved:
            old = run.origin
            if old is None:
                review.in_doubt.append(run)
            elif old.data_hash != data_hash or abs(old.data_projection - projection) > tolerance:
                review.why_dropped = OTHER_DATA
            elif (
                not lineage
                and run.settings == settings
                and _close(old.start, start(old.step_size, old.seed), START_ROUNDING)
            ):
                review.run = run
            else:
                review.in_doubt.append(run)
        if review.in_doubt:
            review.why_dropped = ""  # the witnesses decide
    return reviews


def by_version(candidates: Sequence[Candidate]) -> list[list[Candidate]]:
    """Group the runs in doubt of one row, given oldest first; the newest group is first."""
    groups: dict[Hashable, list[Candidate]] = {}
    for job, run in candidates:
        version = (
            run.settings.get("code"),
            run.origin and (run.origin.lineage, *run.origin.start),
            run.diverged and job.key,  # a remedy for divergence need not show in other runs
        )
        groups.setdefault(version, []).append((job, run))
    return list(reversed(groups.values()))


def witnesses(group: Sequence[Candidate]) -> list[Candidate]:
    """Return the runs that must repeat for their `group` to be reused.

    The table shows the best run. A change such as clipping acts first at the largest step size.
    """
    if group[0][1].origin is None:
        return [group[0]]  # these may stem from several versions, so take the oldest

    ranked = sorted(group, key=lambda candidate: candidate[1].curve["loss"][-1] or np.inf)
    largest_step = max(ranked, key=lambda candidate: cast(Key, candidate[0].key)[1] or 0)
    return [ranked[0], largest_step]


def agree(old: StoredRun, new: StoredRun) -> bool:
    """Return whether two runs give the same table and figures, up to rounding."""
    return all(_close(old.curve[name], new.curve[name], ROUNDING) for name in REPORTED_COLUMNS)
