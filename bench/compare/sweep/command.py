"""The sequence of a sweep, on all ranks: tune, repeat with more seeds, report on rank 0."""

import gc
import sys
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from itertools import chain
from math import inf, nan
from operator import attrgetter
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, cast

import numpy as np

from bench.compare.sweep.costs import simulate_with_fine_curve
from bench.compare.sweep.options import SweepOptions
from bench.compare.sweep.reuse import Key, Review, witnesses
from bench.compare.sweep.runs import Choice, SweepExperiment, final_loss
from bench.compare.sweep.store import RunStore
from bench.harness.header import print_header
from bench.harness.jobs import Job, Outcome
from bench.harness.network import on_hosts, resolve_network
from bench.harness.root import communicator, from_root, require_folder
from bench.harness.runner import estimated_cost
from bench.harness.variants import group_notices, ranks_per_host, shared_spec_files
from bench.output.console import Progress
from bench.output.files import PICTURE_CREATOR
from bench.output.numbers import count
from bench.output.ownership import Signature, json_keys
from bench.output.schema import StoredRun
from mpiddl.errors import ConfigurationError, Diverged, MpiddlError
from mpiddl.runtime.agreement import check_problem
from mpiddl.runtime.record import COLUMNS, Curve
from mpiddl.system.inputs.errors import escaped
from mpiddl.system.launcher import OperatingSystemError
lazy from bench.compare.sweep import plots, results, tables

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


EXIT_UNFINISHED = 3  # after --time-limit
RESULT_FILES = {
    "sweep.json": json_keys("epochs batch seeds stragglers left_out"),
    "sweep.csv": Signature(("problem,sharding,name,workers,variant,",)),
    "step-sizes.csv": Signature(("problem,sharding,name,workers,seed,step_size,",)),
    "training-loss.png": Signature((PICTURE_CREATOR,)),
    "training-loss.pdf": Signature((PICTURE_CREATOR,)),
    **{
        f"{name}.{suffix}": Signature(("Matplotlib",), beside="sweep.json")
        for name in ("steps", "bytes", "time", "workers", "step-sizes")
        for suffix in ("png", "pdf")
    },
}


def _from_all[T](comm: MPICommunicator, work: Callable[[], T]) -> list[T]:
    """Return each rank's result of `work`, or raise the first error on all ranks; collective."""
    own: T | MpiddlError
    try:
        own = work()
    except (ConfigurationError, OperatingSystemError) as error:
        kind = ConfigurationError if isinstance(error, ConfigurationError) else OperatingSystemError
        own = kind(str(error))  # a subclass may not be picklable

    results = comm.allgather(own)
    for result in results:
        if isinstance(result, MpiddlError):
            raise result
    return results


@contextmanager
def _report_write_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise OperatingSystemError(
            f"{folder} cannot be written ({error.strerror or error}): correct that and repeat "
            "the command to resume"
        ) from None


