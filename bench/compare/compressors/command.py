"""The `compressors` command: train on all ranks, then measure and report on rank 0."""

from bench.compare.compressors.builtin import typical_specs
from bench.compare.compressors.options import CompressorsOptions
from bench.compare.compressors.runs import CompressorSweep
from bench.harness.header import print_header
from bench.harness.jobs import validate_jobs
from bench.harness.root import communicator, from_root, require_folder
from bench.harness.runner import JobRunner
from bench.output.console import Progress
from bench.output.ownership import PANELS, json_keys

STEPS = 64
SEEDS = 3
QUICK_STEPS = 24
QUICK_SEEDS = 2
RESULT_FILES = {
    "compressors.json": json_keys("constant_measured bits_measured"),
    "compressors.svg": PANELS,
}


def compressors(options: CompressorsOptions) -> None:
    """Report the guarantee, cost and training loss of every compressor; collective."""
    with communicator() as comm:
        require_folder(comm, options.out, RESULT_FILES)
        specs = typical_specs()
        quick = options.quick
        steps = QUICK_STEPS if quick else STEPS
        seeds = QUICK_SEEDS if quick else SEEDS
        runs = CompressorSweep(specs, steps, seeds)
        validate_jobs(runs.tuning_jobs())

        console, _ = print_header(comm)
        with Progress(console) as progress:
            runner = JobRunner(comm, progress)
            runner.run("step sizes", runs.tuning_jobs())
            chosen = from_root(comm, lambda: runs.choose(runner.outcomes))
            runner.run("losses", runs.final_jobs(chosen))
            if console is None:
                return
            from bench.compare.compressors.output import measure_all, save, show  # rank 0 only

            progress.stage("compressors", len(specs))
            rows = []
            for row in measure_all(specs, runs.curves(runner.outcomes, chosen), quick):
                rows.append(row)
                progress.advance(1)
        show(console, rows)
        if options.out is not None:
            names = ", ".join(save(options.out, rows))
            console.print(f"\nwritten to {options.out}: {names}", markup=False)
