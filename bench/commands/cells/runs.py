"""The step-size sweep of the twelve cells, scored by time to a target loss.

All algorithms have the same stragglers and the same number of steps per worker. An asynchronous run
ends when its fastest worker has taken that many, so that the slowest does not finish alone.

A cell is one of four synchronization modes on one of three architectures.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from dataclasses import dataclass
from functools import cached_property
from math import inf, isfinite

from bench.commands.cells import CELLS, Cell
from bench.harness.jobs import Found, Job, Outcome
from bench.harness.sweep import Sweep, learnt, require_stragglers
from bench.harness.targets import Target, reached
from bench.harness.variants import GRIDS, Entry
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError
from mpiddl.stragglers import ends, parse
from mpiddl.synchronization import clocks_of
from mpiddl.train import Run

SNAPSHOTS = 60  # approximate maximum per run; sets the time resolution
PROBLEM = "breast_cancer"


@dataclass(frozen=True)
class Algorithm:
    """One algorithm of one cell; `entry` is its variant without the optimizer."""

    cell: Cell
    name: str
    entry: Entry


@dataclass(frozen=True)
class Choice:
    """The target, and the step size with which each algorithm reaches it fastest."""

    target: Target
    steps: Mapping[Algorithm, float]


@dataclass(frozen=True)
class Setting:
    """The configuration common to all cells.

    Parameters
    ----------
    network : Network
        The simulated network.
    problem : str
        The name of the problem.
    workers : int
        Number of workers, excluding servers.
    steps : int
        Gradients per worker.
    grid : tuple of float
        Step sizes to try, increasing.
    seed, seeds : int
        The first seed, used to tune step sizes, and the number of seeds.
    stragglers : str
        The model of compute times; see `mpiddl.stragglers`.
    """

    network: Network
    problem: str = PROBLEM
    workers: int = 8
    steps: int = 96
    grid: tuple[float, ...] = GRIDS[PROBLEM]
    seed: int = 0
    seeds: int = 3
    stragglers: str = "slow:1e-3,factor=4"


class Cells:
    """All runs of one setting.

    Parameters
    ----------
    setting : Setting
        The common configuration.

    Attributes
    ----------
    wanted : list of Algorithm
        The algorithms to run, ordered by cell.
    left_out : dict
        The algorithms that cannot run with this number of workers and steps, with the reason.

    Raises
    ------
    ConfigurationError
        If the straggler model is invalid.
    """

    def __init__(self, setting: Setting) -> None:
        self.setting = setting
        self.wanted: list[Algorithm] = []
        self.left_out: dict[Algorithm, str] = {}
        require_stragglers(setting.stragglers, setting.workers)
        for cell, lines in CELLS.items():
            for name, line in lines.items():
                algorithm = Algorithm(cell, name, Entry(f"{line} / identity / whole"))
                try:
                    run = self.run(algorithm, setting.grid[0], setting.seed)
                    run.check(run.ranks)
                    self.wanted.append(algorithm)
                except ConfigurationError as error:
                    self.left_out[algorithm] = str(error)

    def run(self, algorithm: Algorithm, gam: float, seed: int) -> Run:
        """Return one run."""
        setting, variant = self.setting, algorithm.entry.variant(gam)  # gam: the step size
        compute_times, last_rounds = parse(setting.stragglers, seed), None
        rounds = clocks_of(variant.sync, setting.steps)
        if rounds and variant.sync.staleness == inf:
            steps = [variant.sync.steps(index) for index in range(rounds)]
            last_rounds = ends(compute_times, setting.workers, steps)
        # learnt: the named problem, cached
        problem = learnt(setting.problem, setting.workers, seed)
        return Run(
            variant, problem, rounds, -(-rounds // SNAPSHOTS), compute_times, ends=last_rounds
        )

    def _key(self, algorithm: Algorithm, gam: float, seed: int) -> Hashable:
        return "cells", self.setting, algorithm, gam, seed

    @property
    def _sweep(self) -> Sweep[Algorithm, float]:
        grid, network = self.setting.grid, self.setting.network
        return Sweep(self.wanted, lambda _: grid, self.seeds, self._key, self.run, network)

    @cached_property
    def seeds(self) -> range:
        """The seeds of the final runs."""
        return range(self.setting.seed, self.setting.seed + self.setting.seeds)

    def trials(self) -> list[Job]:
        """Return the tuning runs: every algorithm with every step size."""
        return self._sweep.trials()

    def _target(self, found: Found, given: float | None) -> Target:
        if given is not None:
            return Target(given, "given")
        baseline, setting = self.wanted[0], self.setting
        halves = [
            _gap_halfway(found[self._key(baseline, gam, setting.seed)]) for gam in setting.grid
        ]
        if not isfinite(min(halves)):
            raise ConfigurationError(
                f"{baseline.name} diverges with every step size in {setting.grid}: specify a "
                "target or smaller step sizes"
            )
        return Target(min(halves), f"the best value of {baseline.name} after half of its steps")

    def choose(self, found: Found, given: float | None) -> Choice:
        """Return the target (`given`, or derived from S-SGD) and the best step sizes.

        Raises
        ------
        ConfigurationError
            If no target is given and S-SGD diverges with every step size.
        """
        target = self._target(found, given)

        def time_then_loss(_: Algorithm, outcome: Outcome) -> tuple[float, float]:
            cost = None if outcome.diverged else reached([outcome], target)
            final_loss = float(outcome.curve["loss"][-1])
            return cost.seconds if cost else inf, final_loss if isfinite(final_loss) else inf

        return Choice(target, self._sweep.choose(found, time_then_loss))

    def finals(self, choice: Choice) -> list[Job]:
        """Return the final runs: the best step sizes with every seed."""
        return self._sweep.finals(choice.steps)

    def outcomes(self, choice: Choice, found: Found) -> dict[Algorithm, list[Outcome]]:
        """Return the outcomes of each algorithm's final runs, one per seed."""
        return self._sweep.outcomes(choice.steps, found)


def _gap_halfway(outcome: Outcome) -> float:
    """Return f - f* after half of the rounds."""
    curve, f_star = outcome.curve, outcome.job.run.problem.constants.f_star or 0.0
    row = int((curve["clock"] >= curve["clock"][-1] / 2).argmax())
    return inf if outcome.diverged else float(curve["loss"][row]) - f_star
