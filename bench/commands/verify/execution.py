"""Execution of the trials: equal runs are made once, and separable ones together.

Under MPI a round of a trial is mostly latency, so each rank interleaves several runs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, cast

from bench.commands.verify.caching import with_cached_decoding
from bench.commands.verify.spec import TrialSpec
from bench.commands.verify.stacking import separable, stack_jobs, unstack_outcome
from bench.harness.interleaving import run_interleaved
from bench.harness.jobs import Execution, Job, Outcome, Outcomes
from bench.harness.runner import (
    JobRunner,
    RankResult,
    _suppress_warnings,
    assign_to_ranks,
    measured_program,
    simulate_job,
)
from bench.output.console import Progress
from mpiddl.comm.engine import Engine, Task
from mpiddl.train import Run

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


# Runs in flight on a communicator, without and with emulated compute time.
MAX_RUNS, MAX_TIMED_RUNS = 32, 12
ROUND_SECONDS = 1e-3  # without emulated compute time, for load balancing
RUNS_PER_COMPUTE_TIME = 3  # with more runs, the emulated compute time is slowed down


class MergedJobs:
    """The fewest jobs that give the outcomes of `jobs`, whose keys are (trial index, seed)."""

    def __init__(self, specs: Mapping[int, tuple[TrialSpec, int]], jobs: Sequence[Job]) -> None:
        stacks: dict[Hashable, dict[Hashable, list[Job]]] = defaultdict(lambda: defaultdict(list))
        for job in jobs:
            index, seed = cast(tuple[int, int], job.key)
            spec, run = specs[index][0], job.run
            run_key = repr(spec), seed
            stack = (run.variant, run.ranks, run.rounds) if separable(spec) else run_key
            stacks[stack][run_key].append(job)
        self._stacks = [[*stack.values()] for stack in stacks.values()]
        self.jobs = [stack_jobs([equal[0] for equal in stack]) for stack in self._stacks]

    def outcomes(self, results: Outcomes) -> Outcomes:
        """Return the outcomes of the original jobs, given those of `self.jobs`."""
        return {
            job.key: replace(outcome, job=job)
            for executed, stack in zip(self.jobs, self._stacks, strict=True)
            for equal, outcome in zip(stack, unstack_outcome(results[executed.key]), strict=True)
            for job in equal
        }


class TrialRunner(JobRunner):
    """A runner that simulates a timing-dependent job only in the arrival order of its MPI run."""

    def run(self, title: str, jobs: Sequence[Job]) -> Outcomes:
        """Run `jobs`; return their outcomes on rank 0; collective."""
        mpi_jobs = [job for job in jobs if job.mpi]
        mpi_results, arrival_orders = self._under_mpi(f"{title}, under MPI", mpi_jobs)
        ordered = []
        for job in jobs:
            order = arrival_orders.get(job.key, job.run.replay_order)
            run = replace(job.run, replay_order=order, compute_seconds=0.0)
            ordered.append(replace(job, run=with_cached_decoding(run)))
        simulations = self._simulate(f"{title}, simulated", ordered)
        return {
            job.key: Outcome.of(job, simulations[job.key], mpi_results.get(job.key), None)
            for job in (jobs if simulations else ())
        }

    def _simulate(self, title: str, jobs: Sequence[Job]) -> Mapping[Hashable, Execution]:
        """Simulate on just enough ranks to keep the cores busy, since each fills its own caches."""
        self._begin(title, len(jobs))
        comm, results = self.comm, []
        stride = max(1, int(min(comm.allgather(comm.ranks_per_core))) - 1)
        ranks = range(0, comm.size, stride)
        assigned = dict(zip(ranks, assign_to_ranks(jobs, len(ranks)), strict=True))
        for index in sorted(assigned.get(comm.rank, ())):
            results.append((jobs[index].key, simulate_job(jobs[index])))
            self.progress.advance(len(ranks))
        return {key: one for part in self._gather(title, results) or () for key, one in part}

    def _run_batch(
        self, jobs: Sequence[Job], comm: MPICommunicator, groups: int
    ) -> list[tuple[Job, RankResult]]:
        """Run `jobs` in up to `MAX_RUNS` queues, each with its own tags and traffic counters."""
        timed = any(callable(job.run.compute_seconds) for job in jobs)
        queues = [list[Job]() for _ in jobs[: MAX_TIMED_RUNS if timed else MAX_RUNS]]
        lengths = [0.0] * len(queues)
        for job in sorted(jobs, key=_seconds, reverse=True):
            shortest = lengths.index(min(lengths))
            queues[shortest].append(job)
            lengths[shortest] += _seconds(job)
        timed_queues = sum(callable(queue[0].run.compute_seconds) for queue in queues)
        slowdown = max(1.0, timed_queues / RUNS_PER_COMPUTE_TIME)
        done = []

        def work(queue: list[Job], view: MPICommunicator, engine: Engine) -> Task[None]:
            for job in queue:
                run = _slowed_down(job.run, slowdown)
                done.append((job, (yield from measured_program(run, view, engine, traced=True))))
                self.progress.advance(groups)

        with _suppress_warnings():
            run_interleaved(comm, [partial(work, queue) for queue in queues])
        return done


def _seconds(job: Job) -> float:
    """Estimate the duration of `job`; the last worker is the slowest."""
    run = job.run
    forward, backward = run.layer_seconds(run.problem.workers - 1, 0)
    return run.rounds * (ROUND_SECONDS + sum(forward + backward))


def _slowed_down(run: Run, factor: float) -> Run:
    durations = run.compute_seconds
    if not callable(durations):
        return run
    return replace(run, compute_seconds=lambda worker, step: factor * durations(worker, step))


class LoggedProgress(Progress):
    """A progress display that also writes to a log while a stage runs."""

    def advance(self, parts: int = 1) -> None:
        """Record that `parts` more jobs are done, and estimate the remaining time."""
        super().advance(parts)
        if parts:
            self.estimate()
