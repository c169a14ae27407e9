"""The summary of a sweep: score and cost of each case at its selected step size."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from math import inf
from typing import Any, cast

import numpy as np

from bench.commands.sweep.problems import SweptProblem
from bench.commands.sweep.runs import Choice, SweepCase, SweepExperiment, final_loss
from bench.harness.jobs import Outcome, Outcomes
from bench.output import schema
from bench.output.schema import TEST_ACCURACY, SweepCurve, SweepRecord, SweepRow, SweepTrial

TARGET_FRACTION = 0.85  # of the first variant's best accuracy, or of its progress in another metric


def summarize(
    experiment: SweepExperiment,
    choice: Choice,
    finished: Outcomes,
    machine: Mapping[str, Any],
) -> SweepRecord:
    """Return the contents of sweep.json."""
    options = experiment.options
    rows = [
        _row(experiment, case, choice[case], outcomes, finished)
        for case, outcomes in experiment.sweep.outcomes(choice, finished).items()
    ]
    targets = {
        name: _target(rows, name) if options.target is None else options.target
        for name in experiment.train_sizes
    }

    return SweepRecord(
        rows=[_with_target(row, targets[row.problem]) for row in rows],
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
    """Return the mean over seeds, with the score's standard deviation if there are several."""
    steps = outcomes[0].curve["step"]
    means = {}
    for column in ("seconds", "bytes", "loss", "accuracy"):
        means[column] = np.mean([run.curve[column] for run in outcomes], axis=0).tolist()

    deviations: list[float | None] = [None] * len(steps)
    if len(outcomes) > 1:
        deviations = np.std([run.curve["accuracy"] for run in outcomes], axis=0, ddof=1).tolist()

    epochs = epochs_per_step * steps
    return SweepCurve(
        epochs.tolist(),
        **means,
        steps=steps.tolist(),
        accuracy_std=deviations,
        score=means["accuracy"],
        score_std=deviations,
    )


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


def cost_to_target(
    curve: SweepCurve, target: float, higher_is_better: bool = True
) -> tuple[float, float] | None:
    """Return the seconds and bytes until the score first reaches `target`, or None."""
    score, seconds, sent = np.array([curve.score, curve.seconds, curve.bytes], dtype=float)
    if not higher_is_better:
        score = -score
        target = -target
    reached = np.flatnonzero(score >= target)
    if not reached.size:
        return None

    # Interpolate linearly between the snapshots before and after the crossing.
    pair = slice(max(reached[0] - 1, 0), reached[0] + 1)
    seconds_needed = np.interp(target, score[pair], seconds[pair])
    bytes_needed = np.interp(target, score[pair], sent[pair])
    return float(seconds_needed), float(bytes_needed)


def _with_target(row: SweepRow, target: float | None) -> SweepRow:
    cost = None
    if row.curve and target is not None:
        cost = cost_to_target(row.curve, target, row.higher_is_better)
    seconds, sent = cost or (None, None)
    return replace(row, target=target, seconds_to_target=seconds, bytes_to_target=sent)
