"""The order of a run's rows, where its steps go back: it was resumed, or its counter restarted."""

from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from theory.testbed import Floats

MIN_ROWS = 10  # of an increasing stretch that is a part of a run, and not an accident of sorting


def _is_shuffled(steps: Floats, values: Floats) -> bool:
    """Whether sorting restores one run: no step has two values, and no long stretches overlap."""
    order = np.argsort(steps, kind="stable")
    repeated = np.diff(steps[order]) == 0
    same = np.isclose(values[order][1:], values[order][:-1], 0, 0, equal_nan=True)
    parts = np.split(steps, np.flatnonzero(np.diff(steps) < 0) + 1)
    overlap = any(b[0] <= a[-1] and b[-1] >= a[0] for a, b in pairwise(parts))
    return bool(same[repeated].all()) and not (overlap and min(map(len, parts)) >= MIN_ROWS)


def _continues(before: Floats, after: Floats) -> bool:
    """Whether a curve goes on nearer to where it ended than to where it began."""
    count = max(1, min(len(before) // 10, len(after), 5))
    first, last, then = (np.median(x) for x in (before[:count], before[-count:], after[:count]))
    with np.errstate(invalid="ignore"):
        return bool(abs(then - last) < abs(then - first))


def order_rows(
    steps: Floats, epochs: Floats, values: Floats, logged: NDArray[np.bool_]
) -> tuple[NDArray[np.intp], Floats, list[tuple[int, str]]]:
    """Return the rows that count, their steps in increasing order, and notices with their rows.

    `values` is the run's main quantity, and `logged` marks the rows that have it.
    """
    new_epoch = (np.diff(epochs) > 0) & (steps[1:] <= steps[0]) & (steps[:-1] > 0)
    starts = (np.flatnonzero((np.diff(steps) < 0) | new_epoch) + 1).tolist()
    if not starts or (not new_epoch.any() and _is_shuffled(steps[logged], values[logged])):
        rows = np.argsort(steps, kind="stable")
        return rows, steps[rows], [(x, "the rows are not in order, and are sorted") for x in starts]
    spacing = float(np.median(np.diff(np.unique(steps)))) if np.ptp(steps) else 1.0
    total, valid, notices = steps.copy(), np.arange(starts[0]), []
    for start, stop in pairwise([*starts, len(steps)]):
        part, offset = np.arange(start, stop), total[start - 1] - steps[start - 1]
        before, after = (values[rows[logged[rows]]] for rows in (valid, part))
        restarts = steps[start] < steps[0] + spacing
        if restarts and (
            epochs[start] > epochs[start - 1]
            or (len(before) and len(after) and _continues(before, after))
        ):
            offset = total[start - 1] + (0 if steps[start] else np.ceil(spacing))
            notice = "the step counter restarts, and is counted on"
        elif restarts:
            offset = 0
            notice = "a new run starts, and only the last counts; a column seed would separate them"
        else:
            notice = "the steps go back, as in a resumed run; the later values count"
        total[part] += offset
        valid = np.r_[valid[total[valid] < total[start]], part]
        notices.append((start, notice))
    return valid, total[valid], notices