class _ResumableRunner:
    """Simulates the jobs that `store` lacks, one per rank at a time; rank 0 has the outcomes."""

    def __init__(
        self, comm: MPICommunicator, store: RunStore, progress: Progress, seconds: float
    ) -> None:
        self.comm = comm
        self.store = store
        self.progress = progress
        self.seconds = seconds
        self.deadline = monotonic() + seconds
        self.outcomes: dict[Hashable, Outcome] = {}
        self.expired = False
        self._saves = True
        self._not_reused: list[Job] = []

    def complete(self, title: str, jobs: Sequence[Job]) -> bool:
        """Run `jobs` until the deadline; return whether all have finished; collective."""
        comm = self.comm
        missing = [jobs[index] for index in from_root(comm, partial(self._load, jobs))]
        reused = f"{len(jobs) - len(missing)} of {len(jobs)} runs reused"
        self.progress.stage(f"{title}, {reused}", len(missing))

        # A wave has one job for each rank. Neighbours share their problem, and take similar times.
        problems = list(dict.fromkeys(job.run.problem for job in missing))
        missing.sort(key=lambda job: (problems.index(job.run.problem), estimated_cost(job.run)))

        for first in range(0, len(missing), comm.size):
            if self.expired:
                return False
            wave = missing[first : first + comm.size]
            by_rank = _from_all(comm, partial(self._run_own, wave))
            self.expired = _from_all(comm, partial(self._collect, wave, by_rank))[0]
            self.progress.advance(len(wave))
            self.progress.estimate()
        return True

    def witness(self, jobs: Sequence[Job]) -> None:
        """Run `jobs` without saving them, and only then start the time limit; collective.

        With a plugin each call needs its own witnesses, which could use up the limit every time.
        """
        self._saves, self.deadline = False, inf
        self.complete("repeating saved runs as witnesses", jobs)
        self._saves, self.deadline = True, monotonic() + self.seconds

    def _run_own(self, wave: Sequence[Job]) -> StoredRun | None:
        """Simulate this rank's job, and save it without waiting for the others."""
        if self.comm.rank >= len(wave):
            return None
        job = wave[self.comm.rank]
        run = _simulate(job)
        if self.comm.size > 1 and self._saves:
            self.store.add(job, run)
            with suppress(OSError):  # this host may lack the folder, so rank 0 saves it too
                self.store.save(job)
        return run

    def _load(self, jobs: Sequence[Job]) -> list[int]:
        """Load the saved jobs, and return the indices of the others."""
        missing = []
        for index, job in enumerate(jobs):
            if outcome := self.store.load(job):
                self.outcomes[job.key] = outcome
            else:
                missing.append(index)
                self._not_reused.append(job)
        self._explain_drops()
        return missing

    def _explain_drops(self) -> None:
        """Say why saved runs were dropped, once for each."""
        names_by_reason: dict[str, list[str]] = {}
        for job in self._not_reused:
            review = self.store.reviews[job.key]
            if review.why_dropped and not review.is_confirmed:
                case, _, _ = cast(Key, job.key)
                names_by_reason.setdefault(review.why_dropped, []).append(case.name)
                review.why_dropped = ""

        self.progress.clear()
        for reason, names in names_by_reason.items():
            variants = ", ".join(dict.fromkeys(names))
            _warn(f"not reusing {count(len(names), 'saved run')} of {variants}: {reason}")

    def _collect(self, wave: Sequence[Job], by_rank: Sequence[StoredRun | None]) -> bool:
        """Save a finished wave on rank 0, and return whether the deadline has passed."""
        with _report_write_errors(self.store.folder):
            for job, run in zip(wave, by_rank, strict=False):
                if run and self.comm.rank == 0:
                    self.store.add(job, run)
                    self.outcomes[job.key] = cast(Outcome, self.store.load(job))
                    if self._saves:
                        self.store.save(job)
        return monotonic() > self.deadline


def _warn(message: str) -> None:
    print(escaped(f"mpiddl: warning: {message}"), file=sys.stderr)


def _simulate(job: Job) -> StoredRun:
    """Simulate `job`. If its model failed after diverging, the curve has only the run's length."""
    try:
        execution, fine = simulate_with_fine_curve(job)
    except Diverged:
        length = {"clock": job.run.rounds, "step": job.run.variant.sync.start(job.run.rounds)}
        curve = Curve((tuple(length.get(column, nan) for column in COLUMNS),)).as_dict()
        return StoredRun({}, curve, diverged=True, sent=0, received=0, fine_curve=curve)

    traffic = execution.sent, execution.received
    curve = execution.curve.as_dict()
    return StoredRun({}, curve, execution.diverged, *traffic, fine_curve=fine.as_dict())


