"""Execution of benchmark jobs on all ranks, in the simulator and under MPI.

Each simulation runs on one rank. Every rank computes the same assignment, longest job first, so
scheduling needs no communication. Under MPI, jobs that need fewer ranks than are available run
concurrently on subcommunicators. Timing-dependent runs are then replayed in the simulator with
their recorded arrival order. Results are gathered on rank 0.
"""

import gc
import time
import warnings
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from heapq import heapreplace
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.harness.arithmetic import fingerprint
from bench.harness.interleaving import can_interleave, is_crowded, run_interleaved
from bench.harness.jobs import (
    Execution,
    Job,
    Outcome,
    Outcomes,
    digest,
    exposed_fraction,
    timing_dependent,
)
from bench.harness.wrappers import Trace, TraceLog, with_tracing
from bench.output.console import Progress
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.arrays import Array
from mpiddl.comm.engine import Engine, Task
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.event_log import ReplayOrder, replay_order_of
from mpiddl.job import Result
from mpiddl.runtime.record import Curve
from mpiddl.system.malloc import release_free_memory
from mpiddl.system.validation import ConvergenceWarning
from mpiddl.train import Run, rank_program

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


@dataclass(frozen=True)
class RankResult:
    """One rank's result of a job; only the group's first rank has the curve and event log."""

    curve: Curve | None
    diverged: bool
    sent: int
    received: int
    digest: str
    trace: Trace | None
    event_log: Array | None
    times: tuple[float, float]  # seconds spent waiting, and in total
    rounding_id: str = field(default_factory=fingerprint)


def rank_result(
    run: Run, result: Result, log: TraceLog | None, rank: int, sent: int, received: int
) -> RankResult:
    """Summarize a rank's `result`, for which it sent and received this many bytes."""
    diverged = result.diverged is not None
    trace = None if log is None or diverged else log.trace(rank, result.x)
    events = result.events if timing_dependent(run) else None  # large, and otherwise not needed

    return RankResult(
        curve=result.curve,
        diverged=diverged,
        sent=sent,
        received=received,
        digest=digest(result.x, trace),
        trace=trace,
        event_log=events,
        times=(result.exposed_seconds, result.train_seconds),
    )


def hash_jobs(jobs: Sequence[Job]) -> str:
    """Return a hash of the configurations of `jobs`, which must be equal on all ranks."""
    return sha256(repr([job.run.signature for job in jobs]).encode()).hexdigest()


def compact_order(event_log: Array) -> Mapping[tuple[int, int], Array]:
    """Return the replay order of an event log as compact int16 arrays."""
    return {key: np.array(order, np.int16) for key, order in replay_order_of(event_log).items()}


def combine_ranks(results: Sequence[RankResult]) -> Execution:
    """Combine the per-rank results of one job, given in rank order."""
    assert results[0].curve is not None
    return Execution(
        curve=results[0].curve,
        diverged=results[0].diverged,
        sent=sum(result.sent for result in results),
        received=sum(result.received for result in results),
        digests=tuple(result.digest for result in results),
        traces=tuple(result.trace for result in results if result.trace is not None),
        event_log=results[0].event_log,
        wait_fraction=exposed_fraction(result.times for result in results),
        rounding_ids=frozenset(result.rounding_id for result in results),
    )


# Approximate simulation cost per rank, in microseconds, for load balancing.
MESSAGE_COST = 20  # per message
TYPICAL_MESSAGES = 8  # in a serverless exchange
SERVER_COST = 45  # per push and reply
DECODE_COST = 10  # per gathered payload
GRADIENT_COST = 30  # per step
ENTRY_COST = 0.1  # per vector entry


@contextmanager
def _suppress_warnings() -> Iterator[None]:
    """Suppress warnings about divergence and excess traffic, which the tables report."""
    with np.errstate(over="ignore", invalid="ignore"), warnings.catch_warnings():
        warnings.simplefilter("ignore", TrafficWarning)
        warnings.simplefilter("ignore", ConvergenceWarning)
        yield


def simulate_job(job: Job) -> Execution:
    """Run `job` in the simulator and return its result."""
    instrumented, log = with_tracing(job.run) if job.traced else (job.run_on_device, None)
    simulator = Simulator(job.ranks, job.network or Network(0.0, 0.0), batched=_batched(job))
    with _suppress_warnings():
        results = simulator.run(partial(rank_program, instrumented))
    traffic = [comm.traffic for comm in simulator.communicators]
    del simulator
    release_memory()

    by_rank = [
        rank_result(job.run, result, log, rank, counts.sent.bytes, counts.received.bytes)
        for rank, (result, counts) in enumerate(zip(results, traffic, strict=True))
    ]
    return combine_ranks(by_rank)


