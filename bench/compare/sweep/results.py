"""The summary of a sweep: score and cost of each case at its selected step size."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from math import inf
from typing import Any, cast

import numpy as np

from bench.compare.sweep.costs import cost_to_target
from bench.compare.sweep.problems import SweptProblem
from bench.compare.sweep.runs import Choice, SweepCase, SweepExperiment, final_loss
from bench.harness.jobs import Job, Outcome, Outcomes
from bench.output import schema
from bench.output.schema import TEST_ACCURACY, SweepCurve, SweepRecord, SweepRow, SweepTrial
from mpiddl.runtime.record import Curve

TARGET_FRACTION = 0.85  # of the first variant's best accuracy, or of its progress in another metric


def summarize(
    experiment: SweepExperiment,
    choice: Choice,
    finished: Outcomes,
    fine_curve: Callable[[Job], Curve],
    machine: Mapping[str, Any],
) -> SweepRecord:
    """Return the contents of sweep.json."""
    options = experiment.options
    runs = experiment.sweep.outcomes(choice, finished)
    rows = [_row(experiment, case, choice[case], runs[case], finished) for case in runs]
    targets = {
        name: _target(rows, name) if options.target is None else options.target
        for name in experiment.train_sizes
    }

    return SweepRecord(
        rows=[
            _with_target(row, targets[row.problem], [fine_curve(run.job) for run in outcomes])
            for row, outcomes in zip(rows, runs.values(), strict=True)
        ],
        epochs=experiment.epochs,
        batch=options.batch,
        seeds=list(experiment.sweep.seeds),
        network=schema.NetworkRecord(options.network, **asdict(experiment.network)),
        stragglers=options.stragglers,
        left_out=experiment.left_out,
        machine=schema.build(schema.MachineRecord, machine, "the header"),
    )


def _trial(step_size: float | None, outcome: Outcome, is_accuracy: bool) -> SweepTrial:
    if final_loss(outcome) == inf:
        return SweepTrial(step_size)
    score = float(outcome.curve["accuracy"][-1])
    return SweepTrial(step_size, final_loss(outcome), score if is_accuracy else None, score)


def _row(
    experiment: SweepExperiment,
    case: SweepCase,
    step_size: float | None,
    outcomes: Sequence[Outcome],
    finished: Outcomes,
) -> SweepRow:
    """Return the row of `case` without its target; `outcomes` has one run for each seed."""
    factory = experiment.factories[case.problem]
    is_accuracy = factory.metric == TEST_ACCURACY
    shards = [cast(SweptProblem, run.job.run.problem).shards for run in outcomes]

    search = experiment.sweep
    grid = search.candidates(case)
    trials = []
    for candidate in grid:
        tuning_run = finished[search.key(case, candidate, search.seeds.start)]
        trials.append(_trial(candidate, tuning_run, is_accuracy))

    epochs_per_step = case.workers * experiment.options.batch / experiment.train_sizes[case.problem]
    row = SweepRow(
        problem=case.problem,
        sharding=experiment.shards_name(case),
        name=case.name,
        workers=case.workers,
        variant=str(outcomes[0].job.run.variant),
        epochs=epochs_per_step * float(outcomes[0].curve["step"][-1]),
        step_size=step_size,
        edge=len(grid) > 1 and step_size in (grid[0], grid[-1]),
        diverged=any(final_loss(outcome) == inf for outcome in outcomes),
        trials=trials,
        metric=factory.metric,
        higher_is_better=factory.higher_is_better,
        largest_weight=max(max(getattr(one, "weights", [1.0])) for one in shards),
    )
    if row.diverged:
        return row

    curve = _mean_curve(outcomes, epochs_per_step)
    if not is_accuracy:
        unknown: schema.Numbers = [None] * len(curve.score)
        curve = replace(curve, accuracy=unknown, accuracy_std=unknown)
    return replace(
        row,
        loss=curve.loss[-1],
        accuracy=curve.accuracy[-1],
        accuracy_std=curve.accuracy_std[-1],
        score=curve.score[-1],
        score_std=curve.score_std[-1],
        seconds=curve.seconds[-1],
        bytes=curve.bytes[-1],
        curve=curve,
    )


def _mean_curve(outcomes: Sequence[Outcome], epochs_per_step: float) -> SweepCurve:
    """Return the mean over seeds, with standard deviations if there are several."""
    steps = outcomes[0].curve["step"]
    means = {}
    for column in ("seconds", "bytes", "loss", "accuracy"):
        means[column] = np.mean([run.curve[column] for run in outcomes], axis=0).tolist()

    deviations = _deviations([run.curve["accuracy"] for run in outcomes])

    epochs = epochs_per_step * steps
    return SweepCurve(
        epochs.tolist(),
        **means,
        steps=steps.tolist(),
        accuracy_std=deviations,
        score=means["accuracy"],
        score_std=deviations,
        loss_std=_deviations([run.curve["loss"] for run in outcomes]),
    )


def _deviations(by_seed: Sequence[Any]) -> list[float | None]:
    """Return the standard deviation of each column (seeds, m); None if there is only one seed."""
    if len(by_seed) == 1:
        return [None] * len(by_seed[0])
    return cast(list[float | None], np.std(by_seed, axis=0, ddof=1).tolist())


def _target(rows: Sequence[SweepRow], problem: str) -> float | None:
    """Return the default target of `problem`; None if all of its runs diverged."""
    finished = [row for row in rows if row.problem == problem and row.curve]
    if not finished:
        return None

    first = finished[0]
    curves = [row.curve.score for row in finished if row.curve and row.name == first.name]
    initial, final = np.array([(curve[0], curve[-1]) for curve in curves], dtype=float).T
    best = final.max() if first.higher_is_better else final.min()
    baseline = 0.0 if first.metric == TEST_ACCURACY else np.nan_to_num(initial.mean())
    return float(baseline + TARGET_FRACTION * (best - baseline))


def _with_target(row: SweepRow, target: float | None, fine_curves: Sequence[Curve]) -> SweepRow:
    """Return `row` with the mean of its seeds' costs, if all of them reach `target`."""
    row = replace(row, target=target)
    if row.curve is None or target is None:
        return row

    costs = [cost_to_target(fine, target, row.higher_is_better) for fine in fine_curves]
    if missed := [fine for fine, cost in zip(fine_curves, costs, strict=True) if cost is None]:
        is_unknown = all(fine["step"][-1] < row.curve.steps[-1] for fine in missed)
        return replace(row, cost_is_unknown=is_unknown)

    seconds, sent = np.mean(np.array(costs), axis=0).tolist()
    seconds_std, sent_std = _deviations(costs)
    return replace(
        row,
        seconds_to_target=seconds,
        bytes_to_target=sent,
        seconds_to_target_std=seconds_std,
        bytes_to_target_std=sent_std,
    )
