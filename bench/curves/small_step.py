"""Notice a step size that is too small to tell a table's variants apart, or to learn.

For a user's data, runs with the other scaling or without a feature show whether that is the cause.
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from bench.curves.rows import CheckedRow
from bench.inputs.dataset import Dataset
from bench.predictions.planning import share_left, table_step_size
from bench.predictions.study import TOLERANCE
from bench.predictions.tables import ProblemTable
from mpiddl.errors import ConfigurationError
from theory.curves.algorithm import Algorithm
from theory.curves.objective import LinearModel

SMALL_STEP = 0.2  # as a share of 1 / L, the usual step size
LARGER_FACTORS = (10, 3)  # the first keeps a small step within 2 / L, where descent is stable
MAX_SHARE_LEFT = 0.5  # of the initial gap, by bsp at a step size that is advised
SLOW_SHARE = 0.1  # of the initial gap; if bsp leaves more, changes to the data are tried
MIN_STEP_FACTOR = 3  # by which a change must raise the step size, and
MIN_GAP_FACTOR = 2  # lower the share of the gap that is left, to be advised
DOMINANT_FACTOR = 10  # by which a feature must add more curvature than another, to be tried


class _Improvement(NamedTuple):
    """What `bsp` reaches on changed data."""

    step_size: float
    share_left: float  # of the initial gap on those data
    loss: float


def _is_synchronous_sgd(algorithm: Algorithm) -> bool:
    is_lossless = algorithm.uplink.lossless and algorithm.downlink.lossless
    is_in_step = algorithm.period == 1 and not algorithm.staleness
    return algorithm.is_averaging and is_lossless and is_in_step


def _final_loss(table: ProblemTable, share: float) -> float:
    """Return the loss that leaves a share of the initial gap."""
    problem = table.problem()
    minimum = problem.constants.f_star or 0.0
    return minimum + share * (problem.loss(problem.start()) - minimum)


def _try_data(rows: Sequence[CheckedRow], data: Dataset, share: float) -> _Improvement | None:
    """Run `bsp` on other data; None unless it takes larger steps and leaves far below `share`."""
    table = rows[0].table
    assert table.step_size is not None
    other = replace(table, source=data, _problems={}, _objectives={})
    try:
        other.step_size = table_step_size(other, [row.plan.spec for row in rows])
    except ConfigurationError:  # the values do not allow that change
        return None
    if other.step_size < MIN_STEP_FACTOR * table.step_size:
        return None

    other_share = share_left(other, other.step_size)
    if not MIN_GAP_FACTOR * other_share < share:
        return None
    return _Improvement(other.step_size, other_share, _final_loss(other, other_share))


def _limiting_feature(row: CheckedRow, data: Dataset, model: LinearModel) -> int | None:
    """Return the feature that adds most to the curvature behind the step size, if it stands out."""
    optimum = row.plan.optimum
    if optimum is None or data.features.shape[1] == 1:
        return None

    # The step size is limited either by all rows alike, or by those with a large curvature.
    features = model.features
    weights = np.ones(len(features))
    if model.row_curvature(optimum) / model.batch > model.global_smoothness:
        weights = np.vecdot(features, features)
        if model.kind != "least_squares":
            errors = abs(model.dphi(features @ optimum.reshape(-1, model.outputs), model.targets))
            weights *= (errors * (1 - errors)).max(axis=1) ** 2
    shares = np.einsum("k,kj,kj->j", weights, features, features)

    largest = int(shares.argmax())
    is_bias = largest == data.features.shape[1]
    if is_bias or shares[largest] < DOMINANT_FACTOR * shares[shares > 0].min():
        return None
    return largest


def _slowness(rows: Sequence[CheckedRow], model: LinearModel) -> str:
    """Return how much of the gap the table's step size leaves, if leaving out a feature helps."""
    table = rows[0].table
    data = table.source
    row = next((row for row in rows if row.plan.step_size == table.step_size), None)
    if row is None or isinstance(data, str) or all(other.plan.spec.has_optimizer for other in rows):
        return ""
    feature = _limiting_feature(row, data, model)
    if feature is None or not (share := share_left(table, row.study.step_size)) > SLOW_SHARE:
        return ""

    # Without an informative feature, a run can converge sooner and still end at a higher loss.
    without = replace(data, features=np.delete(data.features, feature, axis=1), feature_names=())
    improvement = _try_data(rows, without, share)
    if improvement is None or improvement.loss >= _final_loss(table, share):
        return ""

    size = abs(model.features[:, feature]).max()
    return (
        f"bsp leaves {share:.1%} of the initial gap. The step size {table.step_size:g} is limited "
        f"most by {data.describe_feature(feature)}, whose {data.scaling} values reach {size:.3g}"
    )


def _scaling_advice(rows: Sequence[CheckedRow], are_alike: bool) -> str:
    """Return the advice to scale the features the other way, if runs show that it helps."""
    table = rows[0].table
    data = table.source
    step_size = table.step_size
    if isinstance(data, str) or not any(row.plan.step_size == step_size for row in rows):
        return ""
    if step_size is None or (
        (share := share_left(table, step_size)) < SLOW_SHARE and not are_alike
    ):
        return ""

    scaling = "standardised" if data.scaling == "raw" else "raw"
    other = _try_data(rows, replace(data, scaling=scaling), share)
    if other is None:
        return ""
    return (
        f"Try --features {scaling}: the step size is then {other.step_size:g}, and bsp leaves "
        f"{other.share_left:.1%} of that problem's initial gap, against {share:.1%} here"
    )


def _larger_step_advice(table: ProblemTable, step_size: float) -> str:
    """Return the advice to take a larger step, if noise does not then keep `bsp` from learning."""
    limit = max(MAX_SHARE_LEFT, share_left(table, step_size))
    for factor in LARGER_FACTORS:
        if share_left(table, factor * step_size) < limit:
            return f"Try a larger one, as with --grid {factor * step_size:g}"
    return "A larger one keeps bsp from learning: try more --steps"


def small_step_notice(rows: Sequence[CheckedRow]) -> str:
    """Return a notice if a small step makes one table's `rows` alike or slow; else ""."""
    table = rows[0].table
    model = table.objective()
    if not isinstance(model, LinearModel):
        return ""

    others = [row for row in rows if not _is_synchronous_sgd(row.plan.algorithm)]
    alike = []
    for row in others:
        is_small = row.study.step_size * model.global_smoothness < SMALL_STEP
        ends_like_bsp = abs(row.gap.value - row.baseline.gap) <= TOLERANCE * row.baseline.gap
        if is_small and ends_like_bsp and not row.plan.spec.has_optimizer:
            alike.append(row)

    are_alike = 2 * len(alike) > len(others)
    advice = _scaling_advice(rows, are_alike)
    slowness = _slowness(rows, model)
    if not are_alike:
        if not (slowness or advice):
            return ""
        cause = (
            slowness or f"{getattr(table.source, 'scaling', '')} features make the step size small"
        )
        advice = advice or "Try more --steps, or leave out that column or its extreme rows"
        return f"notice: on {table.name}, {cause}. {advice}"

    step_size = max(row.study.step_size for row in alike)
    advice = advice or _larger_step_advice(table, step_size)
    if slowness:
        advice = f"Here {slowness}. {advice}"
    return (
        f"notice: on {table.name}, the step size {step_size:g} is so small that {len(alike)} of "
        f"{len(others)} other variants end within {TOLERANCE:.0%} of bsp, so a pass says little. "
        f"{advice}"
    )
