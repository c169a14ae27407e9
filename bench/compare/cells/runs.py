"""The step-size sweep of each cell (synchronization x architecture), scored by time to a target.

All algorithms have the same stragglers and the same number of steps per worker. An asynchronous run
ends when its fastest worker has taken that many, so that the slowest does not finish alone.
"""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from functools import cached_property
from math import inf, isfinite

from bench.compare.cells import CELLS, Cell
from bench.harness.jobs import Job, Outcome, Outcomes
from bench.harness.sweep import Sweep, cached_problem, require_stragglers
from bench.harness.targets import Target, cost_to_target
from bench.harness.variants import STEP_SIZE_GRIDS, VariantSpec
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.stragglers import completed_rounds, parse
from mpiddl.synchronization import rounds_in
from mpiddl.train import Run

SNAPSHOTS = 60  # approximate maximum per run; sets the time resolution
PROBLEM = "breast_cancer"


@dataclass(frozen=True)
class CellAlgorithm:
    """One algorithm of one cell; its `spec` has no optimizer."""

    cell: Cell
    name: str
    spec: VariantSpec


@dataclass(frozen=True)
class CellTuning:
    """The target, and the step size with which each algorithm reaches it fastest."""

    target: Target
    step_sizes: Mapping[CellAlgorithm, float]


@dataclass(frozen=True)
class CellSettings:
    """The configuration common to all cells."""

    network: Network
    problem: str = PROBLEM
    workers: int = 8  # excluding servers
    steps: int = 96  # gradients per worker
    grid: tuple[float, ...] = STEP_SIZE_GRIDS[PROBLEM]  # step sizes to try, increasing
    seed: int = 0  # the first one, which is used to tune step sizes
    seeds: int = 3
    stragglers: str = "slow:1e-3,factor=4"


class CellSweep:
    """All runs of one setting, by cell. `left_out` has the reason for each that cannot be run."""

    def __init__(self, setting: CellSettings) -> None:
        self.setting = setting
        self.algorithms: list[CellAlgorithm] = []
        self.left_out: dict[CellAlgorithm, str] = {}
        require_stragglers(setting.stragglers, setting.workers)
        for cell, variants in CELLS.items():
            for name, variant in variants.items():
                algorithm = CellAlgorithm(cell, name, VariantSpec(f"{variant} / identity / whole"))
                try:
                    run = self.run(algorithm, setting.grid[0], setting.seed)
                    run.check(run.ranks)
                    self.algorithms.append(algorithm)
                except ConfigurationError as error:
                    self.left_out[algorithm] = str(error)

    def run(self, algorithm: CellAlgorithm, step_size: float, seed: int) -> Run:
        """Return one run."""
        setting = self.setting
        variant = algorithm.spec.variant(step_size)
        compute_times = parse(setting.stragglers, seed)

        rounds_per_worker = None
        rounds = rounds_in(variant.sync, setting.steps)
        if rounds and variant.sync.staleness == inf:
            steps = [variant.sync.steps(index) for index in range(rounds)]
            rounds_per_worker = completed_rounds(compute_times, setting.workers, steps)

        problem = cached_problem(setting.problem, setting.workers, seed)
        eval_every = -(-rounds // SNAPSHOTS)
        return Run(
            variant, problem, rounds, eval_every, compute_times, rounds_per_worker=rounds_per_worker
        )

    def _key(self, algorithm: CellAlgorithm, step_size: float, seed: int) -> Hashable:
        return "cells", self.setting, algorithm, step_size, seed

    @property
    def _sweep(self) -> Sweep[CellAlgorithm, float]:
        grid = self.setting.grid
        network = self.setting.network
        return Sweep(self.algorithms, lambda _: grid, self.seeds, self._key, self.run, network)

    @cached_property
    def seeds(self) -> range:
        """The seeds of the final runs."""
        return range(self.setting.seed, self.setting.seed + self.setting.seeds)

    def tuning_jobs(self) -> list[Job]:
        """Return the tuning runs: every algorithm with every step size."""
        return self._sweep.tuning_jobs()

    def _target(self, outcomes: Outcomes, given_target: float | None) -> Target:
        if given_target is not None:
            return Target(given_target, "given")
        baseline = self.algorithms[0]
        setting = self.setting
        gaps = [
            _gap_halfway(outcomes[self._key(baseline, step_size, setting.seed)])
            for step_size in setting.grid
        ]
        if not isfinite(min(gaps)):
            raise ConfigurationError(
                f"{baseline.name} diverges with every step size in {setting.grid}: specify a "
                "target or smaller step sizes"
            )
        return Target(min(gaps), f"the best value of {baseline.name} after half of its steps")

    def choose(self, outcomes: Outcomes, given_target: float | None) -> CellTuning:
        """Return the target (derived from S-SGD unless given) and the best step sizes."""
        target = self._target(outcomes, given_target)

        def time_then_loss(_: CellAlgorithm, outcome: Outcome) -> tuple[float, float]:
            cost = None if outcome.diverged else cost_to_target([outcome], target)
            final_loss = float(outcome.curve["loss"][-1])
            return cost.seconds if cost else inf, final_loss if isfinite(final_loss) else inf

        return CellTuning(target, self._sweep.choose(outcomes, time_then_loss))

    def final_jobs(self, choice: CellTuning) -> list[Job]:
        """Return the final runs: the best step sizes with every seed."""
        return self._sweep.final_jobs(choice.step_sizes)

    def outcomes(
        self, choice: CellTuning, outcomes: Outcomes
    ) -> dict[CellAlgorithm, list[Outcome]]:
        """Return the outcomes of each algorithm's final runs, one per seed."""
        return self._sweep.outcomes(choice.step_sizes, outcomes)


def _gap_halfway(outcome: Outcome) -> float:
    curve = outcome.curve
    f_star = outcome.job.run.problem.constants.f_star or 0.0
    row = int((curve["clock"] >= curve["clock"][-1] / 2).argmax())
    return inf if outcome.diverged else float(curve["loss"][row]) - f_star
