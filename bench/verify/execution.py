"""Execution of the trials: equal runs are made once, and separable ones together."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from typing import cast

from bench.harness.jobs import Found, Job, Outcome
from bench.harness.runner import JobRunner
from bench.output.console import Progress
from bench.verify.spec import Spec
from bench.verify.stacking import separable, stacked, unstacked

__all__ = ["LoggedProgress", "Plan", "TrialRunner"]


class Plan:
    """The fewest jobs that give the outcomes of `jobs`, whose keys are (trial index, seed)."""

    def __init__(self, specs: Mapping[int, tuple[Spec, int]], jobs: Sequence[Job]) -> None:
        stacks: dict[Hashable, dict[Hashable, list[Job]]] = defaultdict(lambda: defaultdict(list))
        for job in jobs:
            index, seed = cast(tuple[int, int], job.key)
            spec, run = specs[index][0], job.run
            identity = repr(spec), seed
            stack = (run.variant, run.ranks, run.clocks) if separable(spec) else identity
            stacks[stack][identity].append(job)
        self._stacks = [[*stack.values()] for stack in stacks.values()]
        self.jobs = [stacked([equal[0] for equal in stack]) for stack in self._stacks]

    def outcomes(self, found: Found) -> Found:
        """Return the outcomes of the original jobs, given those of `self.jobs`."""
        return {
            job.key: replace(outcome, job=job)
            for executed, stack in zip(self.jobs, self._stacks, strict=True)
            for equal, outcome in zip(stack, unstacked(found[executed.key]), strict=True)
            for job in equal
        }


class TrialRunner(JobRunner):
    """A runner that simulates a timing-dependent job only in the arrival order of its MPI run."""

    def make(self, title: str, jobs: Sequence[Job]) -> Found:
        """Run `jobs`; return their outcomes on rank 0; collective."""
        real, scripts = self._under_mpi(f"{title}, under MPI", [job for job in jobs if job.mpi])
        ordered = [
            replace(job, run=replace(job.run, script=scripts[job.key], compute=0.0))
            if job.key in scripts
            else job
            for job in jobs
        ]
        simulated = self._simulate(f"{title}, simulated", ordered)
        return {
            job.key: Outcome.of(job, simulated[job.key], real.get(job.key), None)
            for job in (jobs if simulated else ())
        }


class LoggedProgress(Progress):
    """A progress display that also writes to a log while a stage runs."""

    def advance(self, parts: int = 1) -> None:
        """Record that `parts` more jobs are done, and estimate the remaining time."""
        super().advance(parts)
        if parts:
            self.estimate()
