"""Claims: falsifiable statements, each with the runs that test it and a pass criterion.

A claim lists the runs it needs (`jobs`, on every rank) and evaluates their outcomes (`judge`, on
rank 0, the only rank that imports SymPy and SciPy). The predicted and the executed configuration
are set separately, so a test can make them disagree: every claim has such a negative control.
The "Broken if" header of each module names the defects that make its claim fail.

The headers use the symbols of `theory.symbols`: n workers, T steps, H local steps, staleness s,
step size gam, gradient variance sigma2, heterogeneity zeta2. In a curve, "distance2" is
|x - x*|^2, and "consensus2" the workers' mean squared distance from their average xbar.

`python -m mpiddl bench list` prints the statement of every claim.

Many `judge` methods also have a *control*: the same test on a case that must fail it, such as top-k
without error feedback. `require_control_fails` then lets the claim hold only if it does fail.

Most modules register a claim. The others serve several: judge.py has the tests, critical.py finds
critical values, wrappers.py has problems, and the folder `exact` has exact moments.
"""

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal, Protocol

import numpy as np

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.judge import Verdict
from bench.perfmodel.cluster import NETWORKS
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network
from mpiddl.problems import Problem
from mpiddl.registry import Registry
from mpiddl.train import Run
from mpiddl.variant import Variant
from mpiddl_extras.experiments.judge import Subject, check_bound
lazy from theory.catalogue import THEOREMS
lazy from theory.testbed import Quadratic
lazy from theory.testbed.exact.delays import second_moments
lazy from theory.theorem import Theorem

DEFAULT_WORKERS = 8


@dataclass(frozen=True)
class ClaimBudget:
    """The resources available to a claim."""

    ranks: int  # runs that need more are only simulated, and reported as such
    seeds: int  # all are simulated; the first also runs under MPI
    seed: int  # the first one
    network: Network = NETWORKS["10gbe"].network  # for claims about time
    quick: bool = False  # whether expensive claims use fewer and smaller runs

    @property
    def all_seeds(self) -> range:
        """The seeds of the repetitions."""
        return range(self.seed, self.seed + self.seeds)

    def workers(self, min_ranks: int) -> int:
        """Return one worker per rank (at most 8 in quick mode), or 8 if there are too few.

        Runs that use only some ranks, such as 8 of 32, execute concurrently.
        """
        if self.ranks < min_ranks:
            return DEFAULT_WORKERS
        return min(self.ranks, DEFAULT_WORKERS) if self.quick else self.ranks

    def job(self, key: Hashable, run: Run, *, traced: bool = False) -> Job:
        """Return `run` as a job; the first seed also runs under MPI if there are enough ranks."""
        under_mpi = run.problem.seed == self.seed and run.ranks <= self.ranks
        return Job(key, run, traced, under_mpi)

    def seed_jobs(
        self,
        key: tuple[Hashable, ...],
        variant: str,
        problem: Callable[[int], Problem],
        rounds: int,
        eval_every: int | None = 1,
        *,
        traced: bool = False,
    ) -> list[Job]:
        """Return a job `(*key, seed)` that trains on `problem(seed)`, for every seed."""
        runs = {s: make_run(variant, problem(s), rounds, eval_every) for s in self.all_seeds}
        return [self.job((*key, seed), run, traced=traced) for seed, run in runs.items()]

    def seed_outcomes(self, outcomes: Outcomes, *key: Hashable) -> list[Outcome]:
        """Return the outcomes of the jobs `(*key, seed)`, for every seed."""
        return [outcomes[*key, seed] for seed in self.all_seeds]

    def describe(self, ranks: int) -> str:
        """Describe the seeds of a run on `ranks` ranks, and whether one ran under MPI."""
        where = "1 under MPI" if ranks <= self.ranks else "simulated"
        return f"{self.seeds} seeds, {where}"


class Claim(Protocol):
    """The interface of a claim."""

    @property
    def subject(self) -> Subject:
        """The statement and the theorem behind it."""

    def jobs(self, budget: ClaimBudget) -> Sequence[Job]:
        """Return the required runs, identical on all ranks; none if it inspects other claims'."""
        return ()

    def judge(self, outcomes: Outcomes, budget: ClaimBudget) -> Verdict:
        """Evaluate the claim on rank 0, given the outcomes of all jobs by key."""


claims: Registry[Claim] = Registry("mpiddl_extras.experiments", "claim")


def register[C: Claim](name: str) -> Callable[[type[C]], type[C]]:
    """Return a class decorator that adds the claim to `claims`, with its default settings."""

    def add(cls: type[C]) -> type[C]:
        claims.register(name)(cls())
        return cls

    return add


def make_run(
    text: str, problem: Problem, rounds: int, eval_every: int | None = 1, **more: Any
) -> Run:
    """Return a run of the variant string `text`, by default with a snapshot after every round."""
    return Run(Variant.parse(text), problem, rounds, eval_every, **more)


def loss_gaps(outcome: Outcome) -> Array:
    """Return f - f* at every snapshot."""
    return outcome.curve["loss"] - (outcome.job.run.problem.constants.f_star or 0.0)


def find_theorem(name: str) -> Theorem:
    """Return a theorem of the catalogue, which imports SymPy; for rank 0."""
    return THEOREMS[name]


def rate_exponent(theorem: Theorem, symbol: Literal["T", "n"]) -> float:
    """Return the exponent of `symbol` in the theorem's bound at its tuned step size."""
    assert theorem.tuned is not None
    return float(theorem.tuned.rate_T if symbol == "T" else theorem.tuned.rate_n)


def delayed_errors(
    read_at: Array, step_size: float, d: int, sigma2: float, radius: float = 0.0
) -> Array:
    """Return the exact E|x_t|^2, (T + 1,), of SGD on |x|^2 / 2 from |x_0| = `radius`.

    Step t applies a gradient that was evaluated at iterate `read_at[t]`.
    """
    objective = Quadratic(1, d, 1.0, sigma2, 0.0, radius, np.ones(d))
    moments = second_moments(read_at, np.full(len(read_at), step_size), objective)
    return np.asarray(moments.squares.sum(axis=1))


def check_ratio(
    subject: Subject,
    measured: Sequence[float],
    baseline: Sequence[float],
    limit: float,
    *,
    exact: bool = False,
) -> Verdict:
    """Test E[measured] / E[baseline] <= `limit`. The verdict shows that ratio and the limit."""
    verdict = check_bound(subject, measured, [limit * value for value in baseline], exact=exact)
    return replace(
        verdict,
        predicted=limit,
        measured=limit * verdict.measured,
        low=limit * verdict.low,
        high=limit * verdict.high,
    )


def verdicts(names: Iterable[str], outcomes: Outcomes, budget: ClaimBudget) -> Iterator[Verdict]:
    """Evaluate the named claims on rank 0."""
    for name in names:
        yield replace(claims[name].judge(outcomes, budget), name=name)
