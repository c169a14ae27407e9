"""The `cells` command: compare the twelve cells in simulated time.

A cell is one of four synchronization modes on one of three architectures.
"""

from __future__ import annotations

from dataclasses import replace

from bench.commands.cells.runs import Cells, Setting
from bench.harness.header import opening
from bench.harness.jobs import check
from bench.harness.network import network_of
from bench.harness.root import communicator, from_root, refuse_together
from bench.harness.runner import JobRunner
from bench.harness.sweep import learnt
from bench.harness.variants import grid_of
from bench.options import Options
from bench.output.console import Progress
from mpiddl.comm.simulated import Network
from mpiddl.stragglers import parse


def cells(options: Options) -> None:
    """Run the comparison on all ranks and print the table on rank 0; collective.

    Raises
    ------
    ConfigurationError
        On all ranks, before the first run, if an option is invalid.
    """
    parse(options.stragglers, options.seed)  # validate before starting MPI
    with communicator() as comm:
        refuse_together(comm, options.out)  # raises on all ranks if --out is unusable
        network = network_of(comm, options.network)
        setting = _setting(options, network.network)
        runs = Cells(setting)
        check(runs.trials())
        console, _ = opening(comm)  # prints the header; console is None except on rank 0
        with Progress(console) as progress:
            runner = JobRunner(comm, progress)
            outcomes = runner.make("step sizes of cells", runs.trials())
            # told: compute on rank 0 and broadcast
            choice = from_root(comm, lambda: runs.choose(outcomes, options.target))
            outcomes = runner.make("cells", runs.finals(choice))
        if console is None:
            return
        from bench.commands.cells.results import Results  # rank 0 only
        from bench.commands.cells.table import show

        results = Results(runs, choice, outcomes, network.name)
        show(console, results)
        if options.out is not None:
            from bench.commands.cells.files import save

            names = ", ".join(save(options.out, results.contents()))
            console.print(f"\nwritten to {options.out}: {names}", markup=False)


def _setting(options: Options, network: Network) -> Setting:
    """Return the setting given by the command-line options."""
    default = Setting(network)
    problem = (options.problems or (default.problem,))[0]
    # learnt: the named problem, cached
    grid = options.grid or grid_of(learnt(problem, options.workers, options.seed))
    return replace(
        default,
        problem=problem,
        workers=options.workers,
        steps=options.steps or default.steps,
        grid=grid,
        seed=options.seed,
        seeds=options.seeds,
        stragglers=options.stragglers,
    )
