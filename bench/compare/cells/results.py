"""The result of each algorithm, and the best of each cell (synchronization x architecture)."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from math import inf, isfinite
from typing import Any

import numpy as np

from bench.compare.cells import Cell
from bench.compare.cells.runs import CellAlgorithm, CellSweep, CellTuning
from bench.harness.jobs import Outcome, Outcomes
from bench.harness.targets import Target, TargetCost, cost_to_target
from bench.output.schema import ARCHITECTURES, SYNCHRONIZATIONS, CellCurve, CellRecord


@dataclass(frozen=True)
class AlgorithmResult:
    """One algorithm with its best step size."""

    algorithm: CellAlgorithm
    step_size: float
    runs: Sequence[Outcome]  # one per seed
    cost: TargetCost | None  # None if the mean curve does not reach the target

    @property
    def status(self) -> str:
        """The status: "reached", "not reached" or "diverged"."""
        if any(run.diverged for run in self.runs):
            return "diverged"
        return "reached" if self.cost else "not reached"

    @property
    def loss(self) -> float:
        """The final loss, averaged over seeds; not finite if a run diverged."""
        return float(np.mean([run.curve["loss"][-1] for run in self.runs]))

    @property
    def gap(self) -> float:
        """The final suboptimality f - f*."""
        return self.loss - (self.f_star or 0.0)

    @property
    def f_star(self) -> float | None:
        """The minimum of the objective, or None if unknown."""
        return self.runs[0].job.run.problem.constants.f_star

    @property
    def sort_key(self) -> tuple[float, float]:
        """Time to target, then final loss."""
        return self.cost.seconds if self.cost else inf, self.loss if isfinite(self.loss) else inf

    def as_dict(self, best: bool, setting: str) -> dict[str, Any]:
        """Return the record for cells.json; `best` marks the best algorithm of its cell."""
        sync, architecture = self.algorithm.cell
        diverged = self.status == "diverged"
        curve = CellCurve(
            seconds=self._mean("seconds"), bytes=self._mean("bytes"), loss=self._mean("loss")
        )

        record = CellRecord(
            synchronization=SYNCHRONIZATIONS[sync],
            architecture=ARCHITECTURES[architecture],
            algorithm=self.algorithm.name,
            variant=str(self.algorithm.spec.variant(self.step_size)),
            seconds_to_target=self.cost.seconds if self.cost else None,
            bytes_to_target=self.cost.bytes if self.cost else None,
            final_loss=None if diverged else self.loss,
            outcome=self.status,
            best_of_cell=best,
            setting=setting,
            f_star=self.f_star,
            curve=curve,
        )
        return asdict(record)

    def _mean(self, column: str) -> list[float | None]:
        with np.errstate(invalid="ignore", over="ignore"):  # a run may have diverged
            mean = np.mean([run.curve[column] for run in self.runs], axis=0)
        return [float(value) if isfinite(value) else None for value in mean]


class CellResults:
    """The results of all cells, on the network named `network`."""

    def __init__(
        self, cells: CellSweep, choice: CellTuning, outcomes: Outcomes, network: str
    ) -> None:
        self.cells = cells
        self.choice = choice
        self.network = network

        self.all: list[AlgorithmResult] = []
        for algorithm, runs in cells.outcomes(choice, outcomes).items():
            cost = _cost_to_target(runs, choice.target)
            self.all.append(AlgorithmResult(algorithm, choice.step_sizes[algorithm], runs, cost))

    @property
    def best(self) -> Mapping[Cell, AlgorithmResult]:
        """The fastest result of each cell, or its lowest loss if none reaches the target."""
        best: dict[Cell, AlgorithmResult] = {}
        for result in sorted(self.all, key=lambda result: result.sort_key):
            best.setdefault(result.algorithm.cell, result)
        return best

    @property
    def description(self) -> str:
        """The common settings and the target, in words."""
        setting = self.cells.setting
        target = self.choice.target
        return (
            f"{setting.problem}: {setting.workers} workers, {setting.steps} gradients each; "
            f"seconds per gradient: {setting.stragglers}; network {self.network}; "
            f"{setting.seeds} seeds; target: f - f* = {target.value:.3g}, {target.description}"
        )

    def contents(self) -> list[dict[str, Any]]:
        """Return the records for cells.json."""
        best = {id(result) for result in self.best.values()}
        return [result.as_dict(id(result) in best, self.description) for result in self.all]


def _cost_to_target(runs: Sequence[Outcome], target: Target) -> TargetCost | None:
    return None if any(run.diverged for run in runs) else cost_to_target(runs, target)
