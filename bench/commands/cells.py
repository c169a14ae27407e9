"""The `cells` command: compare each cell (synchronization x architecture) in simulated time."""

from bench.compare.cells.options import CellsOptions
from bench.compare.cells.runs import CellSettings, CellSweep
from bench.compare.cells.tuning import tune_and_train
from bench.harness.header import print_header
from bench.harness.jobs import validate_jobs
from bench.harness.network import resolve_network
from bench.harness.root import communicator, require_folder
from bench.harness.runner import JobRunner
from bench.harness.sweep import cached_problem
from bench.harness.variants import step_size_grid
from bench.output.console import Progress
from bench.output.ownership import CELL_FILES
from mpiddl.comm.simulated import Network
from mpiddl.stragglers import parse
lazy from bench.compare.cells.files import save
lazy from bench.compare.cells.results import CellResults
lazy from bench.compare.cells.table import show
lazy from bench.run.report import refresh_report


def cells(options: CellsOptions) -> None:
    """Run the comparison on all ranks and print the table on rank 0; collective."""
    parse(options.stragglers, options.seed)  # validate before starting MPI
    with communicator() as comm:
        require_folder(comm, options.out, CELL_FILES)
        network = resolve_network(comm, options.network)
        setting = _setting(options, network.network)
        runs = CellSweep(setting)
        validate_jobs(runs.tuning_jobs())

        console, _ = print_header(comm)
        with Progress(console) as progress:
            runner = JobRunner(comm, progress)
            choice = tune_and_train(runner, runs, options.target)

        if console is None:
            return
        results = CellResults(runs, choice, runner.outcomes, network.name)
        show(console, results)
        if options.out is not None:
            names = ", ".join(save(options.out, results.contents()) + refresh_report(options.out))
            console.print(f"\nwritten to {options.out}: {names}", markup=False)


def _setting(options: CellsOptions, network: Network) -> CellSettings:
    problem = (options.problems or (CellSettings.problem,))[0]
    grid = options.grid or step_size_grid(cached_problem(problem, options.workers, options.seed))
    return CellSettings(
        network,
        problem=problem,
        workers=options.workers,
        steps=options.steps or CellSettings.steps,
        grid=grid,
        seed=options.seed,
        seeds=options.seeds,
        stragglers=options.stragglers,
    )
