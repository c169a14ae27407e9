"""The series that share the steps of a log, and the --where that picks each.

No option is offered for a series that may be of validation.
"""

import numpy as np

from mpiddl.system.inputs.errors import file_error, option
from mpiddl.system.inputs.tables import is_numeric
from mpiddl_extras.logs.reading.names import ALL, OCCURRENCE, is_held_out, is_round
from mpiddl_extras.logs.reading.points import Mask, Points, group_numbers
from mpiddl_extras.logs.reading.repeats import marked_rows
from mpiddl_extras.logs.reading.roles import MAX_CHOICES, main_quantity, whole_key
from theory.testbed import Floats

Series = dict[str, Mask]  # the rows of each series, by the value of --where that picks them

MAX_LABELS_PER_ROW = 2  # of the fullest step; a column with more labels holds a measurement
MIN_ROWS_PER_LABEL = 2  # in the median; a label that occurs once is a note, and names no series
MIN_TEST_SPACING = 1.5  # times that of training; a test comes at most at every second step


def refuse_differing_series(points: Points, restarts: str | None, *, are_chosen: bool) -> None:
    """Raise ConfigurationError if the rows are of several runs, or of series that differ.

    The latter are averaged if they are of workers, or `are_chosen` with --where occurrence.
    """
    columns = [column for column in points.labels if splits_steps(points, column)]
    if points.is_resumed and (
        fixed := [j for j in columns if not _may_change(points, j, restarts)]
    ):
        cells = points.table.cells
        finest = max(fixed, key=lambda j: group_numbers(points.steps, cells[:, j]).max())
        raise _several_runs(points, finest)

    if are_chosen or (points.has_lagging_workers and not columns):
        return
    if (points.table.numbers(points.roles["step"]) % 1).any():
        return  # rows that share a rounded epoch are separate points
    is_occasional = np.mean(np.bincount(points.steps) > 1) <= 0.5
    if is_occasional and (restarts or points.are_last_rows_smooth()):
        return  # the later value counts

    # Tell the series apart by a label if one does, and otherwise by their order within a step.
    candidates = [(points.table.key(column), _by_label(points, column)) for column in columns]
    for key, series in [*candidates, (OCCURRENCE, _by_occurrence(points))]:
        least = 1 if key == OCCURRENCE else MIN_ROWS_PER_LABEL
        if any(points.differ(x, _longest(series)) for x in series.values() if x.sum() >= least):
            cause = (
                f"steps have several values of {main_quantity(points.roles)} that differ, and no "
                f"word says which is of training. They end at {_describe(points, key, series)}"
            )
            remedy = f"Choose one, or take the mean of workers with --where {OCCURRENCE}={ALL}"
            if key != OCCURRENCE:
                remedy += f", or read them as seeds with {option('--column', 'seed', key)}"
            if is_occasional:
                remedy += ". If the run was resumed, add --restarts last"
            raise file_error(points.table.path, None, cause, remedy)


def splits_steps(points: Points, column: int) -> bool:
    """Whether a column has a few labels that tell apart the rows of a step.

    For example:

        [G] step 10 loss 2.5
        [D] step 10 loss 0.7
    """
    most_rows = np.bincount(points.steps).max()
    if most_rows == 1:
        return False
    labels = group_numbers(points.table.cells[:, column])
    sizes = np.bincount(labels)
    if len(sizes) > MAX_LABELS_PER_ROW * most_rows or np.median(sizes) < MIN_ROWS_PER_LABEL:
        return False
    return bool(group_numbers(points.steps, labels).max() > points.steps.max())


def _may_change(points: Points, column: int, restarts: str | None) -> bool:
    """Whether a column may change as a run is resumed, and so does not name another run.

        step 500 loss 2.1 lr 0.1
        step 410 loss 2.2 lr 0.01

    Besides lr, a remark may change, a column without a name, and with `restarts` any number.
    """
    name = points.table.name(column)
    cells = points.table.cells[:, column]
    if name in ("", "suffix") or is_held_out(name):
        return True
    if name == "prefix" and restarts == "continue":
        return True
    if restarts and all(is_numeric(cell) for cell in set(cells) if cell):
        return True
    first_rates = set(cells[points.steps == 0])  # two of them start two runs
    return column == points.roles.get("lr") and len(first_rates) == 1


def _several_runs(points: Points, column: int) -> Exception:
    table = points.table
    key = table.key(column)
    runs = _describe(points, key, _by_label(points, column))
    cause = f"{table.describe(column)} splits the rows into runs that end at {runs}"
    remedy = (
        f"Choose one, or read them as seeds: {option('--column', 'seed', whole_key(table, column))}"
    )
    if key == "prefix":
        remedy += ". If they are one run, add --restarts continue"
    if is_round(table.name(column)):
        remedy = choice_of_rounds(key)
    return file_error(table.path, None, cause, remedy)


def choice_of_rounds(name: str) -> str:
    """Return how to read a log whose steps or epochs start again in each round."""
    return (
        f"Take each round's mean with {option('--column', 'step', name)} "
        f"--where {OCCURRENCE}={ALL}, or count on through the rounds with --restarts continue"
    )


def _by_label(points: Points, column: int) -> Series:
    cells = points.table.cells[:, column]
    labels = list(dict.fromkeys(cells))
    return {label: cells == label for label in labels[:MAX_CHOICES]}


def _by_occurrence(points: Points) -> Series:
    """Return the first rows of the steps, the second rows, and so on.

    They are counted from the end if an occasional extra row comes first:

        step 50 loss 3.1    (a test)
        step 50 loss 2.5
    """
    most_rows = points.counts.max()
    numbers = [*range(1, most_rows)[:MAX_CHOICES], most_rows]
    if points.counts.min() < most_rows and points.are_last_rows_smooth():
        numbers = [-number for number in numbers]
    return {str(number): points.pick(str(number)) for number in numbers}


def _longest(series: Series) -> Mask:
    return max(series.values(), key=np.count_nonzero)


def _describe(points: Points, key: str, series: Series) -> str:
    """List the last value of each series, with its option unless it may be of a test."""
    marks = [marked_rows(points.table, column) for column in points.labels]
    steps = points.table.numbers(points.roles["step"])
    usual_spacing = _spacing(steps[_longest(series)])

    parts = []
    for label, rows in series.items():
        is_marked = any(marked[rows].mean() > 0.5 > marked[~rows].mean() for marked in marks)
        is_sparse = _spacing(steps[rows]) > MIN_TEST_SPACING * usual_spacing
        hint = "perhaps of a test" if is_marked or is_sparse else option("--where", key, label)
        parts.append(f"{points.values[rows][-1]:.7g} ({hint})")
    return " and ".join(parts)


def _spacing(steps: Floats) -> float:
    """Return the mean distance between the distinct steps; infinity if there is only one."""
    gaps = np.diff(np.unique(steps))
    return float(gaps.mean()) if len(gaps) else np.inf
