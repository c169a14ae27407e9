"""The runs that measure a variant's rates, and the record of their outcomes."""

from collections import ChainMap
from collections.abc import Mapping
from dataclasses import replace
from math import floor, isfinite, log2
from typing import Any

import numpy as np

from bench.harness.variants import AUTO_TOPK, VariantSpec
from bench.options.values import MAX_STEPS
from bench.output.schema import ADDED, LEADING, NONCONVEX
from bench.rates.errors import at_best_step_size
from bench.rates.of_variants.problem import ENTRIES
from bench.rates.of_variants.runs import Outcome, Trial, library_run, run_pack
from bench.rates.of_variants.table import Point, ProvedPowers, VariantRates
from bench.rates.packed_problem import DRIFT, NOISE, Block
from mpiddl.architecture.allreduce import group_size
from mpiddl.architecture.graphs.standard import Complete
from mpiddl.architecture.topology import find_topology, is_path
from mpiddl.errors import ConfigurationError
from mpiddl.system.traits import ArchitectureTraits
from mpiddl.variant.spelling import split
lazy from bench.predictions.table_rows import table_row
lazy from bench.predictions.translate import algorithm_of, missing_reference
lazy from bench.rates.cells import proved_term
lazy from theory.rates.cells import order_of_cell

DOUBLINGS = 4  # of T, up to the steps of a run
WORKERS = 4  # the fewest on which a ring is not a complete graph
MAX_WORKERS = 64  # up to which a variant may require its own number, as a graph from a file does
COMPLETE_GRAPH = (
    "on so few workers the graph is complete, so these are not the rates of a sparse graph: use "
    "more --workers"
)

# The step sizes are powers of two. The least that is tried, times the steps, just reaches the
# minimum. The drift bends the error more sharply around the best one, so its grid is finer.
LEAST_DISTANCE = 2
NOISE_GRID = {"largest": 0.5, "per_doubling": 1}
DRIFT_GRID = {"largest": 2.0, "per_doubling": 2}


class VariantStudy:
    """The trials of one variant. Raises ConfigurationError if it cannot be measured."""

    def __init__(
        self, spec: VariantSpec, steps: int, seed: int, workers: int | None = None
    ) -> None:
        _require_measurable(spec, steps)
        self.spec = spec
        self.seed = seed
        horizons = tuple(steps >> halvings for halvings in range(DOUBLINGS, -1, -1))
        noise = Block(NONCONVEX, NOISE, _grid(steps, **NOISE_GRID), ENTRIES, sigma=2.5)
        drift = Block(NONCONVEX, DRIFT, _grid(steps, **DRIFT_GRID), ENTRIES, zeta=1.5, spread=1.0)

        first = Trial(spec, noise, workers or WORKERS, horizons, 1.0, seed)
        if workers is None:
            first = _on_fewest_workers(first)
        elif reason := _why_invalid(first):
            raise ConfigurationError(f"{spec.short_text} with --workers {workers}: {reason}")
        run_pack([first._replace(horizons=(1,))])  # raises now if the simulator cannot run it
        self.noise = _at_each_step_size(first)
        self.drift = _at_each_step_size(first._replace(block=drift))

        # With a linear speed-up, twice the workers need only half the steps.
        doubled = first._replace(workers=2 * first.workers, horizons=horizons[:-1])
        self.doubled = [] if _why_invalid(doubled) else _at_each_step_size(doubled)
        self.trials = [*self.noise, *self.doubled, *self.drift]

    def record(self, outcomes: Mapping[Trial, Outcome]) -> VariantRates:
        """Return the errors at the best step sizes, and their powers."""
        noise = _points(self.noise, outcomes)
        drift = _points(self.drift, outcomes)
        doubled = _points(self.doubled, outcomes) if self.doubled else []

        sync = self.spec.parsed.sync
        lead = max(outcome.lead for outcome in outcomes.values())
        first_warnings = ChainMap(*(outcome.warnings for outcome in outcomes.values()))
        warnings = [*first_warnings.values()]
        if _hides_graph(self.noise[0]):
            warnings.append(COMPLETE_GRAPH)
        return VariantRates(
            variant=self.spec.short_text,
            seed=self.seed,
            workers=self.noise[0].workers,
            noise=[noise[0], *map(_with_power, noise[1:], noise)],
            unlike_data=[drift[0], *map(_with_power, drift[1:], drift)],
            doubled_workers=[*map(_with_power, doubled, noise)],
            proved=_proved_powers(self.noise[0]),
            lead_steps=None if isfinite(sync.staleness) else lead,
            diverged_runs=sum(outcome.errors is None for outcome in outcomes.values()),
            warnings=warnings,
        )


