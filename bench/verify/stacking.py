"""Several trials in one run, for coordinate-wise algorithms.

A trial's model has about ten entries, so a round costs the same if the models of many trials and
seeds are concatenated. Each slice then has bitwise the trajectory that it would have alone.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import accumulate, pairwise
from typing import Any

import numpy as np

from bench.harness.jobs import Job, Outcome
from bench.harness.wrappers import ProblemWrapper, Trace
from mpiddl.arrays import Array
from mpiddl.layout import Layout
from mpiddl.problems import GRAD_READY, PARAMS_NEEDED, Event, Problem
from theory.common import choices
from theory.testbed.trial import Trial


def separable(trial: Trial) -> bool:
    """Whether no norm or selection couples the coordinates, and all seeds have the same order."""
    elementwise = trial.compressor in ("identity", choices.UNSCALED_SIGN)
    elementwise &= trial.optimizer in ("sgd", choices.SIGN_SGD)
    return elementwise and trial.algorithm.in_lockstep and not trial.algorithm.has_server


class StackedProblem(ProblemWrapper):
    """The problem f(x_1, .., x_m) = f_1(x_1) + .. + f_m(x_m), as a single layer."""

    def __init__(self, parts: Sequence[Problem]) -> None:
        super().__init__(parts[0])
        ends = [*accumulate((part.layout.size for part in parts), initial=0)]
        self.parts = [*zip(parts, (slice(*pair) for pair in pairwise(ends)), strict=True)]
        self.layout = Layout(("stack",), ((ends[-1],),))
        self.optimum = None

    def start(self) -> Array:
        """Return the concatenated initial models."""
        return np.concatenate([part.start() for part, _ in self.parts])

    def batch(self, worker: int, step: int) -> Any:
        """Return one batch per part."""
        return [part.batch(worker, step) for part, _ in self.parts]

    def gradient(self, x: Array, batch: Any, out: Array) -> Iterator[tuple[Event, int]]:
        """Let each part write its slice of `out`."""
        yield PARAMS_NEEDED, 0
        for (part, span), part_batch in zip(self.parts, batch, strict=True):
            for _ in part.gradient(x[span], part_batch, out[span]):
                pass
        yield GRAD_READY, 0

    def loss(self, x: Array) -> float:
        """Return the sum of the losses."""
        return sum(part.loss(x[span]) for part, span in self.parts)

    def full_gradient(self, x: Array, worker: int | None = None) -> Array:
        """Return the concatenated gradients."""
        return np.concatenate([part.full_gradient(x[span], worker) for part, span in self.parts])


def stack_jobs(jobs: Sequence[Job]) -> Job:
    """Return one job for `jobs`, which differ only in their problems."""
    if len(jobs) == 1:
        return jobs[0]
    run = replace(jobs[0].run, problem=StackedProblem([job.run.problem for job in jobs]))
    return replace(jobs[0], run=run, mpi=any(job.mpi for job in jobs))


def unstack_outcome(outcome: Outcome) -> list[Outcome]:
    """Return `outcome` once per part, with that part's slice of the traces."""
    problem = outcome.job.run.problem
    if not isinstance(problem, StackedProblem):
        return [outcome]
    return [
        replace(outcome, traces=tuple(_sliced(trace, span) for trace in outcome.traces))
        for _, span in problem.parts
    ]


def _sliced(trace: Trace, span: slice) -> Trace:
    recorded = {name: array[..., span] for name, array in vars(trace).items() if array is not None}
    return replace(trace, **recorded)
