"""The table of proved bounds, on all ranks."""

from collections import ChainMap
from collections.abc import Mapping
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING

from bench.harness.pool import rank_pool
from bench.harness.root import from_root
from bench.harness.runner import JobRunner
from mpiddl_extras.rules.commands.bounds.setting import MPI_STEPS, PERIODS, WORKERS
lazy from bench.bounds.output import Output
lazy from mpiddl_extras.rules.commands.bounds.judging import judge_bound
lazy from mpiddl_extras.rules.commands.bounds.proving import Prediction, predict
lazy from mpiddl_extras.rules.commands.bounds.runs import Errors, errors_of_run, rule_of
lazy from mpiddl_extras.rules.worst_case.result import Quadratics

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

type BlocksAndDelays = tuple[Mapping[str, Quadratics], Mapping[str, tuple[int, ...]]]

REQUIRED_PACKAGES = ("clarabel", "greenlet")


def check_bounds(runner: JobRunner, output: Output | None, seed: int) -> None:
    """Train and judge the rules; `output` is None on ranks other than 0; collective."""
    comm = runner.comm
    progress = runner.progress
    if reason := _why_left_out(comm):
        if output is not None:
            progress.clear()
            output.printer.text("", f"left out: proved bounds ({reason})")
        return

    # Each rule is proved and trained in one process, where four ranks do not wait for each other.
    progress.stage("proving bounds", len(PERIODS))
    predictions = {}
    errors = {}
    with rank_pool(comm, partial(_prove_and_train, seed=seed)) as pool:
        if output is not None:
            for name, found in zip(PERIODS, pool.map(PERIODS), strict=True):
                predictions[name], errors[name] = found
                progress.advance()

    problems = {name: (found.blocks, found.delays) for name, found in predictions.items()}
    under_mpi = _repeat_under_mpi(comm, from_root(comm, lambda: problems), seed)
    if output is not None:
        bounds = [
            judge_bound(name, predictions[name], errors[name], under_mpi.get(name))
            for name in PERIODS
        ]
        output.add(bounds)


def _why_left_out(comm: MPICommunicator) -> str:
    missing = [name for name in REQUIRED_PACKAGES if find_spec(name) is None]
    anywhere = max(comm.allgather(missing), key=len)
    return f"pip install {' '.join(anywhere)}" if anywhere else ""


def _prove_and_train(name: str, seed: int) -> tuple[Prediction, Errors]:
    rule = rule_of(name)
    prediction = predict(rule)
    return prediction, errors_of_run(rule, prediction.blocks, seed, delays=prediction.delays)


def _repeat_under_mpi(
    comm: MPICommunicator, problems: Mapping[str, BlocksAndDelays], seed: int
) -> Mapping[str, Errors]:
    """Return on rank 0 each rule's errors in its first steps, and nothing elsewhere; collective.

    Groups of ranks share the rules. With too few ranks for one, nothing is repeated.
    """
    if comm.size < WORKERS:
        return {}
    cores = from_root(comm, lambda: max(1, round(comm.size / comm.ranks_per_core)))
    groups = max(1, min(comm.size, cores) // WORKERS)  # more would only compete for the cores
    group = min(comm.rank // WORKERS, groups)  # the remaining ranks form an idle group
    errors = {}
    with comm.split(group) as part:
        if group < groups:
            with part.duplicate() as workers:  # which polls as often as four ranks should
                for name in [*problems][group::groups]:
                    blocks, delays = problems[name]
                    rule = rule_of(name)
                    errors[name] = errors_of_run(rule, blocks, seed, workers, delays, MPI_STEPS)
    return ChainMap(*comm.gather(errors if comm.rank % WORKERS == 0 else {}) or ())
