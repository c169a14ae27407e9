"""Execution of benchmark jobs on all ranks, in the simulator and under MPI.

Each simulation runs on one rank. Every rank computes the same assignment, longest job first, so
scheduling needs no communication. Under MPI, jobs that need fewer ranks than are available run
concurrently on subcommunicators. Timing-dependent runs are then replayed in the simulator with
their recorded arrival order. Results are gathered on rank 0.

`Made` is the result of one execution. A `stale` run depends on timing: its event log, `services`,
gives the `script`, the arrival order to replay. A `watched` job also records its iterates.
"""

from __future__ import annotations

import ctypes
import gc
import time
import warnings
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from hashlib import sha256
from heapq import heapify, heapreplace
from typing import TYPE_CHECKING, Any

import numpy as np

from bench.harness.arithmetic import fingerprint
from bench.harness.jobs import Found, Job, Made, Outcome, digest, exposed, stale
from bench.harness.wrappers import Trace, watched
from bench.output.console import Progress
from mpiddl.architecture.excess import TrafficWarning
from mpiddl.arrays import Array
from mpiddl.comm.engine import Engine
from mpiddl.comm.simulated import Network, World
from mpiddl.event_log import Script, script_of
from mpiddl.record import Curve
from mpiddl.train import Run, program

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


@dataclass(frozen=True)
class Part:
    """One rank's result of a job; only the group's first rank has the curve and event log."""

    curve: Curve | None
    diverged: bool
    sent: int
    received: int
    digest: str
    trace: Trace | None
    services: Array | None
    times: tuple[float, float]
    arithmetic: str = field(default_factory=fingerprint)


def named(jobs: Sequence[Job]) -> str:
    """Return a hash of the configurations of `jobs`, which must be equal on all ranks."""
    return sha256(repr([job.run.signature for job in jobs]).encode()).hexdigest()


def short(services: Array) -> Mapping[tuple[int, int], np.ndarray[Any, np.dtype[np.int16]]]:
    """Return the replay order of an event log as compact int16 arrays."""
    return {place: np.array(order, np.int16) for place, order in script_of(services).items()}


def joined(team: Sequence[Part]) -> Made:
    """Combine the per-rank results of one job, given in rank order."""
    assert team[0].curve is not None
    return Made(
        team[0].curve,
        team[0].diverged,
        sum(part.sent for part in team),
        sum(part.received for part in team),
        tuple(part.digest for part in team),
        tuple(part.trace for part in team if part.trace is not None),
        team[0].services,
        exposed(part.times for part in team),
        frozenset(part.arithmetic for part in team),
    )


# Approximate simulation cost per rank, in microseconds, for load balancing.
MESSAGE_COST, TYPICAL_MESSAGES = 20, 8  # per message; messages in a serverless exchange
SERVER_COST = 45  # per push and reply
DECODE_COST = 10  # per gathered payload
GRADIENT_COST, ENTRY_COST = 30, 0.1  # per step; per vector entry


@contextmanager
def _quiet() -> Iterator[None]:
    """Suppress warnings about divergence and excess traffic, which the tables report."""
    with np.errstate(over="ignore", invalid="ignore"), warnings.catch_warnings():
        warnings.simplefilter("ignore", TrafficWarning)
        yield


def simulated(job: Job) -> Made:
    """Run `job` in the simulator and return its result."""
    task, log = watched(job.run) if job.watched else (job.placed, None)
    world = World(job.size, job.network or Network(0.0, 0.0))
    with _quiet():
        results = world.run(partial(program, task))
    diverged = results[0].diverged is not None
    traces = [
        log.trace(rank, result.x) if log and not diverged else None
        for rank, result in enumerate(results)
    ]
    curve, traffic = results[0].curve, [comm.traffic for comm in world.communicators]
    assert curve is not None
    del world
    _release_memory()
    return Made(
        curve,
        diverged,
        sum(one.sent.bytes for one in traffic),
        sum(one.received.bytes for one in traffic),
        tuple(digest(result.x, trace) for result, trace in zip(results, traces, strict=True)),
        tuple(trace for trace in traces if trace is not None),
        results[0].services if stale(job.run) else None,  # large, and only needed for stale runs
        exposed((result.exposed, result.worked) for result in results),
        frozenset([fingerprint()]),
    )


