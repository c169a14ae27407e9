"""The `verify` command: show that the library runs the recursions that meet the theorems.

A trial is an algorithm and a synthetic problem for which a theorem is claimed. The library runs
each trial once, in the simulator and under MPI, and must equal the trial's NumPy recursion. A
negative control injects a fault into both. `theory verify` has tested the lines of the proof on
many seeds of that recursion. The asynchronous recursions are tested again, in the library's form.

Arrival orders come from the seed, so no result depends on timing.

selection, options          which trials run, and for how many steps
runs                        each algorithm's run and trajectory, by one of the next five files
synchronous, decentralized  workers that step together, and their graphs
server, pairwise            arrival orders on a server and between pairs
stale_gossip, weights       gradients with weights, in a forced order and in the simulator's own
components, draws           the library's parts for a trial, and the random numbers they must use
execution, stacking         making the runs, several at once
caching                     what runs can share
judging, report             a trial's verdict, and theory-report.json
overview, summary           the table and the counts that `make verify-theory` prints
"""

import gc
import json
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

from bench.harness.header import print_header
from bench.harness.jobs import Job, validate_jobs
from bench.harness.root import communicator, from_root, require_folder
from bench.output.ownership import json_keys
from bench.verify.execution import LoggedProgress, MergedJobs, TrialRunner
from bench.verify.options import VerifyOptions
from bench.verify.runs import build
from mpiddl.errors import ConfigurationError
from mpiddl.system.malloc import TRIAL_TRIM_THRESHOLD, retain_freed_memory
from theory.testbed.measured import CheckResult
from theory.testbed.trial import Trial
lazy from bench.verify.judging import judge_recursion, judge_run
lazy from bench.verify.report import report as report_trials  # `report` is the submodule
lazy from bench.verify.selection import library_trials, select
lazy from theory.verify.suite import TRIALS

RESULT_FILES = {"theory-report.json": json_keys("machine theorems")}


def verify(options: VerifyOptions) -> None:
    """Run all trials and report; collective.

    Invalid input raises on all ranks before the first run. Rank 0 exits with 1 if a check fails.
    """
    path = options.theory
    code = 0
    with communicator() as comm:
        require_folder(comm, options.out, RESULT_FILES)
        theory: list[dict[str, Any]] = []  # filled on rank 0 only
        from_root(comm, lambda: theory.extend(_read(path)))
        trials = from_root(comm, lambda: _select(options))
        require_ranks(trials, comm.size)

        jobs = [
            Job((index, options.seed), build(trial, options.seed), traced=True, mpi=True)
            for index, trial in trials.items()
        ]
        merged = MergedJobs(trials, jobs)
        validate_jobs(merged.jobs)
        # Every simulation ends with a garbage collection, which need not search the theorems.
        gc.freeze()
        retain_freed_memory(TRIAL_TRIM_THRESHOLD)

        # The library runs each trial once. The ranks then share the recursions' many seeds.
        console, machine = print_header(comm, verbose=options.verbose)  # None except on rank 0
        with LoggedProgress(console) as progress:
            progress.prints_lines = False
            progress.stage("running the library", 1)  # names its parts in a log
            runner = TrialRunner(comm, progress)
            outcomes = runner.run("library runs", merged.jobs)
            judge = partial(_judge_recursion, seed=options.seed)
            indices = [index for index, trial in trials.items() if not trial.algorithm.in_lockstep]
            judged = runner.divide("inequalities on the recursions", judge, indices)

        if console is not None:
            console.print("comparing the runs with their algorithms in NumPy")
            outcomes = merged.outcomes(outcomes)
            checks = dict(zip(indices, judged, strict=True))
            results = [
                judge_run(
                    TRIALS[index], trial, outcomes[index, options.seed], checks.get(index, ())
                )
                for index, trial in trials.items()
            ]
            if rounded := sum(outcome.rounding_only for outcome in outcomes.values()):
                console.print(
                    f"{rounded} MPI runs differ from the simulator on ranks that round differently"
                )
            machine |= {"stages": runner.seconds}
            skipped = len(library_trials(options.only)) - len(trials)
            code = report_trials(
                console,
                options.out,
                machine,
                theory,
                results,
                options.only,
                skipped,
                verbose=options.verbose,
            )
    if code:
        raise SystemExit(code)


# These import SymPy, which only the ranks that call them should load.
def _select(options: VerifyOptions) -> dict[int, Trial]:
    return select(options.only, options.quick)


def _judge_recursion(index: int, seed: int) -> tuple[CheckResult, ...]:
    return judge_recursion(TRIALS[index], seed)


def require_ranks(trials: Mapping[int, Trial], size: int) -> None:
    """Raise ConfigurationError if a trial needs more than `size` ranks."""
    needed_ranks = max(
        (trial.n + trial.algorithm.has_server for trial in trials.values()), default=1
    )
    if size < needed_ranks:
        raise ConfigurationError(f"verify needs {needed_ranks} ranks, got {size}")


def _read(path: Path) -> list[dict[str, Any]]:
    """Read the output of `python -m mpiddl theory verify --json`."""
    try:
        theory = json.loads(path.read_text("utf-8"))
        return [dict(entry) for entry in theory if entry["name"]]
    except (OSError, ValueError, TypeError, KeyError) as error:
        hint = f"write it with: python -m mpiddl theory verify --json {path}"
        raise ConfigurationError(f"--theory {path} cannot be read ({error}): {hint}") from None
