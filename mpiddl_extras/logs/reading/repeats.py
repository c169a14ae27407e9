"""Several losses at one step.

The values decide before the words do. Losses that agree are averaged. If they differ and a word
tells them apart, only the training rows count. If they differ and no word does, `hints`
refuses the log and shows each series.

Where only some steps have one more row, that row is no worker's, so a word alone sets it apart
(`_is_occasional`). Without a word, the later value counts if it lies on the curve, as after a
resumption.

Two series differ if they are further apart than their noise explains, and by more than 2 % of the
loss. A word is a label, a flag such as is_val, a held-out metric in the row, or a heading.
"""

import numpy as np

from mpiddl.system.inputs.tables import Array, Table
from mpiddl_extras.logs.reading.names import TEST_HEADING, is_held_out, is_training
from mpiddl_extras.logs.reading.points import MIN_REGULAR, Mask, Points, exceeds_noise

FALSE = {"", "0", "0.0", "false", "False", "FALSE"}  # as JSON, pandas and Excel write a flag
TRUE = {"1", "1.0", "true", "True", "TRUE"}


def evaluations(points: Points) -> Mask:
    """Return the rows that a word sets apart from training, where the values bear it out."""
    found = np.zeros(len(points.values), bool)
    for column in points.labels:
        marked = marked_rows(points.table, column)
        if points.table.name(column) == TEST_HEADING:
            marked[0] &= _has_training_at_first_step(points, marked)
            found |= _evaluations_between_steps(points, marked)
        found |= _evaluations_at_steps(points, marked)
    return found


def marked_rows(table: Table, column: int) -> Mask:
    """Return the rows that a column's name or labels set apart from training.

    Each of these columns marks the second row:

        is_val  is_train  val_acc  kind   suffix
        0       1                  train
        1       0         0.9      ema    on held out data
    """
    name = table.name(column)
    cells = table.cells[:, column]
    is_flag = set(cells) <= FALSE | TRUE
    if is_flag and is_held_out(name):
        return is_in(cells, TRUE)
    if is_flag and is_training(name):
        return is_in(cells, FALSE)
    if is_held_out(name):
        return np.asarray(cells != "")
    labels = labels_in(cells)
    if training := set(filter(is_training, labels)):
        return ~is_in(cells, training)
    return is_in(cells, set(filter(is_held_out, labels)))


def labels_in(cells: Array) -> set[str]:
    """Return the distinct cells that are empty or have more than the characters of a number."""
    return {cell for cell in set(cells) if not cell or cell.strip("0123456789+-.,eE")}


def is_in(cells: Array, labels: set[str]) -> Mask:
    """Return which cells are among `labels`. For text, np.isin takes a pass for each label."""
    return np.fromiter((cell in labels for cell in cells), bool, len(cells))


def _evaluations_at_steps(points: Points, marked: Mask) -> Mask:
    """Return the `marked` rows that are a series of their own beside the rows of training.

    For example:

        step 10 loss 2.5
        step 10 loss 3.1 val_acc 0.9
    """
    extra = _extra_rows(points, marked)
    if _is_occasional(points, marked):
        return extra
    if points.differ(extra, ~marked):
        return marked
    return np.zeros_like(marked)


def _extra_rows(points: Points, marked: Mask) -> Mask:
    """Return the `marked` rows that add to the usual rows of a step.

    A row of training may be marked too, and adds none:

        step 10 loss 2.5
        step 20 loss 2.4 val_acc 0.9
    """
    marks = points.count(marked)
    unmarked_counts = points.counts[marks == 0]
    usual = np.median(unmarked_counts) if len(unmarked_counts) else 1
    has_extra = (points.counts > usual) & (points.counts > marks)
    return np.asarray(marked & has_extra[points.positions])


def _has_usual_count(points: Points, rows: Mask) -> Mask:
    """Return the positions that have as many of `rows` as nearly all have; none if counts vary."""
    counts = points.count(rows)
    is_usual = counts == np.median(counts)
    return np.asarray(is_usual & (is_usual.mean() > MIN_REGULAR))


def _is_occasional(points: Points, marked: Mask) -> bool:
    """Whether at most half of the steps have a marked row, and the other rows are regular."""
    is_marked = points.count(marked) > 0
    return bool(is_marked.mean() <= 0.5 and _has_usual_count(points, ~marked).any())


def _has_training_at_first_step(points: Points, headed: Mask) -> bool:
    """Whether the first step has the usual rows without its `headed` one.

    If not, the heading is a mere banner:

        Loaded 60000 training and 10000 test images
        step 10 loss 2.5
    """
    return bool(_has_usual_count(points, ~headed)[0])


def _evaluations_between_steps(points: Points, headed: Mask) -> Mask:
    """Return the `headed` rows that interrupt the even spacing of the steps, and leave the curve.

    For example:

        step 100 loss 2.5
        Testing
        step 101 loss 3.1
        step 110 loss 2.4
    """
    found = np.zeros_like(headed)
    bends = np.diff(points.values, 2)
    if not len(bends):
        return found
    gaps = np.diff(points.table.numbers(points.roles["step"]))
    before = gaps[:-1]
    after = gaps[1:]
    is_between = headed[1:-1] & (before > 0) & (after > 0) & (before + after <= np.median(gaps))
    if exceeds_noise(bends[is_between] / 2, points.values):
        found[1:-1] = is_between
    return found
