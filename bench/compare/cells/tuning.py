"""The two phases of a comparison of cells, which `cells` and `run --full` share."""

from bench.compare.cells.runs import CellSweep, CellTuning
from bench.harness.root import from_root
from bench.harness.runner import JobRunner


def tune_and_train(runner: JobRunner, runs: CellSweep, target: float | None) -> CellTuning:
    """Choose the step sizes, and add the final runs to the runner's outcomes; collective."""
    outcomes = runner.run("step sizes of cells", runs.tuning_jobs())
    choice = from_root(runner.comm, lambda: runs.choose(outcomes, target))
    runner.run("cells", runs.final_jobs(choice))
    return choice
