"""Execution of the trials: equal runs are made once, and separable ones together.

Under MPI a round of a trial is mostly latency, so each rank interleaves several runs.

A trial is *separable* if its algorithm treats every coordinate alone. Such trials with the same
variant form a *stack*: one run on their concatenated models (stacking.py).
"""

from collections import defaultdict
from collections.abc import Callable, Hashable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, cast

from bench.harness.interleaving import run_interleaved
from bench.harness.jobs import Execution, Job, Outcome, Outcomes
from bench.harness.runner import (
    JobRunner,
    RankResult,
    _suppress_warnings,
    estimated_cost,
    measured_program,
    simulate_job,
)
from bench.output.console import Progress
from bench.verify.caching import with_cached_decoding
from bench.verify.stacking import separable, stack_jobs, unstack_outcome
from mpiddl.comm.engine import Engine, Task
from mpiddl.errors import MpiddlError
from mpiddl.runtime.record import Curve
from theory.testbed.trial import Trial

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


MAX_RUNS = 32  # in flight on a communicator


class MergedJobs:
    """The fewest jobs that give the outcomes of `jobs`, whose keys are (trial index, seed)."""

    def __init__(self, trials: Mapping[int, Trial], jobs: Sequence[Job]) -> None:
        # Group the jobs by their stack, and within it by their run.
        stacks: dict[Hashable, dict[Hashable, list[Job]]] = defaultdict(lambda: defaultdict(list))
        for job in jobs:
            index, seed = cast(tuple[int, int], job.key)
            trial = trials[index]
            run = job.run
            run_key = repr(trial), seed
            stack_key = (run.variant, run.ranks, run.rounds) if separable(trial) else run_key
            stacks[stack_key][run_key].append(job)

        # A stack is a list of runs, and a run a list of equal jobs, of which the first is executed.
        self._stacks = [[*by_run.values()] for by_run in stacks.values()]
        self.jobs = [stack_jobs([equal[0] for equal in stack]) for stack in self._stacks]

    def outcomes(self, results: Outcomes) -> Outcomes:
        """Return the outcomes of the original jobs, given those of `self.jobs`."""
        outcomes = {}
        for executed, stack in zip(self.jobs, self._stacks, strict=True):
            parts = unstack_outcome(results[executed.key])
            for equal_jobs, outcome in zip(stack, parts, strict=True):
                for job in equal_jobs:
                    outcomes[job.key] = replace(outcome, job=job)
        return outcomes


class TrialRunner(JobRunner):
    """A runner for jobs whose arrival orders are forced."""

    def run(self, title: str, jobs: Sequence[Job]) -> Outcomes:
        """Run `jobs`; return their outcomes on rank 0; collective.

        The simulator goes first, since it reports a deadlock where MPI would hang.
        """
        by_cost = sorted(jobs, key=lambda job: estimated_cost(job.run), reverse=True)
        results = self.divide(f"{title}, simulated", simulate_or_explain, by_cost)
        simulated = {job.key: result for job, result in zip(by_cost, results, strict=False)}

        # Only rank 0 has the results. It tells the others which runs stopped with an error.
        errors = {key for key, result in simulated.items() if isinstance(result, str)}
        stopped = self.comm.allgather(errors)[0]
        mpi_jobs = [job for job in jobs if job.mpi and job.key not in stopped]
        under_mpi, _ = self._under_mpi(f"{title}, under MPI", mpi_jobs)

        if self.comm.rank:
            return {}
        return {
            job.key: outcome_of(job, simulated[job.key], under_mpi.get(job.key)) for job in jobs
        }

    def divide[T](self, title: str, function: Callable[[Any], T], items: Sequence[Any]) -> list[T]:
        """Apply `function` to all `items`; return the results on rank 0; collective.

        Just enough ranks work to keep the cores busy, since each imports and caches for itself.
        """
        self._begin(title, len(items))
        comm = self.comm
        stride = max(1, int(min(comm.allgather(comm.ranks_per_core))))
        working_ranks = range(0, comm.size, stride)
        own_indices = (
            range(working_ranks.index(comm.rank), len(items), len(working_ranks))
            if comm.rank in working_ranks
            else ()
        )

        results = []
        for index in own_indices:
            results.append((index, function(items[index])))
            self.progress.advance(len(working_ranks))

        by_index = dict(chain.from_iterable(self._gather(title, results) or ()))
        return [by_index[index] for index in sorted(by_index)]

    def _run_batch(
        self, jobs: Sequence[Job], comm: MPICommunicator, groups: int
    ) -> list[tuple[Job, RankResult]]:
        """Run `jobs` in up to `MAX_RUNS` queues, each with its own tags and traffic counters.

        `groups` communicators run a batch each at once, so a finished job counts that many times in
        the progress display.
        """
        # Balance the rounds: the longest remaining job goes to the shortest queue.
        queues = [list[Job]() for _ in jobs[:MAX_RUNS]]
        for job in sorted(jobs, key=lambda job: job.run.rounds, reverse=True):
            shortest = min(queues, key=lambda queue: sum(queued.run.rounds for queued in queue))
            shortest.append(job)
        done = []

        def work(queue: list[Job], view: MPICommunicator, engine: Engine) -> Task[None]:
            for job in queue:
                result = yield from measured_program(job.run, view, engine, traced=True)
                done.append((job, result))
                self.progress.advance(groups)

        with _suppress_warnings():
            run_interleaved(comm, [partial(work, queue) for queue in queues])
        return done


def simulate_or_explain(job: Job) -> Execution | str:
    """Simulate `job`; if the library stops with an error, return its first line."""
    try:
        return simulate_job(replace(job, run=with_cached_decoding(job.run)))
    except MpiddlError as error:
        first_line = str(error).partition("\n")[0]
        return f"{type(error).__name__}: {first_line}"


def outcome_of(job: Job, simulated: Execution | str, under_mpi: Execution | None) -> Outcome:
    """Combine the executions of `job`. One that stopped with an error counts as diverged."""
    if isinstance(simulated, str):
        empty = Curve(rows=())
        return Outcome(job, empty, diverged=True, sent=0, received=0, difference=simulated)
    return Outcome.of(job, simulated, under_mpi, None)


class LoggedProgress(Progress):
    """A progress display that estimates the remaining time after every job."""

    def advance(self, parts: int = 1) -> None:
        """Record that `parts` more jobs are done, and estimate the remaining time."""
        super().advance(parts)
        if parts:
            self.estimate()
