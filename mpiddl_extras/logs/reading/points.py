"""The rows of a log that have a loss, grouped by step, and a test of whether two series differ."""

from collections.abc import Mapping

import numpy as np
from numpy.typing import NDArray

from mpiddl.system.inputs.tables import Array, Table
from mpiddl_extras.logs.reading.names import CLIENTS, WORKERS, canonical
from mpiddl_extras.logs.reading.roles import main_quantity
from theory.testbed import Floats

Mask = NDArray[np.bool_]
Groups = NDArray[np.intp]  # for each row, a number from 0 that the rows of one group share

MIN_REGULAR = 0.8  # share of steps with equally many rows; the rest allows for a crash or a restart
TOLERANCE = 0.02  # of the loss; `check --baseline` allows as much between two seeds
MAX_DEVIATIONS = 6  # of one value, which are about four of the difference of two
MEDIAN_BEND = 1.65  # the median absolute second difference of noise with deviation 1


class Points:
    """The rows of a log that have a loss.

    Rows share a *position* if they have one step and worker, and the run was not resumed between
    them. These have the positions 0, 0 and 1, and the occurrences 1, 2 and 1:

        step 10 loss 2.5
        step 10 loss 3.1
        step 20 loss 2.4

    Attributes
    ----------
    values : the loss of each row
    labels : the columns that may tell the rows of a position apart
    steps : the group of each row's step, seed and epoch
    positions, occurrences : those of each row
    counts : the number of rows at each position
    has_lagging_workers : whether the steps go back because workers print at their own pace
    is_resumed : whether they go back for another reason
    """

    def __init__(self, table: Table, roles: Mapping[str, int], labels: list[int]) -> None:
        self.table = table
        self.roles = roles
        self.values = table.floats(roles[main_quantity(roles)])

        counters = [roles[role] for role in ("step", "seed", "epoch") if role in roles]
        self.steps = group_numbers(*table.cells[:, counters].T)
        self.has_lagging_workers = _has_lagging_workers(self.steps)
        self.is_resumed = _goes_back(self.steps).any() and not self.has_lagging_workers

        # Clients whose curves follow each other are separate runs.
        names = WORKERS if self.is_resumed else WORKERS + CLIENTS
        worker_columns = [column for column in labels if canonical(table.name(column)) in names]
        self.labels = [column for column in labels if column not in worker_columns]

        self.positions = self.steps
        if worker_columns:
            self.positions = group_numbers(self.steps, *_workers(table, worker_columns).T)
        if self.is_resumed:
            self.positions = group_numbers(self.positions, np.cumsum(_goes_back(self.steps)))
        self.counts = np.bincount(self.positions)
        self.occurrences = occurrences_of(self.positions)

    def pick(self, occurrences: str) -> Mask:
        """Return the rows of --where occurrence=1,2; -1 is the last row of a position."""
        if self.counts.max() == 1:  # the option is meant for the other log of a comparison
            return np.ones(len(self.values), bool)
        wanted = occurrences.split(",")
        from_end = self.occurrences - self.counts[self.positions] - 1
        return np.isin(self.occurrences.astype(str), wanted) | np.isin(from_end.astype(str), wanted)

    def count(self, rows: Mask) -> NDArray[np.intp]:
        """Return how many of `rows` each position has."""
        return np.bincount(self.positions[rows], minlength=len(self.counts))

    def curve(self, rows: Mask) -> Floats:
        """Return the mean of `rows` at each position, or NaN where it has none."""
        sums = np.bincount(self.positions, np.where(rows, self.values, 0))
        return sums / self.count(rows)

    def differ(self, rows: Mask, others: Mask) -> bool:
        """Whether `rows` leave the curve of `others`.

        A value on the way to the curve's adjacent point is on the curve, like the second of

            epoch 1 loss 3.0
            epoch 1 loss 2.5
            epoch 2 loss 2.0
        """
        if not rows.any() or not others.any():
            return False
        curve = self.curve(others)
        if self.occurrences[rows].mean() > self.occurrences[others].mean():
            adjacent = np.append(curve[1:], np.nan)
        else:
            adjacent = np.pad(curve, 1, "reflect", reflect_type="odd")[:-2]  # extrapolates
        values = self.curve(rows)
        nearest = np.clip(values, np.fmin(curve, adjacent), np.fmax(curve, adjacent))
        gaps = values - nearest
        return exceeds_noise(gaps[np.isfinite(curve)], curve)

    def are_last_rows_smooth(self) -> bool:
        """Whether the last rows of the positions make a curve as smooth as the first rows do."""
        first_bends = np.diff(self.curve(self.pick("1")), 2)
        last_bends = np.diff(self.curve(self.pick("-1")), 2)
        return bool(np.nansum(np.abs(last_bends)) <= np.nansum(np.abs(first_bends)))


def exceeds_noise(gaps: Floats, curve: Floats) -> bool:
    """Whether gaps to a curve exceed TOLERANCE, and the curve's noise singly or in their mean."""
    gaps = gaps[np.isfinite(gaps)]
    bends = np.diff(curve[np.isfinite(curve)], 2)
    if not len(gaps) or not len(bends):
        return False

    # Second differences remove the curve's trend, and leave its noise.
    noise = np.median(np.abs(bends)) / MEDIAN_BEND
    mean_size = np.abs(gaps).mean()
    scaled_mean = abs(gaps.mean()) * np.sqrt(len(gaps))  # as noisy as a single gap
    typical_loss = np.median(np.abs(curve[np.isfinite(curve)]))
    is_significant = max(mean_size, scaled_mean) > MAX_DEVIATIONS * noise
    return bool(is_significant and mean_size > TOLERANCE * typical_loss)


def group_numbers(*columns: Array) -> Groups:
    """Number the distinct rows of some columns from 0, in the order in which they first occur."""
    numbers: dict[tuple[object, ...], int] = {}
    rows = zip(*columns, strict=True)
    return np.fromiter((numbers.setdefault(row, len(numbers)) for row in rows), np.intp)


def occurrences_of(groups: Groups) -> NDArray[np.intp]:
    """Count the rows of each group from 1."""
    order = np.argsort(groups, kind="stable")
    sorted_index = np.argsort(order)
    start_of_group = np.searchsorted(groups[order], groups)
    return sorted_index - start_of_group + 1


def _goes_back(steps: Groups) -> Mask:
    """Return the rows whose step first occurred before that of the previous row."""
    return np.diff(steps, prepend=0) < 0


def _workers(table: Table, columns: list[int]) -> Array:
    """Return the cells that name each row's worker. A row without any has the previous row's.

    For example:

        [rank 1] step 10 loss 2.5
        step 10 loss 3.1 val_acc 0.9
    """
    names = table.cells[:, columns]
    is_named = (names != "").any(axis=1)
    named_rows = np.where(is_named, np.arange(len(names)), 0)
    return names[np.maximum.accumulate(named_rows)]


def _has_lagging_workers(steps: Groups) -> bool:
    """Whether the steps go back only because one worker prints ahead of another.

        [rank 0] step 20 loss 2.4
        [rank 1] step 10 loss 2.5

    Nearly all steps then have equally many rows. So have n runs that follow each other, but their
    steps go back only n - 1 times.
    """
    counts = np.bincount(steps)
    workers = counts.max()
    if workers == 1 or np.mean(counts == workers) <= MIN_REGULAR:
        return False
    return bool(_goes_back(steps).sum() >= workers)
