"""Read training logs: a column of steps, columns of logged quantities, and optionally seeds."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, NoReturn

import numpy as np
from numpy.typing import NDArray

from mpiddl.errors import ConfigurationError
from mpiddl.inputs.errors import escaped, file_error, quoted, quoted_list
from mpiddl.inputs.tables import Table, is_missing, read_text
from theory.logs.formats import parse_tables
from theory.logs.names import COLUMNS, COSTS, DIAGNOSTICS, QUANTITIES, find_roles, is_held_out
from theory.logs.order import order_rows
from theory.questions.constants import InputError
from theory.testbed import Floats

__all__ = ["COLUMNS", "Log", "LoggedSeries", "escaped", "read_log"]

MAX_BYTES, MAX_RUNS, MAX_STEP = 200_000_000, 1000, 1e15
MIN_UNIX_TIME = 1e9  # a larger number of seconds is a date
NOT_FINITE = re.compile(r"[-+]?(nan|inf|infinity)", re.IGNORECASE)
Column = tuple[Floats, NDArray[np.bool_]]  # the values, and the mask of cells that are not empty


class LoggedSeries(NamedTuple):
    """One quantity of one run, at increasing steps; `label` names the seed or file, if needed."""

    steps: Floats
    values: Floats
    label: str = ""


@dataclass
class Log:
    """The runs of each logged column; those of seconds and bytes are in `costs`.

    `notices` lists what was skipped or assumed. `blank_from` is the step from which a run has rows
    but no values, which is how pandas writes NaN. Steps count a `unit`: step, epoch or row.
    `held_out` is whether the name of the loss marks it as that of validation or test data.
    """

    columns: dict[str, list[LoggedSeries]] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    blank_from: int | None = None
    unit: str = "step"
    held_out: bool = False
    costs: dict[str, list[LoggedSeries]] = field(default_factory=dict)


def read_log(paths: Sequence[Path | str], columns: Mapping[str, str] | None = None) -> Log:
    """Read files as runs of one experiment; `columns` maps keys of COLUMNS to the files' names.

    An unreadable or ambiguous file raises `InputError`, with its name, line and cause.
    """
    log, columns, units = Log(), columns or {}, set()
    if unknown := sorted(set(columns) - set(COLUMNS)):
        raise InputError(f"--column cannot set {quoted_list(unknown)}. Use {', '.join(COLUMNS)}")
    try:
        for path in map(Path, paths):
            file = quoted(path.name) if len(paths) > 1 else ""
            for run, table, overrides in parse_tables(path, read_text(path, MAX_BYTES), columns):
                log.notices += table.notices
                roles = find_roles(table, overrides, log.notices)
                _add_table(log, table, roles, f"{file} {run}".strip())
                units.add(log.unit)
                if "loss" in roles and table.header:
                    log.held_out = is_held_out(table.header[roles["loss"]])
    except ConfigurationError as error:
        raise InputError(str(error)) from error
    if len(units) > 1:
        raise InputError("some files count steps and others epochs. Choose with --column step=NAME")
    if not set(log.columns) & set(QUANTITIES):
        raise InputError("the log has no loss, grad_norm2 or distance2. Export one of them too")
    return log


def _numeric_column(table: Table, column: int) -> Column:
    """Return a column that may hold NaN and infinity."""
    cells = table.cells[:, column].tolist()
    special = np.array([bool(NOT_FINITE.fullmatch(cell)) for cell in cells])
    plain = ~special & ~np.array([is_missing(cell) for cell in cells])
    values = np.zeros(len(cells))
    values[special] = [float(cells[row]) for row in np.flatnonzero(special)]
    if plain.any():
        lines = np.asarray(table.lines)[plain].tolist()
        values[plain] = replace(table, cells=table.cells[plain], lines=lines).numbers(column)
    return values, plain | special


def _reject(table: Table, rows: NDArray[np.intp], cause: str, remedy: str) -> NoReturn:
    raise file_error(table.path, table.lines[rows.min()], cause, remedy)


def _columns(table: Table, roles: Mapping[str, int], notices: list[str]) -> dict[str, Column]:
    """Return the numeric columns, and correct the estimates of `log=` for heterogeneous shards."""
    columns = {x: _numeric_column(table, roles[x]) for x in (*QUANTITIES, "lr") if x in roles}
    for role in (x for x in ("epoch", *COSTS, *DIAGNOSTICS) if x in roles):
        try:
            columns[role] = _numeric_column(table, roles[role])
        except ConfigurationError:  # no verdict needs them
            notices.append(f"{table.describe(roles[role])} is not numeric, and is not used")
    signed = ("loss", "grad_norm2") if "grad_variance" in columns else ("loss",)  # an estimate
    for role in (x for x in (*QUANTITIES, "lr") if x in columns and x not in signed):
        if len(negative := np.flatnonzero(columns[role][0] < 0)):
            _reject(table, negative, f"{role} is negative", "Log the value, not its logarithm")
    if {"grad_norm2", *DIAGNOSTICS} - {"consensus2"} <= set(columns):
        workers = columns["workers"][0]
        with np.errstate(invalid="ignore"):
            correction = columns["heterogeneity"][0] / np.maximum(workers - 1, 1)
            columns["grad_norm2"][0][:] += correction
            columns["grad_variance"][0][:] -= workers * correction
    return columns


def _steps(log: Log, table: Table, roles: Mapping[str, int]) -> Floats:
    steps: Floats = table.numbers(roles["step"])
    log.unit = "epoch" if roles["step"] == roles.get("epoch") else "step"
    if log.unit == "epoch":
        log.notices.append("the log has no steps, so epochs are counted instead")
        if (steps % 1).any():
            log.unit, steps = "row", np.unique(steps, return_inverse=True)[1].astype(float) + 1
            log.notices[-1] = "the log has no steps, so its rows are counted instead"
    if len(wrong := np.flatnonzero((steps < 0) | (steps > MAX_STEP) | (steps % 1 != 0))):
        cause = f"the step is not an integer from 0 to {MAX_STEP:g}"
        _reject(table, wrong, cause, "Log the number of updates")
    return steps


def _add_table(log: Log, table: Table, roles: Mapping[str, int], file: str) -> None:
    counter, columns = _steps(log, table, roles), _columns(table, roles, log.notices)
    epochs, has_epoch = columns.pop("epoch", (0 * counter, counter < 0))
    epochs = np.where(has_epoch, epochs, np.nan)
    seeds = table.texts(roles["seed"]) if "seed" in roles else [""] * len(counter)
    groups: dict[str, list[int]] = {}
    for row, seed in enumerate(seeds):
        groups.setdefault(" ".join(seed.split()), []).append(row)
    if len(groups) > MAX_RUNS:
        raise file_error(table.path, None, f"there are over {MAX_RUNS} seeds", "Use a subset")
    quantities = [columns[x] for x in QUANTITIES if x in columns] or [columns["lr"]]
    for seed, members in sorted(groups.items()):
        label = f"{file} seed {quoted(seed)}".strip() if len(groups) > 1 else file
        group = np.array(members)
        main, logged = max(quantities, key=lambda column: int(column[1][group].sum()))
        if not logged[group].any():
            _reject(table, group, "the run has steps but no values", "Check what is logged")
        used, steps, notices = order_rows(counter[group], epochs[group], main[group], logged[group])
        for text, row in {text: row for row, text in reversed(notices)}.items():
            log.notices.append(f"{label} line {table.lines[group[row]]}: {text}".strip())
        rows = group[used]
        last_losses = columns["loss"][0][rows[columns["loss"][1][rows]]] if "loss" in roles else []
        ends_finite = len(last_losses) > 0 and bool(np.isfinite(last_losses[-1]))
        for role, (values, logged) in columns.items():
            run = LoggedSeries(steps[logged[rows]], values[rows][logged[rows]], label)
            if role in QUANTITIES and len(run.steps) < len(rows):
                _note_blanks(log, role, run, steps[-1])
            if len(run.steps):
                _add_series(log, role, _drop_overflows(run, role, ends_finite, log.notices))


def _note_blanks(log: Log, role: str, run: LoggedSeries, last: float) -> None:
    if not len(run.steps):
        log.notices.append(f"{run.label or 'the file'} has no values of {role}")
        return
    log.notices.append(f"rows without a value of {role} are skipped for that column")
    spacing = np.diff(run.steps).max(initial=0)
    if 0 < spacing < last - run.steps[-1]:
        log.blank_from = int(run.steps[-1] + spacing)


def _drop_overflows(
    run: LoggedSeries, role: str, ends_finite: bool, notices: list[str]
) -> LoggedSeries:
    """Leave out overflows that the run recovers from, since mixed precision skips those updates.

    If the last loss is finite, the log may also end with as many in a row as before.
    """
    finite = np.flatnonzero(np.isfinite(run.values))
    if len(finite) in (0, len(run.steps)):
        return run
    trailing = np.arange(finite[-1] + 1, len(run.steps))
    usual = max(1, np.diff(finite, prepend=-1).max() - 1)
    rows = finite if ends_finite and len(trailing) <= usual else np.r_[finite, trailing]
    if (count := len(run.steps) - len(rows)) and role in QUANTITIES:
        where = f"{count} of {len(run.steps)} values of {role} are not finite, and are left out"
        notices.append(f"{where} as skipped mixed-precision steps, since the run goes on")
    return LoggedSeries(run.steps[rows], run.values[rows], run.label)


def _add_series(log: Log, role: str, run: LoggedSeries) -> None:
    """Add a run with one value per step."""
    steps, first, counts = np.unique(run.steps, return_index=True, return_counts=True)
    values = run.values[first + counts - 1]
    if role in QUANTITIES and not np.array_equal(values, run.values[first], equal_nan=True):
        if np.median(counts) > 1:  # one row for each rank or accumulated batch
            values = np.add.reduceat(run.values, first) / counts
        which = "their mean counts" if np.median(counts) > 1 else "the later one counts"
        log.notices.append(f"steps are repeated with other values of {role}; {which}")
    if role in COSTS:
        rises = np.diff(values)
        if not np.isfinite(values).all() or not (rises > 0).any() or (rises < 0).mean() > 0.1:
            log.notices.append(f"the column of {role} is not cumulative, and is not used")
            return
        start = 0 if role == "seconds" and values[0] > MIN_UNIX_TIME else values[0]
        if (restarts := rises < 0).any():  # as in a resumed run
            gaps = np.diff(steps)
            rises[restarts] = gaps[restarts] * rises[~restarts].sum() / gaps[~restarts].sum()
            log.notices.append(f"the count of {role} restarts; its mean rate bridges the gap")
        values = start + np.r_[0, np.cumsum(rises)]
    if role == "grad_norm":
        log.notices.append("grad_norm is squared and read as grad_norm2")
        with np.errstate(over="ignore"):
            role, values = "grad_norm2", values**2
    runs = log.costs if role in COSTS else log.columns
    runs.setdefault(role, []).append(LoggedSeries(steps, values, run.label))