def _check_saved_runs(runner: _ResumableRunner, experiment: SweepExperiment) -> bool:
    """Decide which runs are reused (see reuse.py); return False at the deadline; collective."""
    comm = runner.comm
    store = runner.store
    cases = sorted(experiment.sweep.variants, key=attrgetter("problem", "sharding", "workers"))

    def review_own_rows() -> list[dict[Hashable, Review]]:
        own = np.array_split(range(len(cases)), comm.size)[comm.rank]
        return [store.review(experiment.possible_jobs(cases[index])) for index in own]

    for reviews in chain(*_from_all(comm, review_own_rows)):
        store.reviews |= reviews

    rows = [(row, store.in_doubt(row)) for row in map(experiment.possible_jobs, cases)]
    groups = [group for _, in_doubt in rows for group in in_doubt]
    jobs = [*{job.key: job for group in groups for job, _ in witnesses(group)}.values()]
    if jobs and store.new_lineage:
        runner.witness(jobs)
    elif jobs and not runner.complete("checking an earlier version's runs", jobs):
        return False

    def settle() -> dict[Hashable, Review]:
        with _report_write_errors(store.folder):
            for row, in_doubt in rows:
                if in_doubt:
                    store.settle(row, in_doubt)
        return store.reviews

    # Every rank saves runs, so each needs their lineage.
    store.reviews = _from_all(comm, settle if comm.rank == 0 else dict)[0]
    return True


def _tune_and_repeat(runner: _ResumableRunner, experiment: SweepExperiment) -> Choice | None:
    """Make all runs and return the best step sizes, or None at the deadline; collective."""
    search = experiment.sweep
    if not _check_saved_runs(runner, experiment):
        return None
    if not runner.complete("step sizes", search.tuning_jobs()):
        return None

    choose = partial(search.choose, runner.outcomes, lambda _, outcome: final_loss(outcome))
    choice = from_root(runner.comm, choose)
    further_seeds = replace(search, seeds=search.seeds[1:]).final_jobs(choice)
    if further_seeds and not runner.complete("further seeds", further_seeds):
        return None
    return choice


def sweep(options: SweepOptions) -> None:
    """Run or resume the sweep, then print and write its results on rank 0; collective.

    Exits with code 3 if the time limit left runs unfinished.
    """
    out = options.out
    assert out is not None
    with communicator() as comm, shared_spec_files(comm, options.variant_specs):
        gc.freeze()  # exclude existing objects from the collection after each job
        network = resolve_network(comm, options.network)
        network = on_hosts(network, ranks_per_host(options.variant_specs))
        experiment = SweepExperiment(options, network.network)
        notices = group_notices(options.variant_specs)
        for factory in experiment.factories.values():
            check_problem(comm, factory.example)  # else a result would depend on who computes it
            del factory.example
            if factory.has_random_data and comm.rank == 0:
                _warn(
                    f"the data of {factory.name} has its own random generator, so runs cannot be "
                    "repeated. Saved ones are reused unchecked until the code changes: draw from "
                    "the global generator of torch, NumPy or random instead"
                )

        gc.collect()
        gc.freeze()  # and what the factories have imported or cached

        store = from_root(comm, lambda: RunStore(out / "runs", options.plugin or ()))
        require_folder(comm, out, RESULT_FILES)
        require_folder(comm, out / "runs", {})
        if store.damaged and comm.rank == 0:
            _warn(
                f"damaged or unreadable in {out / 'runs'}: {', '.join(sorted(store.damaged))}. "
                "A run that is needed is repeated; delete any file that stays listed"
            )

        console, machine = print_header(comm)
        with Progress(console) as progress:
            runner = _ResumableRunner(comm, store, progress, options.time_limit or inf)
            choice = _tune_and_repeat(runner, experiment)

    if console is None:
        return
    if choice is None:
        saved = f"{count(len(runner.outcomes), 'run')} saved in {out}"
        console.print(f"time limit: {saved}; repeat the command to resume", markup=False)
        raise SystemExit(EXIT_UNFINISHED)

    summary = results.summarize(experiment, choice, runner.outcomes, store.fine_curve, machine)
    tables.show(console, summary)
    for notice in notices:
        console.print(notice, markup=False)
    with _report_write_errors(out):
        table_files = tables.save(out, summary)
        plot_files = plots.save(out, summary)

    written = ", ".join(table_files + plot_files)
    console.print(f"\nwritten to {out}: {written}", markup=False, soft_wrap=True)
    if others := store.count_others():
        console.print(
            f"these files leave out {count(others, 'saved run')} with other settings; one command "
            "that lists all settings merges them"
        )
    if not plot_files:
        console.print("for plots, install matplotlib and repeat the command")
