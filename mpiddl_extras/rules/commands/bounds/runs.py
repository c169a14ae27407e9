"""The rules of the table of bounds, and their errors in a run on their worst problems."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import islice
from typing import TYPE_CHECKING

import numpy as np

from mpiddl.arrays import Array, Purpose, random_stream
from mpiddl.problems import problem
from mpiddl.rules import survey
from mpiddl_extras.rules.commands.bounds.setting import (
    BLOCKS,
    COMMON_NOISE,
    GRAPH,
    LONG_DELAYS,
    NONCONVEX,
    NONCONVEX_L,
    PERIODS,
    STEP_SIZE,
    STEPS,
    WORKERS,
)
from mpiddl_extras.rules.runs.loading import Graphs, make_rule
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runs.worst_problem import WorstQuadratics
from mpiddl_extras.rules.runtime.execution import Processes, UserRule, run_directly
from mpiddl_extras.rules.runtime.staleness import repeated_delays
from mpiddl_extras.rules.runtime.worker import Workload
from mpiddl_extras.rules.worst_case.result import Quadratics

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

# By block: mean_i |x_i - x*|² at the start and after each round. For the nonconvex function it is
# the mean of |grad f(mean x)|² over the starts of the first T rounds, for T = 1, 2, ...
Errors = dict[str, Array]


def rule_of(name: str) -> UserRule:
    """Return the survey's rule `name`."""
    function = getattr(survey, name)
    if PERIODS[name] > 1:
        function = partial(function, period=PERIODS[name])
    size = BLOCKS["noise_floor"].parameters  # it matters to qsgd, which has only this block
    setting = Setting(problem("iso", WORKERS, d=size), STEP_SIZE)
    return make_rule(name, function, setting, Graphs(GRAPH), "identity")


def rounds_of(name: str) -> int:
    """Return the rounds in which a rule takes `STEPS` gradients."""
    return STEPS // PERIODS[name]


def _signs(seed: int, worker: int, parameters: int) -> Array:
    """Return the noise (STEPS, parameters) of a worker. Signs are far cheaper than Gaussians."""
    stream = random_stream(seed, Purpose.NOISE, worker, 0)
    return 2 * stream.integers(2, size=(STEPS, parameters), dtype=np.int8) - 1


def _workload(blocks: Mapping[str, Quadratics], seed: int) -> Workload:
    """Return the problem that consists of the `blocks`, with the faults of the controls."""
    quadratics = WorstQuadratics([*blocks.values()])
    names = np.repeat([*blocks], [block.dimension for block in blocks.values()])
    start = quadratics.start() * np.sqrt([BLOCKS[name].R2 for name in names])
    step_factors = np.array([BLOCKS[name].share_of_step for name in names])
    nonconvex = np.flatnonzero([BLOCKS[name].term == NONCONVEX for name in names])
    common = np.flatnonzero(names == COMMON_NOISE)
    deviations = np.sqrt(quadratics.variances)
    common_signs = _signs(seed, WORKERS, len(common))

    @cache
    def own_signs(rank: int) -> Array:
        return _signs(seed, rank, len(names))

    def gradients(rank: int, step: int, points: Sequence[Array]) -> list[Array]:
        noise = own_signs(rank)[step].astype(float)
        noise[common] = common_signs[step]
        noise *= deviations[rank]
        results = []
        for x in points:
            gradient = quadratics.full_gradient(x, rank) + noise
            gradient[nonconvex] += NONCONVEX_L * np.sin(x[nonconvex])
            results.append(step_factors * gradient)
        return results

    return Workload(WORKERS, start, (start.shape,), gradients, seed)


def errors_of_run(
    rule: UserRule,
    blocks: Mapping[str, Quadratics],
    seed: int,
    comm: MPICommunicator | None = None,
    delays: Mapping[str, tuple[int, ...]] | None = None,
    steps: int = STEPS,
) -> Errors:
    """Return the errors of a run on the ranks of `comm`, or in this process; collective.

    A stale read has one delay for all parameters, so blocks with different `delays` run apart.
    """
    by_delays: dict[tuple[int, ...], dict[str, Quadratics]] = {}
    for name, block in blocks.items():
        by_delays.setdefault((delays or {}).get(name, ()), {})[name] = block

    errors: Errors = {}
    for period, group in by_delays.items():
        workload = replace(_workload(group, seed), delays=repeated_delays(period))
        running = rule
        if LONG_DELAYS in group:
            running = replace(rule, function=partial(rule.function, delay=max(period)))
        errors |= _errors(running, group, workload, comm, steps // PERIODS[rule.name])
    return {name: errors[name] for name in blocks}


@np.errstate(all="ignore")  # a faulty rule may diverge
def _errors(
    rule: UserRule,
    blocks: Mapping[str, Quadratics],
    workload: Workload,
    comm: MPICommunicator | None,
    rounds: int,
) -> Errors:
    processes = Processes(WORKERS, comm, sends=comm is not None)
    results = islice(run_directly(rule, workload, STEP_SIZE, processes), rounds)
    start = np.tile(workload.x0, (len(processes.ranks), 1))
    models = np.stack([start, *(result.models for result in results)], axis=-1)

    firsts = np.cumsum([0, *(block.dimension for block in blocks.values())])[:-1]
    # Both are (blocks, rounds + 1), and summed over the workers.
    squared_norms = np.add.reduceat((models**2).sum(axis=0), firsts)
    first_parameters = models.sum(axis=0)[firsts]
    sums = np.array([squared_norms, first_parameters])
    if comm is not None:
        sums = np.sum(comm.allgather(sums), axis=0)

    errors = {}
    for name, distances, mean_models in zip(blocks, *(sums / WORKERS), strict=True):
        errors[name] = distances
        if BLOCKS[name].term == NONCONVEX:
            squares = (NONCONVEX_L * np.sin(mean_models[:-1])) ** 2
            errors[name] = squares.cumsum() / np.arange(1, len(squares) + 1)
    return errors