def _release_memory() -> None:
    """Free a simulation's reference cycles now, because many ranks share a host's memory."""
    gc.collect()
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:  # glibc keeps freed memory until it is trimmed
        trim(0)


def effort(run: Run) -> float:
    """Estimate the time to simulate `run`, in microseconds."""
    variant, size, architecture = run.variant, run.ranks, run.variant.architecture
    buckets = len(variant.plan(run.problem).buckets)
    exchange = float(MESSAGE_COST * TYPICAL_MESSAGES)
    if architecture.served:
        exchange = SERVER_COST * (architecture.servers or size)
    elif architecture.gradients and not variant.channel.compressor.linear:
        exchange += DECODE_COST * size
    steps = variant.sync.period * (GRADIENT_COST + ENTRY_COST * run.problem.layout.size)
    return run.clocks * size * (buckets * exchange + steps)


def dealt(jobs: Sequence[Job], ranks: int) -> list[list[int]]:
    """Assign jobs to ranks deterministically, longest first; return each rank's job indices."""
    assignments: list[list[int]] = [[] for _ in range(ranks)]
    load = [(0.0, rank) for rank in range(ranks)]
    heapify(load)
    efforts = [effort(job.run) for job in jobs]
    for index in sorted(range(len(jobs)), key=lambda index: -efforts[index]):
        rank_load, rank = load[0]
        assignments[rank].append(index)
        heapreplace(load, (rank_load + efforts[index], rank))
    return assignments


