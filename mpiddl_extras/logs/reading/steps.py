"""From the counter of a log to the number of updates.

Of several counters, global_step or num_updates comes first, then step or iter, batch,
current_steps, and a bare counter. A bare counter that rises by a multiple of 16 is never taken for
steps. Any other is if it stands beside a rate such as it/s, has the form [epoch][10/50], or rises
by 1 within epochs. A `Step` of Weights & Biases that rises by 1 counts calls, and is refused.

If a counter restarts, an epoch adds the counter's total, or else its last row if that is off the
grid, as in 0, 20, 24. Rows 0 and 20 allow 21 to 40 steps. That range widens the interval against a
baseline, and a theorem's verdict must hold at both ends.

Without steps, epochs or rounds are counted, and no bound is evaluated. If epochs are fractions, the
rows are counted. --column step=round takes rounds for steps.
"""

import re
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from mpiddl.system.inputs.errors import file_error
from mpiddl.system.inputs.tables import Table
from mpiddl_extras.logs.reading.names import CLIENTS, WORKERS, canonical, is_round, role_of
from mpiddl_extras.logs.reading.points import group_numbers, occurrences_of
from mpiddl_extras.logs.reading.roles import main_quantity, numeric_columns
from theory.testbed import Floats

MAX_STEP = 1e15
ROW = "row number"  # the counter of a log that has none
COUNTS_STEPS = re.compile(  # a loss beside a rate of steps, or beside "[epoch][batch/batches]"
    r"(?im)^(?=.*loss).*(\d ?(it/s|s/it|batch/s|s/batch|m?s/step)|\d\] {0,3}\[ {0,9}\d{1,9} ?/).*"
)
COUNTS_ROUNDS = re.compile(r"(?im)^(?=.*loss).*\bround\W{1,4}\d{1,9} ?/.*")  # "Round 3/50 loss 2"
KERAS_SAMPLES = "Train on "  # versions of Keras that print this count samples, and call them steps
BATCH_MULTIPLE = 16  # of most batch sizes, and of few logging intervals
UNKNOWN_EPOCH_ADVICE = "log a step that counts on through the epochs, whose length is not known"


@dataclass(frozen=True)
class EpochLength:
    """The `steps` that an epoch is taken to have, and the range that the log allows."""

    steps: float
    least: float
    most: float

    def __str__(self) -> str:
        if self.least == self.most:
            return f"{self.steps:.0f} steps"
        return f"{self.least:.0f} to {self.most:.0f} steps; {self.steps:.0f} are counted"


def counter_hints(table: Table, text: str) -> str:
    """Return the parts of a log's text that tell what a counter without a name counts."""
    if "counter" not in map(canonical, table.header):
        return ""
    if KERAS_SAMPLES in text:
        return KERAS_SAMPLES
    line = COUNTS_STEPS.search(text) or COUNTS_ROUNDS.search(text)
    return line[0] if line else ""


def count_rows(table: Table, roles: dict[str, int], *, joins_prefixes: bool) -> Table:
    """Add a column that counts the points of each run and series, and give it the role step."""
    numeric = numeric_columns(table)
    remarks = ("suffix", "prefix") if joins_prefixes else ("suffix",)

    # A series has a seed, a worker or a label. A remark such as "best" does not start another.
    labels = []
    for column, cells in enumerate(table.cells.T):
        is_text = column not in numeric and 2 * len(set(cells)) <= len(cells)
        is_worker = canonical(table.name(column)) in WORKERS + CLIENTS
        if (
            column == roles.get("seed")
            or is_worker
            or (is_text and table.name(column) not in remarks)
        ):
            labels.append(cells)
    is_point = table.cells[:, roles[main_quantity(roles)]] != ""
    counts = occurrences_of(group_numbers(is_point, *labels))

    roles["step"] = table.cells.shape[1]
    cells = np.column_stack([table.cells, counts.astype(table.cells.dtype)])
    return replace(table, header=(*table.header, ROW) if table.header else (), cells=cells)


