"""The `run` command, which `mpirun -np 32 python -m mpiddl bench` starts.

Every rank executes it. Only rank 0 has a console, so only it prints and saves.
"""

from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING, Any

from bench.harness import variants
from bench.harness.device import require_device
from bench.harness.header import peak_memory_mb, print_header
from bench.harness.jobs import validate_jobs
from bench.harness.network import on_hosts, resolve_network
from bench.harness.pool import rank_pool
from bench.harness.root import communicator, exclusive_folder, from_root
from bench.harness.runner import JobRunner
from bench.harness.timelines import timelines
from bench.options import FolderOptions
from bench.output.console import Progress, open_console
from bench.output.files import new_folder
from bench.perfmodel.cluster import NamedNetwork
from bench.question import Experiment, Request
from bench.run.claims import RequestedClaims
from bench.run.options import RunOptions
from bench.run.questions import prepare
from bench.run.replacing import check_run_folder
lazy from bench.compare.cells.results import CellResults
lazy from bench.compare.cells.runs import CellSettings, CellSweep
lazy from bench.compare.cells.tuning import tune_and_train
lazy from bench.rates.of_variants.command import measure_variants
lazy from bench.report.markup import Markup
lazy from bench.report.pictures import Drawing
lazy from bench.run.results import RunOutput
lazy from mpiddl.comm.simulated import Network

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

MEASURE_ON_HOSTS = (
    "This job's step times are simulated. To measure them on these hosts, launch "
    "python -m mpiddl bench links --only scaling"
)


def _memory(comm: MPICommunicator) -> dict[str, Any]:
    """Return on rank 0 its peak memory and the largest of the other ranks; collective."""
    peaks = comm.gather(peak_memory_mb())
    if peaks is None:
        return {}
    return {"peak_mb": {"rank 0": peaks[0], "others": max(peaks[1:], default=0.0)}}


def _plan_cells(options: RunOptions, network: NamedNetwork) -> CellSweep | None:
    """Return the validated runs of the twelve cells, if this run includes them."""
    if not options.compares_cells:
        return None
    runs = CellSweep(CellSettings(network.network, seed=options.seed))
    validate_jobs(runs.tuning_jobs())
    return runs


def _compare_cells(
    runner: JobRunner, runs: CellSweep, network: NamedNetwork, results: RunOutput | None
) -> None:
    """Train, print and save the twelve cells; collective."""
    choice = tune_and_train(runner, runs, target=None)
    if results is not None:
        results.add_cells(CellResults(runs, choice, runner.outcomes, network.name))


def with_folder[Saving: FolderOptions](
    comm: MPICommunicator, options: Saving, console: Any, held: ExitStack
) -> Saving:
    """Return the options with a new folder under out/, unless they name one; collective.

    The new folder is locked until `held` is closed.
    """

    def create() -> Path | None:
        try:
            return new_folder(Path("out"))
        except OSError as error:
            notice = f"notice: out/ cannot be written ({error.strerror}); results are not saved"
            console.print(f"{notice} without --out DIR", markup=False)
            return None

    if options.out is not None or not options.save:
        return options
    out = from_root(comm, create)
    held.enter_context(exclusive_folder(comm, out))
    return replace(options, out=out)


def _draw(drawing: Drawing) -> Markup:
    return drawing()


def _ask(name: str, experiment: Experiment, runner: JobRunner, results: RunOutput | None) -> None:
    """Put an experiment between its question and its answer, and time it; collective."""
    output = None if results is None else results.ask(name)

    began = perf_counter()
    experiment.measure(runner, output)
    runner.seconds[experiment.stage or name] = perf_counter() - began

    runner.progress.clear()
    if results is not None:
        results.answer(name)


def _run_parts(
    comm: MPICommunicator,
    options: RunOptions,
    network: NamedNetwork,
    flat_network: Network,
    held: ExitStack,
) -> int:
    """Make the tables and test the claims; return the exit code on rank 0."""
    # Check all input before any training.
    request = Request(comm, options, network)
    experiments = {name: prepare(name, request) for name in options.run_parts}
    cell_runs = _plan_cells(options, network)
    claims = RequestedClaims(options, comm.size, flat_network)

    trains_on_device = any(one.trains_on_device for one in experiments.values())
    console, machine = print_header(
        comm,
        device=options.device if trains_on_device else None,
        introduction=[line for one in experiments.values() for line in one.introduction],
        verbose=options.verbose and trains_on_device,
    )
    options = with_folder(comm, options, console, held)

    results = None
    if console is not None:
        results = RunOutput(options, console, machine, network)
        for experiment in experiments.values():
            for notice in experiment.notices(options.out):
                results.printer.text(notice)

    with results.progress if results else Progress(None) as progress:
        progress.prints_lines = False  # a log gets one line for each wait
        runner = JobRunner(comm, progress)
        for name, experiment in experiments.items():
            _ask(name, experiment, runner, results)

        progress.prints_lines = True  # the tables have ended
        if cell_runs is not None:
            _compare_cells(runner, cell_runs, network, results)
        runner.run("claims", claims.jobs)
        progress.prints_lines = False

        # Rank 0 writes the report, and the other ranks draw its plots.
        progress.stage("writing the report", 1)
        schedules = timelines(comm, flat_network) if options.out and not options.only else []
        memory = _memory(comm)
        with rank_pool(comm, _draw) as pool:
            if results is None:
                return 0
            claim_verdicts = claims.verdicts(runner.outcomes)
            return results.finish(
                claim_verdicts, schedules, pool.map, stages=runner.seconds, **memory
            )


def run(options: RunOptions) -> None:
    """Ask the questions, and test the claims; collective.

    Invalid input raises on all ranks before training. Rank 0 exits with code 1 if a row or a claim
    fails.
    """
    with (
        communicator() as comm,
        variants.shared_spec_files(comm, options.variant_specs),
        exclusive_folder(comm, options.out),
        ExitStack() as held,
    ):
        if options.measures_variants:
            measure_variants(comm, options, partial(with_folder, held=held))
            return

        require_device(comm, options.device)
        if options.out is not None:
            from_root(comm, partial(check_run_folder, options.out, options))
        network = resolve_network(comm, options.network)
        flat_network = network.network  # of claims and timelines: each rank has its own link
        network = on_hosts(network, variants.ranks_per_host(options.variant_specs))
        code = _run_parts(comm, options, network, flat_network, held)
        if comm.rank == 0 and len(set(getattr(comm, "hosts", ()))) > 1:
            open_console().print(MEASURE_ON_HOSTS, markup=False, soft_wrap=True)
    if code:
        raise SystemExit(code)
