"""The order of a run's rows, where its steps go back: it was resumed, or its counter restarted.

The later values count. `lr` may change there; with --restarts, any numeric setting may.
--restarts continue gives no HOLDS if the loss diverges before a restart and then starts afresh.

Ranks may print at their own pace: if over 80 % of the steps have a row of each, the rows are sorted
by step. Whole logs that follow each other need --column seed=rank.
"""

from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from theory.testbed import Floats

Rows = NDArray[np.intp]

MIN_ROWS = 10  # of an increasing stretch that is a part of a run, and not an accident of sorting
AMBIGUOUS = "the steps go back: either this run goes on, or another one starts"


def order_rows(
    steps: Floats,
    values: Floats,
    logged: NDArray[np.bool_],
    *,
    restarts: str | None,
    only_sort: bool,
) -> tuple[Rows, Floats, str]:
    """Return the rows that count, their steps in increasing order, and a notice if they went back.

    `values` is the run's main quantity, and `logged` marks the rows that have it. The notice
    AMBIGUOUS means that only the option `restarts` can decide. With `only_sort`, steps that go
    back replace no rows, as where workers print at their own pace.
    """
    starts = _starts(steps)
    if not len(starts):
        return np.arange(len(steps)), steps, ""
    if only_sort or _is_shuffled(steps[logged], values[logged]):
        rows = np.argsort(steps, kind="stable")
        return rows, steps[rows], "the rows are not in order, and are sorted"

    spacing = np.ceil(np.median(np.diff(np.unique(steps))))
    new_starts = starts[steps[starts] < steps[0] + spacing]
    notice = "the steps go back, as in a resumed run; the later values count"
    if restarts == "continue":
        steps = _count_on(steps, new_starts, spacing)
        notice = "the step counter restarts, and is counted on"
    rows = _surviving_rows(steps, starts)
    loses_most_rows = 2 * len(rows) < len(steps)  # they may be of a loop over other data
    if not restarts and (len(new_starts) or loses_most_rows):
        notice = AMBIGUOUS
    return rows, steps[rows], notice


def _starts(steps: Floats) -> Rows:
    """Return the rows at which the steps go back."""
    return np.flatnonzero(np.diff(steps) < 0) + 1


def _is_shuffled(steps: Floats, values: Floats) -> bool:
    """Whether sorting restores one run: no step has two values, and no long stretches overlap.

    For example:

        step 100 loss 2.1
        step 20 loss 2.4    (sorted as text)
    """
    order = np.argsort(steps, kind="stable")
    is_repeated = np.diff(steps[order]) == 0
    earlier = values[order][:-1][is_repeated]
    later = values[order][1:][is_repeated]
    if not np.array_equal(earlier, later, equal_nan=True):
        return False

    stretches = np.split(steps, _starts(steps))
    if min(map(len, stretches)) < MIN_ROWS:
        return True
    return all(second[-1] < first[0] for first, second in pairwise(stretches))


def _count_on(steps: Floats, new_starts: Rows, spacing: float) -> Floats:
    """Return the steps of a counter that starts again at some rows, as if it had gone on.

    For example:

        step 300 loss 2.1
        step 10 loss 2.0    (step 310, and so is a step 0)
    """
    offsets = np.zeros_like(steps)
    offsets[new_starts] = steps[new_starts - 1]
    offsets[new_starts[steps[new_starts] == 0]] += spacing
    return steps + np.cumsum(offsets)


def _surviving_rows(steps: Floats, starts: Rows) -> Rows:
    """Return the rows that no later resumption replaces.

    For example:

        step 500 loss 2.1    (replaced, like every step from 410 on)
        step 410 loss 2.2
    """
    resumed_at = np.full_like(steps, np.inf)
    resumed_at[starts - 1] = steps[starts]
    earliest_later_start = np.minimum.accumulate(resumed_at[::-1])[::-1]
    return np.flatnonzero(steps < earliest_later_start)