def simulated_seconds(job: Job) -> Array:
    """Return only the times of a short job's curve, without collecting garbage afterwards."""
    simulator = Simulator(job.ranks, job.network or Network(0.0, 0.0), batched=_batched(job))
    with _suppress_warnings():
        curve = simulator.run(partial(rank_program, job.run))[0].curve
    assert curve is not None
    return curve["seconds"]


def _batched(job: Job) -> bool | None:
    """Return True if batching the collectives changes no result; None leaves it to the simulator.

    Batching ignores contention for the network, and one synchronous bucket has none.
    """
    run = job.run
    overlaps = run.variant.sync.staleness or timing_dependent(run) or len(run.plan.buckets) > 1
    return None if overlaps or job.device != "cpu" else True


def release_memory() -> None:
    """Free a run's reference cycles now, because many ranks share a host's memory."""
    gc.collect()
    release_free_memory()


def _job_program(job: Job, comm: MPICommunicator, engine: Engine) -> Task[RankResult]:
    """Run this rank's part of `job`; synchronous jobs skip the emulated compute time."""
    run = job.run_on_device
    if not timing_dependent(run):
        run = replace(run, compute_seconds=0.0)
    return measured_program(run, comm, engine, traced=job.traced)


def measured_program(
    run: Run, comm: MPICommunicator, engine: Engine, traced: bool
) -> Task[RankResult]:
    """Run this rank's part of `run` under MPI, and count its bytes."""
    instrumented, log = with_tracing(run) if traced else (run, None)
    sent_before = comm.traffic.sent.bytes
    received_before = comm.traffic.received.bytes
    result = yield from rank_program(instrumented, comm, engine)
    sent = comm.traffic.sent.bytes - sent_before
    received = comm.traffic.received.bytes - received_before
    return rank_result(run, result, log, comm.rank, sent, received)


def estimated_cost(run: Run) -> float:
    """Estimate the time to simulate `run`, in microseconds."""
    variant = run.variant
    size = run.ranks
    architecture = run.variant.architecture
    buckets = len(variant.plan(run.problem).buckets)

    exchange = float(MESSAGE_COST * TYPICAL_MESSAGES)
    if architecture.has_servers:
        exchange = SERVER_COST * (architecture.servers or size)
    elif architecture.sends_gradients and not variant.channel.compressor.allreducible:
        exchange += DECODE_COST * size

    steps = variant.sync.period * (GRADIENT_COST + ENTRY_COST * run.problem.layout.size)
    return run.rounds * size * (buckets * exchange + steps)


def assign_to_ranks(jobs: Sequence[Job], ranks: int) -> list[list[int]]:
    """Assign jobs to ranks deterministically, longest first; return each rank's job indices."""
    assignments: list[list[int]] = [[] for _ in range(ranks)]
    load = [(0.0, rank) for rank in range(ranks)]  # a heap
    costs = [estimated_cost(job.run) for job in jobs]
    for index in sorted(range(len(jobs)), key=lambda index: -costs[index]):
        rank_load, rank = load[0]
        assignments[rank].append(index)
        heapreplace(load, (rank_load + costs[index], rank))
    return assignments


