"""Step-size sweeps: tune each variant on one seed, then repeat its best run with every seed.

`Sweep` is the procedure, with the score as an argument. `TunedTable` scores by the late training
loss; the commands `cells`, `compressors` and `sweep` by the time to a target, the loss within a
byte budget and the final loss.
"""

from collections.abc import Callable, Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, partial
from math import inf, isfinite, lcm
from typing import Generic, TypeVar

from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.variants import VariantSpec
from mpiddl import stragglers
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem, problem
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run

SNAPSHOTS = 16  # approximate maximum per run
MAX_SNAPSHOT_VALUES = 3 << 18  # per run, approximately; one process holds them all
MAX_COMMON_PERIOD = 1_000_000  # steps; as many as --steps accepts

StepSizes = Mapping[VariantSpec, float | None]  # each variant's step size; None if it sets its own
V = TypeVar("V")  # a variant to tune
C = TypeVar("C")  # a candidate setting, usually a step size


@cache
def cached_problem(name: str, workers: int, seed: int) -> Problem:
    """Return the named problem, cached so that all runs share it."""
    return problem(name, workers, seed)


def require_stragglers(text: str, workers: int) -> None:
    """Raise ConfigurationError if the straggler model or its worker index is invalid."""
    slow = getattr(stragglers.parse(text, 0).model, "worker", 0)
    if slow >= workers:
        raise ConfigurationError(
            f"{text} slows down worker {slow}, but there are {workers} workers: choose a worker "
            f"from 0 to {workers - 1}"
        )


