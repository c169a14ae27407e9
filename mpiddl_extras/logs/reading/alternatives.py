"""The other readings of a log, in which an unused column is the step or names the runs.

    trial,epoch,k,loss
    1,1,10,2.5

Neither trial nor k is known, so the epochs are counted as one run. That is a guess, and its verdict
stands only if the other readings agree.
"""

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

import numpy as np

from mpiddl.system.inputs.errors import escaped, quoted
from mpiddl_extras.logs.reading.hints import splits_steps
from mpiddl_extras.logs.reading.names import is_counter, is_held_out, is_other_metric
from mpiddl_extras.logs.reading.points import MIN_REGULAR, Mask, Points, group_numbers
from mpiddl_extras.logs.reading.roles import (
    MAX_CHOICES,
    MIN_RISES,
    numeric_columns,
    possible_steps,
    whole_key,
)
from mpiddl_extras.logs.reading.units import MIN_UNIX_TIME
from mpiddl_extras.logs.verdict import Finding
from theory.common.errors import InputError
from theory.testbed import Floats

MAX_RUNS = 1000
MEANINGS = {"step": "is the step", "seed": "names the runs"}
DENIALS = {"step": "--steps-per-count 1", "seed": "--restarts continue"}  # confirm the guess


class Reading(NamedTuple):
    """The options that read a log in another way. `columns` are pairs of a role and a name."""

    columns: tuple[tuple[str, str], ...]
    restarts: str | None = None
    flag: str = "--column"

    def advice(self) -> str:
        """Say when and how to choose this reading."""
        claims = (f"column {quoted(name)} {MEANINGS[role]}" for role, name in self.columns)
        arguments = [self.flag, *map("=".join, self.columns)]
        if self.restarts:
            arguments += ["--restarts", self.restarts]
        return f"if {' and '.join(claims)}, add {shlex.join(arguments)}"

    def require_same_verdict(self, guessed: Finding, own: Finding) -> None:
        """Raise InputError if the finding of this reading contradicts that of the guess."""
        if own.verdict is not guessed.verdict:
            raise self._question()

    @contextmanager
    def named_in_errors(self) -> Iterator[None]:
        """Ask for the option too if this reading has no verdict, as when its steps go back."""
        try:
            yield
        except InputError as error:
            raise self._question() from error

    def _question(self) -> InputError:
        denial = " ".join(DENIALS[role] for role, _ in self.columns)
        cause = "the verdict depends on a column that is not used"
        return InputError(escaped(f"{cause}: {self.advice()}. If not, add {denial}."))


def other_readings(
    points: Points, *, unit: str, counts_rows: bool, restarts: str | None
) -> list[Reading]:
    """Return the readings that the options leave open. `unit` is what the present steps count."""
    table = points.table
    seeds = []
    if restarts != "continue" and "seed" not in points.roles:
        seeds = [j for j in points.labels if _may_name_runs(points, j, counts_rows)]

    # A named epoch or round is no guess, unless it merges several rows into a point.
    steps = {}
    if unit != "step" and (unit not in ("epoch", "round") or points.counts.mean() >= 2):
        numeric = numeric_columns(table, points.labels)
        steps = {
            j: numeric[j] for j in possible_steps(numeric) if _may_be_step(points, j, numeric[j])
        }

    # A counter that repeats or restarts belongs to several runs, or to several passes of one.
    runs = [("seed", table.key(column)) for column in seeds]
    readings = []
    for column, values in steps.items():
        step = ("step", whole_key(table, column))
        changes = np.diff(values)
        losses = points.values[table.cells[:, column] != ""]
        if column in seeds:
            continue
        if runs and (changes <= 0).any():
            readings += [Reading((step, run)) for run in runs]
        elif (changes < 0).any() and not _starts_again(losses, changes < 0):
            readings.append(Reading((step,), "continue"))
        else:
            readings.append(Reading((step,)))
    if not any(len(reading.columns) > 1 for reading in readings):
        readings += [Reading((run,)) for run in runs]
    return readings[:MAX_CHOICES]


def _may_be_step(points: Points, column: int, values: Floats) -> bool:
    """Whether a column that counts up is no date, measurement or mere index of the rows."""
    is_index = points.table.is_index(column) and (np.diff(values) == 1).all()
    is_measured = is_other_metric(points.table.name(column)) or values[0] > MIN_UNIX_TIME
    is_renamed = whole_key(points.table, column) != points.table.key(column)
    is_regular = is_renamed or len(values) > MIN_REGULAR * len(points.values)
    return is_regular and not (is_index or is_measured)


def _may_name_runs(points: Points, column: int, counts_rows: bool) -> bool:
    """Whether a column parts the rows into curves that run side by side, or each start afresh."""
    cells = points.table.cells[:, column]
    if not counts_rows and (points.is_resumed or not splits_steps(points, column)):
        return False
    name = points.table.name(column)
    if (cells == "").any() or is_held_out(name) or is_counter(name):
        return False
    runs = group_numbers(cells)
    sizes = np.bincount(runs)
    if not 1 < len(sizes) <= MAX_RUNS or np.median(sizes) <= MIN_RISES:
        return False
    if not counts_rows:
        return True

    changes = np.diff(runs) != 0
    if changes.sum() < len(sizes):
        return _starts_again(points.values, changes)
    takes_turns = np.mean(np.diff(runs) % len(sizes) == 1) > MIN_REGULAR
    return bool(takes_turns and len(sizes) < sizes.max())


def _starts_again(values: Floats, boundaries: Mask) -> bool:
    """Whether the loss after a boundary is usually nearer to the first than to the previous."""
    after = np.flatnonzero(boundaries) + 1
    goes_on = abs(values[after] - values[after - 1]) <= abs(values[after] - values[0])
    return bool(goes_on.mean() <= 0.5)