def read_steps(
    table: Table, column: int, epochs: Floats, logged: NDArray[np.bool_], text: str, factor: float
) -> tuple[Floats, str, EpochLength | None]:
    """Return each row's step, the steps' unit, and the steps per epoch if they had to be added.

    `column` is the counter, and `logged` marks the rows with a point. A `factor` other than 0
    converts the counter to steps. `text` is the log, or its `counter_hints`.
    """
    counter = table.numbers(column)
    unit = "step"
    total = 0.0
    name = table.header[column] if table.header else "step"
    if f"end of {name}" in table.header:
        ends: NDArray[np.float64] = table.optional_numbers(table.column(f"end of {name}"))
        total = np.nanmax(ends, initial=0)

    # What the counter counts follows from its name, or else from its stride and the log's text.
    stride = np.median(np.diff(counter[logged], prepend=0))
    if role_of(name) == "epoch":
        unit = "epoch"
        if (counter % 1).any():  # these are rounded, so that rows can share one
            unit = f"{np.ptp(counter[logged]) / max(logged.sum() - 1, 1):.2g}-epoch row"
            in_order = (np.diff(counter) >= 0).all()
            if in_order:
                counter = np.cumsum(logged)
            else:
                counter = np.unique(counter, return_inverse=True)[1] + 1
    elif canonical(name) == "wandbstep":
        unit = "log call" if stride == 1 else unit  # other steps were passed to log()
    elif canonical(name) == "counter":
        is_known = COUNTS_STEPS.search(text) or (stride == 1 and epochs.any())
        is_batch = KERAS_SAMPLES in text or (stride and not stride % BATCH_MULTIPLE)
        if not is_known and COUNTS_ROUNDS.search(text) and "counter_" not in table.header:
            unit = "round"
        elif not factor and (is_batch or not is_known):
            cause = f"the counter that starts at {counter[0]:.0f} may count steps or samples"
            remedy = (
                "Add --steps-per-count 1 for steps, or --steps-per-count 1/BATCH_SIZE for samples; "
                "a second value is the baseline's"
            )
            raise file_error(table.path, table.lines[0], cause, remedy)

    # Convert to steps, and add those of earlier epochs if the counter restarts in each.
    if factor:
        counter, total = (np.ceil(np.round(factor * x, 6)) for x in (counter, total))
        unit = "step"
    length = _epoch_length(counter[logged], total, epochs[logged])
    if is_round(name) and _count_restarts(epochs[logged]) > _count_restarts(counter[logged]):
        length = None  # these are local epochs, within a round
    if length:
        counter = counter + np.fmax(length.steps * (epochs - epochs[logged].min()), 0)

    if len(wrong := np.flatnonzero((counter < 0) | (counter > MAX_STEP) | (counter % 1 != 0))):
        cause = f"the step is not an integer from 0 to {MAX_STEP:g}"
        line = table.lines[int(wrong[0])]
        raise file_error(table.path, line, cause, "Log the number of updates")
    return counter, unit, length


def _count_restarts(counter: Floats) -> int:
    return int((np.diff(counter) < 0).sum())


def _epoch_length(counter: Floats, total: float, epochs: Floats) -> EpochLength | None:
    """Return the length of an epoch if the counter starts again in each.

    It is the counter's `total`. Without one, an epoch ends between its last row and the next that
    would have been logged, so rows 0 and 20 allow 21 to 40 steps. Rows 0, 20 and 24 mean 25.
    """
    advances = np.diff(epochs) > 0
    if (epochs % 1).any() or 2 * (np.diff(counter)[advances] <= 0).sum() <= advances.sum():
        return None
    values = np.unique(counter)
    last = float(values[-1])
    if total:
        return EpochLength(*[max(total, last)] * 3)
    if not last:
        return None

    counts_from_zero = values[0] == 0
    least = last + counts_from_zero
    stride = float(np.diff(counter)[~advances].max(initial=0)) or last
    is_off_grid = len(values) > 2 and last - values[-2] < values[-2] - values[-3]
    if stride == 1 or (is_off_grid and np.ptp(epochs[counter == last])):  # in several epochs
        return EpochLength(least, least, least)
    most = last + stride
    return EpochLength(most if counts_from_zero else least, least, most)
