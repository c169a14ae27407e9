"""The problems and the variants that the options select, set up on all ranks."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from bench.harness.device import require_device
from bench.harness.root import from_root
from bench.harness.sources import shared_sources
from bench.harness.sweep import round_up
from bench.harness.variants import (
    DEFAULT_PROBLEMS,
    FULL_STEPS,
    VariantSpec,
    full_specs,
    group_notices,
    resolve_auto_density,
    step_size_grid,
)
from bench.inputs.dataset import Dataset
from bench.inputs.memory import Host
from bench.options.data import read_problems
from bench.options.questions import QuestionOptions
from bench.perfmodel.cluster import NamedNetwork
from bench.predictions import tables
from bench.predictions.tables import ProblemTable
from mpiddl import stragglers
from mpiddl.errors import ConfigurationError
lazy from bench.predictions.planning import share_left, table_step_size, variant_plan

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

Row = tuple[ProblemTable, VariantSpec]
GRADIENT_SECONDS = 1e-3


def _default_specs(options: QuestionOptions, problem: str, linear: bool) -> tuple[VariantSpec, ...]:
    """Return a table's variants if --variant names none."""
    if options.full:
        return full_specs(problem, options.quick)
    return tables.default_specs(linear, options.quick)


def _default_steps(options: QuestionOptions, linear: bool) -> int:
    if options.full:
        return FULL_STEPS[options.quick]
    return tables.default_steps(linear, options.quick)


def _sharding(options: QuestionOptions) -> str:
    """Return how the data are divided, in the problems that have this option."""
    return options.sharding or ("replicated" if options.full else tables.DEFAULT_SHARDING)


def read_sources(options: QuestionOptions, hosts: Sequence[Host] = ()) -> list[str | Dataset]:
    """Return the problems of the run, if it fits into the memory of the `hosts`; rank 0."""
    specs = options.variant_specs or _default_specs(options, DEFAULT_PROBLEMS[0], linear=True)
    sharded = replace(options, sharding=_sharding(options))
    return read_problems(sharded, hosts, len(specs), has_laws="laws" in options.run_parts)


def _step_size(table: ProblemTable, specs: Sequence[VariantSpec]) -> float:
    """Return the table's step size, or the one that its rows all set, if `bsp` learns with it."""
    own = {variant_plan(table, spec, grid=None).grid[0] for spec in specs if spec.own_sgd}
    if len(own) == 1 and all(spec.has_optimizer for spec in specs):
        (step_size,) = own
        if share_left(table, step_size) < 1:
            return step_size
    return table_step_size(table, specs)


def select_rows(
    comm: MPICommunicator, options: QuestionOptions, network: NamedNetwork
) -> tuple[list[Row], list[str]]:
    """Return all rows, and notices about the data and about omitted variants; collective.

    An unreadable file, or a requested variant that cannot run, raises on all ranks.
    """
    compute = GRADIENT_SECONDS if options.compute is None else options.compute
    straggler_model = options.run_stragglers or f"lognormal:{compute!r},sigma=1"
    compute_times = stragglers.parse(straggler_model, options.seed)
    seconds = compute_times.model.mean

    rows = list[Row]()
    notices = list[str]()
    omitted = dict[str, list[str]]()  # the names of variants, by the reason
    for source in shared_sources(comm, partial(read_sources, options)):
        if not isinstance(source, str):
            notices += (source.description, *source.notices)
        choose = partial(tables.problem_options, source, comm.size, options.sharding)
        settings = from_root(comm, partial(choose, default=_sharding(options)))
        table = ProblemTable(
            source=source,
            options=settings,
            ranks=comm.size,
            seed=options.seed,
            network=network.network,
            compute_times=compute_times,
            steps=1,  # until the variants, and so their periods, are known
            quick=options.quick,
            device=options.device,
        )
        problem = table.problem()
        require_device(comm, table.device, problem)

        # Keep the variants that can run on these ranks.
        resolve = partial(resolve_auto_density, options.variant_specs, problem, seconds)
        requested = from_root(comm, partial(resolve, table.network))
        specs = []
        for spec in requested or _default_specs(options, table.name, table.is_linear):
            try:
                if not requested:
                    tables.require_suitable_default(table, spec)
                tables.require_runnable(table, spec)
                specs.append(spec)
            except ConfigurationError as error:
                if requested:
                    raise
                omitted.setdefault(str(error), []).append(spec.name)

        # All rows of a table share the number of steps and the step size.
        steps = options.steps or _default_steps(options, table.is_linear)
        table.steps = round_up(steps, specs)
        if steps != table.steps:
            notices.append(f"--steps {steps} is rounded up to whole rounds: {table.steps}")
        table.step_size = from_root(comm, partial(_step_size, table, specs))
        if options.full:
            table.grid = step_size_grid(problem, options.quick)
        rows += [(table, spec) for spec in specs]

    notices += group_notices(spec for _, spec in rows)
    for reason, names in omitted.items():
        notices.append(f"left out: {', '.join(dict.fromkeys(names))}: {reason}")
    return rows, [*dict.fromkeys(notices)]