def round_up(steps: int, specs: Sequence[VariantSpec]) -> int:
    """Round `steps` up to a multiple of every variant's period."""
    periods = sorted({spec.parsed.sync.period for spec in specs})
    period = lcm(*periods)
    if period > max(MAX_COMMON_PERIOD, steps, *periods):
        raise ConfigurationError(
            f"all rows take the same steps in whole rounds, which for the periods "
            f"{', '.join(map(str, periods))} would be {period:,}: use periods that divide each "
            "other, such as 2, 4 and 8, or several runs"
        )
    return -(-steps // period) * period


def final_gap(outcome: Outcome) -> float:
    """Return f(xbar) - f* at the end of a run; f itself if f* is unknown, inf if it diverged."""
    value = float(outcome.curve["loss"][-1]) - (outcome.job.run.problem.constants.f_star or 0.0)
    return value if isfinite(value) and not outcome.diverged else inf


@dataclass(frozen=True)
class Sweep(Generic[V, C]):
    """A grid search for the best candidate of each variant.

    Run `tuning_jobs`, pass their outcomes to `choose`, run `final_jobs`, and read `outcomes`.
    """

    variants: Collection[V]
    candidates: Callable[[V], Sequence[C]]
    seeds: range  # of the final runs; the first is used for tuning
    key: Callable[[V, C, int], Hashable]  # of (variant, candidate, seed), like `run`
    run: Callable[[V, C, int], Run]
    network: Network | None = None  # simulated; None makes communication instantaneous

    def _job(self, variant: V, candidate: C, seed: int, mpi: bool = False) -> Job:
        key = self.key(variant, candidate, seed)
        run = self.run(variant, candidate, seed)
        return Job(key, run, mpi=mpi, network=self.network)

    def tuning_jobs(self) -> list[Job]:
        """Return the simulated tuning runs: every candidate with the first seed."""
        return [
            self._job(variant, candidate, self.seeds.start)
            for variant in self.variants
            for candidate in self.candidates(variant)
        ]

    def choose(
        self, outcomes: Outcomes, score: Callable[[V, Outcome], float | tuple[float, ...]]
    ) -> dict[V, C]:
        """Return each variant's candidate with the lowest `score(variant, outcome)`.

        Ties go to the earlier candidate. The score must not be NaN; use inf for a diverged run.
        """

        def score_of(variant: V, candidate: C) -> float | tuple[float, ...]:
            return score(variant, outcomes[self.key(variant, candidate, self.seeds.start)])

        return {
            spec: min(self.candidates(spec), key=partial(score_of, spec)) for spec in self.variants
        }

    def final_jobs(self, choice: Mapping[V, C], *, mpi: bool = False) -> list[Job]:
        """Return the chosen runs with every seed; with `mpi`, the first also runs under MPI."""
        return [
            self._job(variant, candidate, seed, mpi and seed == self.seeds.start)
            for variant, candidate in choice.items()
            for seed in self.seeds
        ]

    def outcomes(self, choice: Mapping[V, C], outcomes: Outcomes) -> dict[V, list[Outcome]]:
        """Return the outcomes of each variant's final runs, one per seed."""
        return {
            variant: [outcomes[self.key(variant, candidate, seed)] for seed in self.seeds]
            for variant, candidate in choice.items()
        }


@dataclass(frozen=True)
class TableSettings:
    """The configuration common to all runs of a table."""

    ranks: int  # including servers
    seed: int  # the first one, which is used to tune step sizes
    seeds: int
    network: Network
    compute: float  # simulated seconds per gradient


class TunedTable:
    """The runs of a table of variants on the problem `name`.

    All variants are tuned in the simulator with the same noise, initial model, increasing `grid` of
    step sizes and `steps` gradients per worker, a multiple of every period. The best step size then
    runs under MPI, and is simulated with more seeds for confidence intervals.
    """

    def __init__(
        self,
        name: str,
        specs: Sequence[VariantSpec],
        steps: int,
        grid: tuple[float, ...],
        settings: TableSettings,
    ) -> None:
        self.name = name
        self.specs = tuple(specs)
        self.steps = steps
        self.grid = grid
        self.settings = settings

    def problem(self, spec: VariantSpec | None = None, seed: int | None = None) -> Problem:
        """Return the problem for the workers of `spec`; by default every rank is a worker."""
        servers = spec.parsed.architecture.servers if spec else 0
        seed = self.settings.seed if seed is None else seed
        return cached_problem(self.name, self.settings.ranks - servers, seed)

    def run(self, spec: VariantSpec, step_size: float | None, seed: int) -> Run:
        """Return one run."""
        variant = spec.variant(step_size)
        instance = self.problem(spec, seed)
        rounds = rounds_in(variant.sync, self.steps)
        snapshot_values = instance.layout.size * self.settings.ranks
        snapshots = max(2, min(SNAPSHOTS, MAX_SNAPSHOT_VALUES // snapshot_values))
        return Run(variant, instance, rounds, -(-rounds // snapshots), self.settings.compute)

    def key(self, spec: VariantSpec, step_size: float | None, seed: int) -> Hashable:
        """Return the job key of one run."""
        return "table", self.name, spec, step_size, seed

    @property
    def _sweep(self) -> Sweep[VariantSpec, float | None]:
        steps = partial(VariantSpec.step_sizes, grid=self.grid)
        return Sweep(self.specs, steps, self.seeds, self.key, self.run, self.settings.network)

    def unsupported(self) -> Iterator[tuple[VariantSpec, str]]:
        """Yield each variant that cannot run on these ranks, with the reason; deterministic."""
        for spec in self.specs:
            try:
                servers = spec.parsed.architecture.servers
                if servers < self.settings.ranks:
                    spec.parsed.check(self.problem(spec), self.settings.ranks)
                else:
                    remedy = f"start more than {servers} ranks, or use 'ps' for colocated servers"
                    yield spec, f"{servers} servers leave no rank for a worker: {remedy}"
            except ConfigurationError as error:
                yield spec, str(error)

    def tuning_jobs(self) -> list[Job]:
        """Return the simulated tuning runs: every variant with every step size."""
        return self._sweep.tuning_jobs()

    def choose(self, outcomes: Outcomes) -> StepSizes:
        """Return each variant's step size with the lowest mean loss in the run's last eighth."""

        def late_loss(_: VariantSpec, outcome: Outcome) -> float:
            losses = outcome.curve["loss"]
            late = losses[7 * len(losses) // 8 :]
            return inf if final_gap(outcome) == inf else float(late.mean())

        return self._sweep.choose(outcomes, late_loss)

    @property
    def seeds(self) -> range:
        """The seeds of the final runs."""
        return range(self.settings.seed, self.settings.seed + self.settings.seeds)

    def final_jobs(self, choice: StepSizes) -> list[Job]:
        """Return the final runs: every seed is simulated, and the first also runs under MPI."""
        return self._sweep.final_jobs({spec: choice[spec] for spec in self.specs}, mpi=True)
