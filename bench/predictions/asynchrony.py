"""A simulated run in which workers stall, to check what an asynchronous variant decides by itself.

The reference follows any legal arrival order, and a replay dictates one. So neither notices a
variant that waits for everyone, ignores the models that arrive, or never chooses some neighbour.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf, isfinite

import numpy as np

from bench.harness.jobs import Job, Outcome
from bench.harness.runner import simulate_job
from bench.predictions.translate import algorithm_of
from mpiddl.architecture.allreduce import AllReduce, group_size
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.train import Run
from mpiddl.variant import Variant
from theory.curves.algorithm import Algorithm
from theory.curves.orders import ArrivalOrder, require

SMALL_SIZES = (5, 8)  # on five workers, the exponential graph is not complete; a hypercube needs 8
MAX_PERIOD = 2  # enough to tell steps from rounds
MAX_GROUP = 2  # so that a small run has several groups
STEP_SIZE = 0.01  # stable at every delay that these runs reach
MIN_ROUNDS = 32
ROUNDS_PER_PARTNER = 16  # a fair draw then misses a neighbour with a probability below exp(-16)
STALL_ROUND = 4  # by then, the workers are out of step
STALL_SECONDS = 1e6  # longer than the rest of the run, whose steps take about a second
LATENCY = 0.1  # in seconds, so that messages cross


def small_run(run: Run) -> Run:
    """Return a cheap, uncompressed run with the staleness bound and the architecture of `run`."""
    sync = run.variant.sync
    period = min(sync.period, MAX_PERIOD)
    bound = f"ssp:{sync.staleness}," if isfinite(sync.staleness) else "asp:"
    architecture = run.variant.architecture
    if isinstance(architecture, AllReduce):  # a user's collective may fit no other size
        architecture = replace(
            architecture, collective=AllReduce.collective, gather=AllReduce.gather
        )
        if group_size(architecture) > MAX_GROUP:
            architecture = replace(architecture, group=MAX_GROUP)
    plain = Variant.parse(f"{bound}period={period} / {architecture} / sgd:{STEP_SIZE}")

    def with_workers(workers: int) -> Run:
        small = Run(plain, problem("het", workers, run.problem.seed), MIN_ROUNDS)
        small.check(small.ranks)
        return small

    # A graph or a quorum may not fit a small number of workers. A user's graph may raise anything.
    for workers in SMALL_SIZES:
        with suppress(Exception):
            candidate = with_workers(workers)
            if _quorum(algorithm_of(candidate)) != workers:
                return candidate
    return with_workers(run.problem.workers)


def _quorum(algorithm: Algorithm) -> int | None:
    """Return how many updates close a round; None without a partial quorum or backup workers."""
    if backup := algorithm.options.get("backup"):
        return int(algorithm.n - backup)
    quorum = algorithm.options.get("quorum", "all")
    return {"all": None, "majority": algorithm.n // 2 + 1, "solo": 1}.get(quorum, quorum)


class StalledRun:
    """A run in which one worker stalls or, if a round needs a quorum, all beyond that quorum."""

    def __init__(self, run: Run) -> None:
        self.algorithm = algorithm_of(run)
        n = self.algorithm.n
        rng = np.random.default_rng(run.problem.seed)

        # A bare quorum moves in step, so all of it reaches the end only if it starts level.
        quorum = _quorum(self.algorithm)
        self.stall_round = STALL_ROUND if quorum is None else 0
        self.stalled = rng.choice(n, size=1 if quorum is None else n - quorum, replace=False)

        self.rounds = run.rounds
        if self.algorithm.architecture == "pairwise":
            degree = max(len(self._neighbours(worker)) for worker in range(n))
            self.rounds = max(run.rounds, ROUNDS_PER_PARTNER * degree)

        period = self.algorithm.period
        self._seconds = rng.lognormal(sigma=0.5, size=(n, self.rounds * period))
        self._seconds[self.stalled, self.stall_round * period] = STALL_SECONDS

        # A snapshot would make a worker wait before `_begin_step`, so only the end has one.
        self._run = replace(
            run, rounds=self.rounds, eval_every=self.rounds, compute_seconds=self._begin_step
        )

        # The rounds that each worker has computed: now, when the stall ended, and at the moment
        # when a given worker had computed a given number. The last round is not observed.
        self._progress = np.zeros(n, int)
        self._progress_after_stall: Array | None = None
        self._progress_at = np.zeros((n, self.rounds, n), int)

    def simulate(self) -> Outcome:
        """Run the library, and record the workers' progress."""
        # Without latency, every model that was sent has arrived.
        latency = 0.0 if self.algorithm.architecture == "gossip" else LATENCY
        job = Job("stalled", self._run, network=Network(latency, 0.0))
        return Outcome.of(job, simulate_job(job), under_mpi=None, replay=None)

    def _begin_step(self, worker: int, step: int) -> float:
        """Return a step's duration. The library asks for it as soon as the previous step ends."""
        rounds, local_step = divmod(step, self.algorithm.period)
        has_resumed = worker in self.stalled and step > self.stall_round * self.algorithm.period
        if has_resumed and self._progress_after_stall is None:
            self._progress_after_stall = self._progress.copy()
        if local_step == 0:
            self._progress[worker] = rounds
            self._progress_at[worker, rounds] = self._progress
        return float(self._seconds[worker, step])

    def require_decisions(self, order: ArrivalOrder | None) -> None:
        """Raise RuleViolation unless the simulated run waited and mixed as its variant says."""
        self._require_progress()
        if order is not None and self.algorithm.architecture == "gossip":
            self._require_newest_models(order.events[0])
        if order is not None and self.algorithm.architecture == "pairwise":
            self._require_all_partners(order.events[0])

    def _neighbours(self, worker: int) -> set[int]:
        return set(np.flatnonzero(self.algorithm.matrices[0][worker]).tolist()) - {worker}

    def _allowed_progress(self) -> Array:
        """Return the rounds that each worker can compute during the stall."""
        algorithm = self.algorithm
        lead = inf if algorithm.options.get("backup") else algorithm.staleness + 1
        waits_for = np.ones((algorithm.n, algorithm.n), bool)
        if algorithm.architecture == "gossip":
            waits_for = algorithm.matrices[0] > 0

        # On a graph, the leads add up along the shortest path from the stalled worker.
        allowed = np.full(algorithm.n, self.rounds - 1.0)
        allowed[self.stalled] = self.stall_round
        for _ in range(algorithm.n):
            slowest = np.where(waits_for, allowed, inf).min(axis=1)
            allowed = np.minimum(allowed, slowest + lead)
        return allowed.astype(int)

    def _require_progress(self) -> None:
        reached = self._progress_after_stall
        if reached is None:  # with backup workers, the run ends without those that stall
            reached = self._progress
        for worker, allowed in enumerate(self._allowed_progress()):
            require(
                reached[worker] == allowed,
                f"worker {worker} got to round {reached[worker]} during the stall, "
                f"but should get to round {allowed}",
            )

    def _require_newest_models(self, events: Sequence[tuple[list[int], Array]]) -> None:
        for worker, (neighbours, versions) in enumerate(events):
            newest_sent = self._progress_at[worker, 1:][:, neighbours] - 1
            require(
                versions[:-1] >= newest_sent,
                f"worker {worker} did not mix the newest model that had arrived",
            )

    def _require_all_partners(self, events: Sequence[tuple[list[int], list[int]]]) -> None:
        for worker, (_, partners) in enumerate(events):
            unused = sorted(self._neighbours(worker) - set(partners))
            require(not unused, f"worker {worker} never chose its neighbours {unused}")