def _require_measurable(spec: VariantSpec, steps: int) -> None:
    if AUTO_TOPK in spec.text:
        raise ConfigurationError(
            f"{AUTO_TOPK} depends on a network and a model, and --only rates has neither: use a "
            "number, such as topk:0.1"
        )
    if spec.has_optimizer:
        *parts, optimizer = map(str.strip, split(spec.text))
        plain = VariantSpec(" / ".join(parts)).short_text
        raise ConfigurationError(
            "--only rates tunes the step size of plain SGD, so it takes no optimizer, and no "
            f'recipe that brings one; got {optimizer}: for the other parts, use --variant "{plain}"'
        )

    least_steps = spec.parsed.sync.period << DOUBLINGS
    if steps < least_steps:
        remedy = f"--steps {least_steps} or more"
        if least_steps > MAX_STEPS:
            remedy = f"--steps {MAX_STEPS} and a period of at most {MAX_STEPS >> DOUBLINGS}"
        raise ConfigurationError(
            f"the least T is 1/{1 << DOUBLINGS} of the {steps} steps, which is less than a round "
            f"of {spec.short_text}: use {remedy}"
        )


def _grid(steps: int, largest: float, per_doubling: float) -> tuple[float, ...]:
    least_power = floor(log2(LEAST_DISTANCE / steps))
    powers = np.arange(log2(largest), least_power - 0.5 / per_doubling, -1 / per_doubling)
    return tuple((2.0 ** powers[::-1]).tolist())


def _why_invalid(trial: Trial) -> str:
    try:
        job = library_run(trial)
        job.check(job.ranks)
    except ConfigurationError as error:
        return str(error)
    return ""


def _hides_graph(trial: Trial) -> bool:
    """Return whether a graph is complete on these workers, unless it is `complete` or a file."""
    architecture: Any = trial.spec.parsed.architecture
    graph = str(ArchitectureTraits(architecture).graph or "complete")
    if is_path(graph) or isinstance(find_topology(graph), Complete):
        return False
    n = trial.workers // group_size(architecture)
    return all((matrix + np.eye(n)).all() for matrix in architecture.matrices(n))


def _on_fewest_workers(trial: Trial) -> Trial:
    """Return the trial on `WORKERS`, or on as many as it needs to run and to show its graph."""
    least = WORKERS * group_size(trial.spec.parsed.architecture)  # a group sends as one worker
    valid = []
    for workers in (least, *range(least + 1, MAX_WORKERS + 1), *range(least - 1, 1, -1)):
        if not _why_invalid(candidate := trial._replace(workers=workers)):
            if not _hides_graph(candidate):
                return candidate
            valid.append(candidate)
    if not valid:
        raise ConfigurationError(_why_invalid(trial._replace(workers=least)))
    return valid[0]


def _at_each_step_size(trial: Trial) -> list[Trial]:
    return [trial._replace(step_size=step_size) for step_size in trial.block.step_sizes]


def _points(trials: list[Trial], outcomes: Mapping[Trial, Outcome]) -> list[Point]:
    """Return the least error at each horizon of `trials`, which differ only in their step size."""
    block = trials[0].block
    horizons = trials[0].horizons
    by_step_size = {trial.step_size: outcomes[trial].errors for trial in trials}
    finished = {lr: errors for lr, errors in by_step_size.items() if errors is not None}
    if not finished:
        return [Point(T) for T in horizons]

    points = []
    for index, T in enumerate(horizons):
        errors = np.array([errors[index, 0] for errors in finished.values()])
        best = at_best_step_size(block._replace(step_sizes=tuple(finished)), errors)
        error, from_plateau = finished[best.step_size][index]
        point = Point(
            steps=T,
            error=best.value,
            step_size=best.step_size,
            at_grid_edge=best.step_size in (block.step_sizes[0], block.step_sizes[-1]),
            on_plateau=bool(from_plateau > error / 2),
        )
        points.append(point)
    return points


def _with_power(point: Point, before: Point) -> Point:
    """Return `point` with the power by which its error fell, at twice the steps or workers."""
    if not (point.error and before.error):
        return point
    factor = 2 if point.steps == before.steps else point.steps / before.steps  # T is rounded
    return replace(point, power=log2(before.error / point.error) / log2(factor))


def _proved_powers(trial: Trial) -> ProvedPowers | None:
    """Return the powers of the variant's row in the table of rates, if it has one."""
    job = library_run(trial)
    row = None if missing_reference(job) else table_row(algorithm_of(job))
    if row is None:
        return None

    order = order_of_cell(row, NONCONVEX)
    leading = proved_term(order, LEADING, {}).powers
    added = proved_term(order, ADDED, {}).powers
    return ProvedPowers(row, a=-leading["T"], b=-added["T"], c=-leading.get("n", 0.0))
