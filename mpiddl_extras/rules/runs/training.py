"""A rule's run with the library's gradients, compressors and messages, and its curve."""

from dataclasses import dataclass, field
from math import inf, nan
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from bench.predictions.adapters import linear_loss
from mpiddl.arrays import Array
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import Processes, UserRule, run_directly
from mpiddl_extras.rules.runtime.worker import WorkerLog

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

MIN_ROUNDS = 2
MAX_ROUNDS_PER_STEP = 16  # ends the run of a rule that has stopped taking gradients
NETWORK_POINTS = 16  # on the curve of a network, each of which evaluates all data
COLUMNS = "round", "step", "bytes", "loss", "accuracy"


class _Counts(NamedTuple):
    """What a run has spent so far; the first of the COLUMNS."""

    rounds: int = 0
    gradients: int = 0
    bytes: int = 0


@dataclass
class Training:
    """A finished run. On a linear model it has what a replay needs.

    `curve` has the COLUMNS, from the start on, at the workers' mean model. `bytes_per_round` is the
    mean of the second half, after any initialization.
    """

    curve: dict[str, Array]
    bytes_per_round: float
    x: Array  # the final mean model
    under_mpi: bool
    written: set[str]  # names of the state, on any worker; so is the next
    read_as_zero: set[str]
    models: Array = None  # (rounds, n, d)
    logs: list[WorkerLog] = field(default_factory=list)


@np.errstate(all="ignore")  # a rule may diverge
def train(rule: UserRule, setting: Setting, comm: MPICommunicator | None = None) -> Training | None:
    """Run a rule on the ranks of `comm`, or in this process; None on other ranks than 0."""
    problem = setting.problem
    processes = Processes(problem.workers, comm)
    is_linear = setting.task is not None or linear_loss(problem) is not None
    counts = [_Counts()]
    own_models = []
    rows = []

    def evaluate(number: int, x: Array) -> None:
        if not np.isfinite(x).all():
            rows.append((*counts[number], inf, nan))
            return
        accuracy = problem.test_accuracy(x) if hasattr(problem, "test_accuracy") else nan
        rows.append((*counts[number], problem.loss(x), accuracy))

    if 0 in processes.ranks:
        evaluate(0, setting.workload.x0)

    # A linear model keeps every round for the replay. A network is evaluated on the way.
    rounds = run_directly(rule, setting.workload, setting.step_size, processes, is_linear)
    evaluated_points = 0
    for number, result in enumerate(rounds, 1):
        counts.append(_Counts(number, result.gradients, result.bytes))
        progress = max(result.gradients, number / MAX_ROUNDS_PER_STEP) / setting.steps
        is_last = progress >= 1 and number >= MIN_ROUNDS
        if is_linear:
            own_models.append(result.models)
        elif is_last or int(progress * NETWORK_POINTS) > evaluated_points:
            evaluated_points = int(progress * NETWORK_POINTS)
            if everyone := processes.gather([*result.models]):
                x = np.mean(everyone, axis=0)
                evaluate(number, x)
        if is_last:
            break

    histories = []  # of this process's workers
    for index, log in enumerate(result.logs):
        trajectory = [models[index] for models in own_models]
        histories.append((trajectory, log, rule.usage))
    gathered = processes.gather(histories)
    if gathered is None:
        return None

    by_worker, logs, usages = zip(*gathered, strict=True)
    models = np.stack(by_worker, axis=1)
    for index, x in enumerate(models.mean(axis=1) if is_linear else (), 1):
        evaluate(index, x)

    half = number // 2
    return Training(
        curve=dict(zip(COLUMNS, np.array(rows, float).T, strict=True)),
        bytes_per_round=(result.bytes - counts[half].bytes) / (number - half),
        x=x,
        under_mpi=comm is not None,
        written=set().union(*(usage.written for usage in usages)),
        read_as_zero=set().union(*(usage.read_as_zero for usage in usages)),
        models=models,
        logs=list(logs),
    )
