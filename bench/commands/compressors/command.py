"""The `compressors` command: train on all ranks, then measure and report on rank 0."""

from __future__ import annotations

from bench.commands.compressors.runs import Runs
from bench.commands.speed.compressors import here
from bench.harness.header import opening
from bench.harness.jobs import check
from bench.harness.root import communicator, from_root, refuse_together
from bench.harness.runner import JobRunner
from bench.options import Options
from bench.output.console import Progress

STEPS, SEEDS = (64, 24), (3, 2)  # by default and in quick mode


def compressors(options: Options) -> None:
    """Report the guarantee, cost and training loss of every compressor; collective.

    Raises
    ------
    ConfigurationError
        On all ranks, before the first run, if an option is invalid.
    """
    with communicator() as comm:
        refuse_together(comm, options.out)  # raises on all ranks if --out is unusable
        # here(): a typical specification of each built-in compressor
        specs, quick = here(), options.quick
        runs = Runs(specs, STEPS[quick], SEEDS[quick])
        check(runs.trials())
        console, _ = opening(comm)  # prints the header; console is None except on rank 0
        with Progress(console) as progress:
            runner = JobRunner(comm, progress)
            runner.make("step sizes", runs.trials())
            # told: compute on rank 0 and broadcast
            chosen = from_root(comm, lambda: runs.choose(runner.found))
            runner.make("losses", runs.finals(chosen))
            if console is None:
                return
            from bench.commands.compressors.output import results  # rank 0 only

            progress.stage("compressors", len(specs))
            rows = []
            # learnt: the mean training curves
            for row in results(specs, runs.learnt(runner.found, chosen), quick):
                rows.append(row)
                progress.advance(1)
        from bench.commands.compressors.output import show

        show(console, rows)
        if options.out is not None:
            from bench.commands.compressors.output import save

            names = ", ".join(save(options.out, rows))
            console.print(f"\nwritten to {options.out}: {names}", markup=False)