class JobRunner:
    """Runs jobs on all ranks and collects their outcomes.

    Parameters
    ----------
    comm : MPICommunicator
        The communicator of all ranks.
    progress : Progress
        The display to advance when a job finishes.

    Attributes
    ----------
    found : dict
        On rank 0 the outcomes of all jobs so far, by key.
    seconds : dict
        Wall-clock seconds per completed stage.
    """

    def __init__(self, comm: MPICommunicator, progress: Progress) -> None:
        self.comm, self.progress = comm, progress
        self.found: dict[Hashable, Outcome] = {}
        self.seconds: dict[str, float] = {}
        self._known: set[Hashable] = set()
        self._simulated: dict[Hashable, Made] = {}
        gc.freeze()  # exclude existing objects from the collection after each job

    def make(self, title: str, jobs: Sequence[Job]) -> Found:
        """Run validated `jobs`, which must be the same sequence on every rank; collective.

        Returns
        -------
        mapping
            Their outcomes by key on rank 0, empty on the others.
        """
        jobs = list({job.key: job for job in jobs}.values())
        fresh = [job for job in jobs if job.key not in self._known]
        self._known.update(job.key for job in fresh)
        self._simulated |= self._simulate(f"{title}, simulated", fresh)
        mpi_jobs = [job for job in jobs if job.mpi]
        mpi_results, scripts = self._under_mpi(f"{title}, under MPI", mpi_jobs)
        replay_jobs = [
            Job(job.key, replace(job.run, script=scripts[job.key]), job.watched, device=job.device)
            for job in mpi_jobs
            if job.key in scripts
        ]
        replays = self._simulate(f"{title}, replayed", replay_jobs)
        if self.comm.rank:
            return {}
        outcomes = {
            job.key: Outcome.of(
                job, self._simulated[job.key], mpi_results.get(job.key), replays.get(job.key)
            )
            for job in jobs
        }
        self.found |= outcomes
        return outcomes

    def under_mpi(self, job: Job) -> Made | None:
        """Run one job on all ranks without simulating it; return the result on rank 0."""
        self.comm.agree("the run", named([job]))
        parts = self.comm.gather(self._one_by_one([job], self.comm, 0)[0][1])
        return None if parts is None else joined(parts)

    def _simulate(self, title: str, jobs: Sequence[Job]) -> Mapping[Hashable, Made]:
        """Simulate `jobs`, divided among the ranks; return all results on rank 0."""
        if not jobs:
            return {}
        self._begin(title, len(jobs))
        assignments = dealt(jobs, self.comm.size)
        local, results = assignments[self.comm.rank], []
        for count, index in enumerate(local):
            results.append(simulated(jobs[index]))
            done = (len(jobs) * (count + 1)) // len(local) - (len(jobs) * count) // len(local)
            self.progress.advance(done)
        gathered = self._gather(title, results)
        if gathered is None:
            return {}
        return {
            jobs[index].key: one
            for indices, from_rank in zip(assignments, gathered, strict=True)
            for index, one in zip(indices, from_rank, strict=True)
        }

    def _under_mpi(
        self, title: str, jobs: Sequence[Job]
    ) -> tuple[Mapping[Hashable, Made], Mapping[Hashable, Script]]:
        """Run `jobs` under MPI; return the results on rank 0 and the replay orders on all ranks."""
        if not jobs:
            return {}, {}
        self._begin(title, len(jobs))
        by_size: defaultdict[int, list[Job]] = defaultdict(list)
        for job in jobs:
            by_size[job.size].append(job)
        parts: list[tuple[Job, Part]] = []
        for size, batch in sorted(by_size.items(), reverse=True):
            parts += self._run_in_groups(size, batch)
        orders = [
            (job.key, short(part.services))
            for job, part in parts
            if stale(job.run) and part.curve is not None and part.services is not None
        ]
        scripts = {
            key: {place: workers.tolist() for place, workers in order.items()}
            for from_rank in self.comm.allgather(orders)
            for key, order in from_rank
        }
        gathered = self._gather(title, [(job.key, part) for job, part in parts])
        by_job: defaultdict[Hashable, list[Part]] = defaultdict(list)
        for from_rank in gathered or ():
            for key, part in from_rank:
                by_job[key].append(part)
        return {key: joined(team) for key, team in by_job.items()}, scripts

    def _run_in_groups(self, size: int, jobs: Sequence[Job]) -> list[tuple[Job, Part]]:
        """Run jobs of `size` ranks on concurrent groups; return this rank's results."""
        groups = self.comm.size // size
        self.comm.agree(f"the runs on {size} ranks", named(jobs))
        if size == self.comm.size:
            return self._one_by_one(jobs, self.comm, 1)
        group = min(self.comm.rank // size, groups)  # leftover ranks form an idle group
        with self.comm.split(group) as part:
            return self._one_by_one(jobs[group::groups] if group < groups else (), part, groups)

    def _one_by_one(
        self, jobs: Sequence[Job], comm: MPICommunicator, groups: int
    ) -> list[tuple[Job, Part]]:
        """Run jobs on `comm` like `mpiddl.run`, but with consistency checks once per batch.

        With 32 ranks on two cores, these collective checks take as long as a short run.
        """
        done = [(job, self._one(job, comm, groups)) for job in jobs]
        comm.reconcile()
        return done

    def _one(self, job: Job, comm: MPICommunicator, groups: int) -> Part:
        """Run one job on all ranks of `comm`; synchronous jobs skip the emulated compute time."""
        planned = job.placed if stale(job.run) else replace(job.placed, compute=0.0)
        task, log = watched(planned) if job.watched else (planned, None)
        sent, received = comm.traffic.sent.bytes, comm.traffic.received.bytes
        engine = Engine(comm)
        with _quiet():
            result = engine.run(program(task, comm, engine))
        diverged = result.diverged is not None
        trace = log.trace(comm.rank, result.x) if log is not None and not diverged else None
        self.progress.advance(groups)
        return Part(
            result.curve,
            diverged,
            comm.traffic.sent.bytes - sent,
            comm.traffic.received.bytes - received,
            digest(result.x, trace),
            trace,
            result.services if stale(job.run) else None,
            (result.exposed, result.worked),
        )

    def _begin(self, title: str, parts: int) -> None:
        self.progress.stage(title, parts)
        self._began = time.perf_counter()

    def _gather(self, title: str, local: list[Any]) -> list[Any] | None:
        """Gather every rank's list on rank 0 and record the duration of the stage `title`."""
        gathered = self.comm.gather(local)
        self.seconds[title] = time.perf_counter() - self._began
        return gathered
