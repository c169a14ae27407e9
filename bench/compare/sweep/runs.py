"""The simulations of a sweep.

The batch size per worker and the number of epochs are fixed, so twice the workers take half the
steps. Step sizes are selected by the final training loss; the test set takes no part in that.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, groupby, product
from math import ceil, inf, isfinite
from operator import attrgetter
from typing import cast

from bench.compare.sweep.options import PROBLEMS, VARIANTS, SweepOptions
from bench.compare.sweep.problems import FactoryError, ProblemFactory
from bench.compare.sweep.recipes import ScalableSpec
from bench.harness.jobs import Job, Outcome
from bench.harness.sweep import Sweep, require_stragglers, round_up
from bench.harness.variants import (
    VariantSpec,
    parsable_text,
    parse_spec,
    resolve_auto_density,
    step_size_grid,
)
from bench.options.values import MAX_STEPS
from bench.output.schema import TEST_ACCURACY
from mpiddl import stragglers
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.problems import Problem
from mpiddl.runtime.agreement import digest
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run
from mpiddl.variant import split

# Three step sizes around the best one, which keeps the default sweep short.
GRIDS = {"digits_cnn": (0.6, 2.0, 6.0), "hamlet_lstm": (2.5, 8.0, 25.0)}


@dataclass(frozen=True)
class SweepCase:
    """One algorithm in one setting; each worker computes `steps` gradients."""

    problem: str
    sharding: str
    workers: int
    name: str
    spec: VariantSpec
    steps: int


Choice = Mapping[SweepCase, float | None]  # the selected step sizes; None if a variant has its own


def final_loss(outcome: Outcome) -> float:
    """Return the training loss at the end of a run, or inf if it diverged."""
    loss = float(outcome.curve["loss"][-1])
    return loss if isfinite(loss) and not outcome.diverged else inf


class SweepExperiment:
    """The cases that `options` ask for, and their step-size search `sweep`.

    `left_out` says why others cannot run. A requested variant that can never run is an error.
    """

    def __init__(self, options: SweepOptions, network: Network) -> None:
        self.options = options
        self.network = network
        self.epochs = options.epochs or (1 if options.quick else 5)
        worker_counts = options.worker_counts or ((4, 8) if options.quick else (4, 8, 16, 32))
        repetitions = options.repetitions or (1 if options.quick else 2)
        require_stragglers(options.stragglers, min(worker_counts))

        defaults = {parse_spec(text): name for name, text in VARIANTS.items()}
        self.names = {spec: spec.name for spec in options.variant_specs} or defaults
        if options.scales and not any(isinstance(spec, ScalableSpec) for spec in self.names):
            raise ConfigurationError(
                "--scales multiplies a variant's own step size, and none has one: use --grid, a "
                "recipe such as recipe:qsgd, or an optimizer as in bsp/momentum:0.1"
            )

        self.factories: dict[str, ProblemFactory] = {}
        self.train_sizes: dict[str, int] = {}
        self.grids: dict[str, tuple[float, ...]] = {}
        for name in options.problems or PROBLEMS:
            factory = self._factory(name, min(worker_counts))
            if (
                factory.metric == TEST_ACCURACY
                and options.target is not None
                and not 0 < options.target <= 1
            ):
                raise ConfigurationError(
                    f"--target: expected an accuracy of at most 1 and above 0, "
                    f"got {options.target:g}"
                )
            self.factories[name] = factory
            self.train_sizes[name] = factory.train_size
            self.grids[name] = options.grid or GRIDS.get(name) or step_size_grid(factory.example)

        cases, self.left_out = self._cases(worker_counts)
        self.sweep = Sweep(
            variants=cases,
            candidates=self._step_sizes,
            seeds=range(options.seed, options.seed + repetitions),
            key=lambda case, step_size, seed: (case, step_size, seed),
            run=self._run,
            network=network,
        )

    def _factory(self, name: str, workers: int) -> ProblemFactory:
        try:
            return ProblemFactory(name, self.options.batch)
        except ConfigurationError:
            # It may have a fixed partition, or a sampler that allows no shards.
            for sharding in self.options.shardings:
                with suppress(ConfigurationError):
                    return ProblemFactory(name, self.options.batch, sharding, workers)
            raise

    def possible_jobs(self, case: SweepCase) -> list[Job]:
        """Return the jobs of `case` for every step size and seed."""
        jobs = []
        for step_size in self._step_sizes(case):
            jobs += self.sweep.final_jobs({case: step_size})
        return jobs

    def _cases(self, worker_counts: Sequence[int]) -> tuple[list[SweepCase], list[str]]:
        """Return the cases that can run, and why the others cannot."""
        cases: list[SweepCase] = []
        refused: dict[tuple[str, str], list[str]] = {}  # variants, by the setting and the reason
        settings = product(self.factories, self.options.shardings, self.names, worker_counts)
        for problem, sharding, spec, workers in settings:
            try:
                cases.append(self._case(problem, sharding, workers, spec))
            except FactoryError:
                raise
            except ConfigurationError as error:
                setting = f"{problem}, {sharding} shards, {workers} workers"
                refused.setdefault((setting, str(error)), []).append(self.names[spec])

        running = {case.name for case in cases}
        left_out = []
        for (setting, reason), names in refused.items():
            if not running or (self.options.variant_specs and not running.issuperset(names)):
                raise ConfigurationError(reason)
            left_out.append(f"{setting} ({', '.join(names)}): {reason}")
        return self._without_repeated_shards(cases), left_out

    def _used_shards(self, case: SweepCase) -> object:
        """Return the --sharding of `case`, or what the factory uses instead."""
        instance = self.factories[case.problem].build(
            case.sharding, case.workers, self.options.seed
        )
        used = instance.options.get("sharding", case.sharding)
        return case.sharding if isinstance(used, str) and used != "replicated" else used

    def _without_repeated_shards(self, cases: Sequence[SweepCase]) -> list[SweepCase]:
        """Leave out each --sharding for which the factory makes the same shards as for another."""
        tables: dict[tuple[str, str], list[SweepCase]] = {}
        for (problem, _), group in groupby(cases, attrgetter("problem", "sharding")):
            table = list(group)
            shards = {case.workers: self._used_shards(case) for case in table}
            tables.setdefault((problem, digest(shards)), table)
        return list(chain(*tables.values()))

    def shards_name(self, case: SweepCase) -> str:
        """Return the name of the shards that `case` really trains on."""
        if isinstance(used := self._used_shards(case), str):
            return used
        asked = {other.sharding for other in self.sweep.variants if other.problem == case.problem}
        return "own shards" if len(asked) == 1 else f"own shards for {case.sharding}"

    def _case(self, problem: str, sharding: str, workers: int, requested: VariantSpec) -> SweepCase:
        """Return one case; raise ConfigurationError if it cannot run."""
        seed = self.options.seed
        steps = self._steps(problem, workers)

        instance = cast(Problem, self.factories[problem].build(sharding, workers, seed))
        gradient_seconds = stragglers.parse(self.options.stragglers, seed).model.mean
        (spec,) = resolve_auto_density([requested], instance, gradient_seconds, self.network)
        case = SweepCase(problem, sharding, workers, self.names[requested], spec, steps)

        run = self._run(case, self._step_sizes(case)[0], seed)
        run.check(run.ranks)
        return case

    def _steps(self, problem: str, workers: int) -> int:
        """Return the gradients per worker: the epochs, in whole rounds of every variant."""
        samples = self.train_sizes[problem]
        if max(workers, self.options.batch) > samples:
            raise ConfigurationError(
                f"{problem} has only {samples} samples: --workers and --batch must not exceed that"
            )

        gradients = self.epochs * samples / (workers * self.options.batch)
        if gradients > MAX_STEPS:
            raise ConfigurationError(
                f"{self.epochs:g} epochs exceed {MAX_STEPS:,} gradients per worker: lower --epochs"
            )

        parsable = [VariantSpec(parsable_text(split(spec.text))) for spec in self.names]
        return round_up(ceil(gradients), parsable)

    def _step_sizes(self, case: SweepCase) -> tuple[float | None, ...]:
        if self.options.scales and isinstance(case.spec, ScalableSpec):
            return case.spec.scaled_step_sizes(self.options.scales)
        return case.spec.step_sizes(self.grids[case.problem])

    def _run(self, case: SweepCase, step_size: float | None, seed: int) -> Run:
        variant = case.spec.variant(step_size)
        instance = self.factories[case.problem].build(case.sharding, case.workers, seed)
        rounds = rounds_in(variant.sync, case.steps)
        return Run(
            variant,
            cast(Problem, instance),
            rounds,
            eval_every=ceil(rounds / self.options.snapshots),
            compute_seconds=stragglers.parse(self.options.stragglers, seed),
        )