class JobRunner:
    """Runs jobs on all ranks of `comm`, and advances `progress` as they finish.

    On rank 0, `outcomes` holds those of all jobs so far; `seconds` is the wall-clock time of each
    completed stage.
    """

    def __init__(self, comm: MPICommunicator, progress: Progress) -> None:
        self.comm = comm
        self.progress = progress
        self.outcomes: dict[Hashable, Outcome] = {}
        self.seconds: dict[str, float] = {}
        self._seen_keys: set[Hashable] = set()
        self._simulated: dict[Hashable, Execution] = {}
        gc.freeze()  # exclude existing objects from the collection after each job

    def run(self, title: str, jobs: Sequence[Job]) -> Outcomes:
        """Run validated `jobs`, the same on every rank; return their outcomes on rank 0."""
        jobs = list({job.key: job for job in jobs}.values())
        new_jobs = [job for job in jobs if job.key not in self._seen_keys]
        self._seen_keys.update(job.key for job in new_jobs)
        self._simulated |= self._simulate(f"{title}, simulated", new_jobs)

        # An MPI run that depends on timing is simulated again, in its own arrival order.
        mpi_jobs = [job for job in jobs if job.mpi]
        mpi_results, replay_orders = self._under_mpi(f"{title}, under MPI", mpi_jobs)
        replay_jobs = [
            replace(job, run=replace(job.run, replay_order=replay_orders[job.key]), network=None)
            for job in mpi_jobs
            if job.key in replay_orders
        ]
        replays = self._simulate(f"{title}, replayed", replay_jobs)

        if self.comm.rank:
            return {}
        outcomes = {}
        for job in jobs:
            outcomes[job.key] = Outcome.of(
                job,
                simulated=self._simulated[job.key],
                under_mpi=mpi_results.get(job.key),
                replay=replays.get(job.key),
            )
        self.outcomes |= outcomes
        return outcomes

    def under_mpi(self, job: Job) -> Execution | None:
        """Run one job on all ranks without simulating it; return the result on rank 0."""
        executions = self.all_under_mpi([job])
        return executions[0] if executions else None

    def all_under_mpi(self, jobs: Sequence[Job]) -> list[Execution]:
        """Run `jobs` on all ranks without simulating them; return the results on rank 0.

        Where many ranks share a core, wall-clock times say nothing, so the jobs are interleaved.
        """
        comm = self.comm
        comm.require_equal("the runs", hash_jobs(jobs))
        if any(comm.allgather(is_crowded(comm))) and all(can_interleave(job.run) for job in jobs):
            with _suppress_warnings():
                programs = [partial(_job_program, job) for job in jobs]
                results = run_interleaved(comm, programs, self.progress)
        else:
            results = [result for _, result in self._run_batch(jobs, comm, groups=1)]
        by_rank = comm.gather(results) or ()
        return [combine_ranks(by_job) for by_job in zip(*by_rank, strict=True)]

    def _simulate(self, title: str, jobs: Sequence[Job]) -> Mapping[Hashable, Execution]:
        """Simulate `jobs`, divided among the ranks; return all results on rank 0."""
        if not jobs:
            return {}

        self._begin(title, len(jobs))
        assignments = assign_to_ranks(jobs, self.comm.size)
        local = assignments[self.comm.rank]
        results = []
        for count, index in enumerate(local):
            results.append(simulate_job(jobs[index]))
            # The bar counts all ranks' jobs, and assumes that the others keep pace with this one.
            done = (len(jobs) * (count + 1)) // len(local) - (len(jobs) * count) // len(local)
            self.progress.advance(done)

        gathered = self._gather(title, results)
        if gathered is None:
            return {}

        by_key = {}
        for indices, from_rank in zip(assignments, gathered, strict=True):
            for index, result in zip(indices, from_rank, strict=True):
                by_key[jobs[index].key] = result
        return by_key

    def _under_mpi(
        self, title: str, jobs: Sequence[Job]
    ) -> tuple[Mapping[Hashable, Execution], Mapping[Hashable, ReplayOrder]]:
        """Run `jobs` under MPI; return the results on rank 0 and the replay orders on all ranks."""
        if not jobs:
            return {}, {}

        self._begin(title, len(jobs))
        by_size: defaultdict[int, list[Job]] = defaultdict(list)
        for job in jobs:
            by_size[job.ranks].append(job)
        rank_results: list[tuple[Job, RankResult]] = []
        for size, batch in sorted(by_size.items(), reverse=True):
            rank_results += self._run_in_groups(size, batch)

        # Any rank may have to replay a run, so all of them get the arrival orders.
        orders = [
            (job.key, compact_order(result.event_log))
            for job, result in rank_results
            if result.curve is not None and result.event_log is not None
        ]
        replay_orders = {}
        for rank_orders in self.comm.allgather(orders):
            for key, order in rank_orders:
                replay_orders[key] = {queue: workers.tolist() for queue, workers in order.items()}
        gathered = self._gather(title, [(job.key, result) for job, result in rank_results])
        by_job: defaultdict[Hashable, list[RankResult]] = defaultdict(list)
        for from_rank in gathered or ():
            for key, result in from_rank:
                by_job[key].append(result)
        return {key: combine_ranks(results) for key, results in by_job.items()}, replay_orders

    def _run_in_groups(self, size: int, jobs: Sequence[Job]) -> list[tuple[Job, RankResult]]:
        """Run jobs of `size` ranks on concurrent groups; return this rank's results."""
        groups = self.comm.size // size
        self.comm.require_equal(f"the runs on {size} ranks", hash_jobs(jobs))
        if size == self.comm.size:
            return self._run_batch(jobs, self.comm, 1)
        group = min(self.comm.rank // size, groups)  # leftover ranks form an idle group
        with self.comm.split(group) as comm:
            return self._run_batch(jobs[group::groups] if group < groups else (), comm, groups)

    def _run_batch(
        self, jobs: Sequence[Job], comm: MPICommunicator, groups: int
    ) -> list[tuple[Job, RankResult]]:
        """Run jobs on `comm` like `mpiddl.run`, but with consistency checks once per batch.

        With 32 ranks on two cores, these collective checks take as long as a short run.
        """
        done = []
        for job in jobs:
            engine = Engine(comm)
            with _suppress_warnings():
                done.append((job, engine.run(_job_program(job, comm, engine))))
            self.progress.advance(groups)
        comm.check_traffic()
        return done

    def _begin(self, title: str, total: int) -> None:
        self.progress.stage(title, total)
        self._stage_start = time.perf_counter()

    def _gather(self, title: str, local: list[Any]) -> list[Any] | None:
        """Gather every rank's list on rank 0 and record the duration of the stage `title`."""
        gathered = self.comm.gather(local)
        self.seconds[title] = time.perf_counter() - self._stage_start
        return gathered
