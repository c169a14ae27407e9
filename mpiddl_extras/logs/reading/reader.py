"""Read training logs: a column of steps, columns of logged quantities, and optionally seeds."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple, NoReturn

import numpy as np
from numpy.typing import NDArray

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import (
    SAVE_AS_UTF8,
    UNDECODED,
    escaped,
    file_error,
    option,
    quoted,
    quoted_list,
)
from mpiddl.system.inputs.tables import Table, decode, read_bytes
from mpiddl_extras.logs.reading.accounting import LossAccount
from mpiddl_extras.logs.reading.alternatives import MAX_RUNS, Reading, other_readings
from mpiddl_extras.logs.reading.arrays import arrays_as_text, holds_arrays
from mpiddl_extras.logs.reading.fields import PLACE
from mpiddl_extras.logs.reading.formats import (
    MAX_BYTES,
    MAX_PREAMBLE,
    ParsedLog,
    compact_json,
    parse_log,
)
from mpiddl_extras.logs.reading.hints import choice_of_rounds, refuse_differing_series
from mpiddl_extras.logs.reading.names import (
    COLUMNS,
    COSTS,
    DIAGNOSTICS,
    LOOSE_NUMBER,
    OCCURRENCE,
    QUANTITIES,
    RELABELLED,
    SQUARES,
    TEST_HEADING,
    is_held_out,
    is_loss,
    is_round,
    is_training,
)
from mpiddl_extras.logs.reading.order import AMBIGUOUS, order_rows
from mpiddl_extras.logs.reading.points import Points
from mpiddl_extras.logs.reading.printed import ROUND_PHRASE
from mpiddl_extras.logs.reading.roles import describe_column, find_roles, main_quantity
from mpiddl_extras.logs.reading.series import choice_of_bars, select_rows
from mpiddl_extras.logs.reading.steps import count_rows, counter_hints, read_steps
from mpiddl_extras.logs.reading.units import MIN_UNIX_TIME, read_costs
from mpiddl_extras.logs.reading.unnamed import unnamed_steps
from mpiddl_extras.logs.verdict import Finding
from theory.common.errors import InputError
from theory.testbed import Floats

__all__ = ["COLUMNS", "Log", "LoggedSeries", "escaped", "read_log"]


class Column(NamedTuple):
    """The numbers in a column, and the mask of its cells that are not empty."""

    values: Floats
    is_filled: NDArray[np.bool_]


class LoggedSeries(NamedTuple):
    """One quantity of one run, at increasing steps; `label` names the seed or file, if needed."""

    steps: Floats
    values: Floats
    label: str = ""


@dataclass
class Log:
    """The runs of each logged column; those of seconds and bytes are in `costs`.

    `notices` lists what was skipped or assumed. `blank_from` is the step from which a run has rows
    but no values, which is how pandas writes NaN. Steps count a `unit`, such as step, epoch or
    round. `report` has the labelled lines that say what was read from each file.
    `held_out` is whether the name of the loss marks it as that of validation or test data.
    `objection` rules out a pass, because a value that is not on the curve may hide a run's end.
    `alternatives` read the files again, with an unused column as the step or the seed.
    `has_converted_steps` is whether the user gave the steps of one count.
    `step_factors` bound the true steps over these, if the length of an epoch is not known exactly.
    """

    columns: dict[str, list[LoggedSeries]] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    blank_from: int | None = None
    unit: str = "step"
    held_out: bool = False
    costs: dict[str, list[LoggedSeries]] = field(default_factory=dict)
    report: list[tuple[str, str]] = field(default_factory=list)
    objection: Finding | None = None
    alternatives: dict[Reading, Callable[[], Log]] = field(default_factory=dict, repr=False)
    has_converted_steps: bool = False
    step_factors: tuple[float, float] = (1, 1)


class _Options(NamedTuple):
    """The arguments of `read_log`."""

    columns: Mapping[str, str]
    where: Mapping[str, str]
    steps_per_count: float
    restarts: str | None


class _File(NamedTuple):
    """What is kept of a file's text, which a single emoji makes four times the file's size."""

    parsed: ParsedLog
    counter_hints: str
    mentions_rounds: bool


def read_log(
    paths: Sequence[Path | str],
    columns: Mapping[str, str] | None = None,
    *,
    where: Mapping[str, str] | None = None,
    steps_per_count: float = 0,
    restarts: str | None = None,
) -> Log:
    """Read files as runs of one experiment; `columns` maps keys of COLUMNS to the files' names.

    The keywords are the options of `theory check` with these names.
    An unreadable or ambiguous file raises `InputError`, with its name, line and cause.
    """
    columns = columns or {}
    if unknown := sorted(set(columns) - set(COLUMNS)):
        raise InputError(f"--column cannot set {quoted_list(unknown)}. Use {', '.join(COLUMNS)}")
    options = _Options(columns, where or {}, steps_per_count, restarts)
    return _read_files([*map(Path, paths)], options, None, {})


def _text_of(path: Path, options: _Options) -> tuple[str, list[str]]:
    """Return the text of a file, and notices on what it leaves out."""
    data = read_bytes(path, MAX_BYTES)
    names = [*options.columns.values(), *options.where]
    if holds_arrays(data):
        return arrays_as_text(path, data, names)

    text = decode(path, data)
    for name in (*names, *options.where.values()):
        absent = [x for x in name if x.lower() not in text and x.upper() not in text]
        if not "".join(absent).isascii() and UNDECODED.search(text):
            raise file_error(path, None, f"{quoted(name)} is not found", SAVE_AS_UTF8)
    return text, []


def _parse_file(path: Path, options: _Options) -> _File:
    text, notices = _text_of(path, options)
    text = compact_json(text)
    parsed = parse_log(
        path, text, options.columns, options.where, seeks_counter=not options.steps_per_count
    )
    parsed = parsed._replace(table=replace(parsed.table, notices=(*notices, *parsed.table.notices)))
    mentions_rounds = bool(ROUND_PHRASE.search(text, 0, MAX_PREAMBLE))
    return _File(parsed, counter_hints(parsed.table, text), mentions_rounds)


@np.errstate(over="ignore", invalid="ignore")
def _read_files(
    paths: list[Path], options: _Options, reading: Reading | None, files: Mapping[Path, _File]
) -> Log:
    """Read all `paths`. Those among `files` are parsed already, and get the other `reading`."""
    log = Log(has_converted_steps=bool(options.steps_per_count))
    units = set()
    files_by_reading: dict[Reading, dict[Path, _File]] = {}
    try:
        for path in paths:
            file = files.get(path) or _parse_file(path, options)
            label = quoted(path.name) if len(paths) > 1 else ""
            for other in _add_file(log, file, label, options, reading if path in files else None):
                files_by_reading.setdefault(other, {})[path] = file
            units.add(log.unit)
    except (ConfigurationError, RecursionError) as error:
        raise InputError(str(error)) from error

    if len(units) > 1:
        raise InputError("the files count in different units. Log steps in all of them")
    if not set(log.columns) & set(QUANTITIES):
        raise InputError("the log has no loss, grad_norm2 or distance2. Export one of them too")

    for other, its_files in files_by_reading.items():
        log.alternatives[other] = partial(_read_files, paths, options, other, its_files)
        log.notices.append(other.advice())
    return log


def _numeric_column(table: Table, column: int) -> Column:
    """Return a column that may hold NaN and infinity."""
    return Column(table.floats(column), table.cells[:, column] != "")


def _reject(table: Table, rows: NDArray[np.intp], cause: str, remedy: str) -> NoReturn:
    raise file_error(table.path, table.lines[int(rows.min())], cause, remedy)


def _columns(table: Table, roles: Mapping[str, int], notices: list[str]) -> dict[str, Column]:
    """Return the numeric columns, and correct the estimates of `log=` for heterogeneous shards."""
    columns = {
        name: _numeric_column(table, roles[name]) for name in (*QUANTITIES, "lr") if name in roles
    }
    for role in (name for name in ("epoch", *COSTS, *DIAGNOSTICS) if name in roles):
        try:
            column = roles[role]
            if role in COSTS:
                columns[role] = Column(
                    read_costs(table, column, role), table.cells[:, column] != ""
                )
            else:
                columns[role] = _numeric_column(table, column)
        except ConfigurationError:  # no verdict needs them
            notices.append(f"{table.describe(roles[role])} is not numeric, and is not used")

    if "effective_workers" in columns:  # the n of the estimates, and of a theorem's noise term
        columns["workers"] = columns["effective_workers"]

    may_be_negative = (
        ("loss", "grad_norm2") if "grad_variance" in columns else ("loss",)
    )  # an estimate
    for role in (
        name for name in (*QUANTITIES, "lr") if name in columns and name not in may_be_negative
    ):
        if len(negative := np.flatnonzero(columns[role].values < 0)):
            _reject(table, negative, f"{role} is negative", "Log the value, not its logarithm")

    # The workers' gradients differ by noise and by heterogeneity. Take the latter out of the
    # variance, and give back to the squared norm what was subtracted for it.
    if {"grad_norm2", "grad_variance", "heterogeneity", "workers"} <= set(columns):
        workers = columns["workers"].values
        correction = columns["heterogeneity"].values / np.where(workers > 1, workers - 1, 1)
        columns["grad_norm2"].values[:] += correction
        columns["grad_variance"].values[:] -= workers * correction
    return columns


def _where_columns(
    table: Table, roles: Mapping[str, int], where: Mapping[str, str], notices: list[str]
) -> dict[int, str]:
    """Return the values of --where by column. A column may be missing, as in the baseline."""
    chosen = {}
    measured = (roles["step"], roles[main_quantity(roles)])
    for key, values in where.items():
        column = None
        with suppress(ConfigurationError):
            column = table.column(key)
        is_other_file = column in measured and key not in table.header  # a number meant for it
        if column is not None and not is_other_file and (table.cells[:, column] != "").any():
            chosen[column] = values
        elif key != OCCURRENCE:
            notices.append(f"{table.path} has no column {quoted(key)} for --where")
    return chosen


def _refuse_other_readings(points: Points) -> None:
    """Raise ConfigurationError if other numbers or rows of a file may be the curve as well."""
    table = points.table
    column = points.roles[quantity := main_quantity(points.roles)]
    if LOOSE_NUMBER in table.header and table.column(LOOSE_NUMBER) not in points.roles.values():
        numbers = table.cells[:, table.column(LOOSE_NUMBER)]
        if (numbers != "").all() and (numbers != numbers[0]).any():  # a constant is a setting
            name = table.name(column)
            before, after = (option("--column", quantity, key) for key in (name, f"{name}#2"))
            cause = f"the {quantity} may be the number before its name or the one after it"
            remedy = f"Choose {before} (to {numbers[-1]}) or {after} (to {points.values[-1]:.7g})"
            raise file_error(table.path, table.lines[0], cause, remedy)

    if choice := choice_of_bars(table, points.roles):
        raise file_error(table.path, None, "an epoch has loops of several lengths", choice)


def _source(table: Table, column: int, overrides: Mapping[str, str]) -> str:
    """Describe a column. One that was picked from printed lines is named after its field."""
    name = table.header[column] if table.header else ""
    is_field = PLACE.fullmatch(name) and name in overrides.values()
    return f"field {name}" if is_field else describe_column(table, column)


def _add_file(
    log: Log, file: _File, file_label: str, options: _Options, reading: Reading | None
) -> list[Reading]:
    """Add the runs of one file to `log`, and return its other readings, unless this is one."""
    table, overrides, other_lines, unread = file.parsed
    _, where, steps_per_count, restarts = options
    if reading:
        overrides = {**overrides, **dict(reading.columns)}
        restarts = restarts or reading.restarts
        if any(key.endswith(":") for _, key in reading.columns):  # a text, which must be picked
            options = options._replace(columns={**options.columns, **dict(reading.columns)})
            table, overrides, other_lines, unread = _parse_file(table.path, options).parsed
    log.notices += table.notices

    # Decide which columns and rows make the training curve.
    roles = find_roles(table, overrides, log.notices)
    sources = ", ".join(
        f"{role} from {_source(table, roles[role], overrides)}" for role in COLUMNS if role in roles
    )
    counts_rows = "step" not in roles
    if counts_rows:
        is_relabelled = RELABELLED in table.header and not (where or restarts)
        table = count_rows(
            table, roles, joins_prefixes=is_relabelled or restarts == "continue" and not where
        )
        sources = f"step from the order of the rows, {sources}"
    quantity = main_quantity(roles)
    account = LossAccount(table, roles, unread)
    chosen = _where_columns(table, roles, where, log.notices)
    occurrence = None if OCCURRENCE in table.header else where.get(OCCURRENCE)
    table, points = select_rows(table, roles, chosen, occurrence, account)
    _refuse_other_readings(points)
    refuse_differing_series(points, restarts, are_chosen=bool(occurrence))
    only_sort = points.has_lagging_workers and not restarts
    selections = len(chosen) + bool(occurrence and account.reasons["by --where"])
    ignores_where = restarts == "last" and selections < len(where)

    log.report.append(("read", f"{table.path}: {sources}"))
    log.held_out = is_held_out(" ".join([table.describe(roles[quantity]), *where.values()]))

    # Read the numbers, and convert the counter to steps.
    columns = _columns(table, roles, log.notices)
    main_values, logged = columns[quantity]
    epochs, _ = columns.pop("epoch", (np.zeros_like(main_values), logged))
    counter, log.unit, epoch = read_steps(
        table, roles["step"], epochs, logged, file.counter_hints, steps_per_count
    )
    counts_rounds = is_round(table.name(roles["step"]))
    if counts_rounds and not steps_per_count and not {"step", "epoch"} & set(overrides):
        log.unit = "round"
    if counts_rows and not steps_per_count:
        log.unit = "row"
    if log.unit != "step":
        log.notices.append(f"{log.unit}s are counted; --steps-per-count N makes each N steps")
    if epoch:
        log.notices.append(f"the counter restarts in each epoch, of {epoch}")
        low, high = log.step_factors
        log.step_factors = min(low, epoch.least / epoch.steps), max(high, epoch.most / epoch.steps)
    readings = []
    if not reading:
        unit = "step" if "step" in overrides else log.unit
        readings = other_readings(points, unit=unit, counts_rows=counts_rows, restarts=restarts)
    if log.unit in ("row", "log call"):
        text, _ = _text_of(table.path, options)
        readings += unnamed_steps(file.parsed, text, dict(options.columns))
        raise _missing_steps(table, log.unit, [*dict.fromkeys(readings)])
    del points

    # Each seed is a run.
    rows_by_seed = _rows_by_seed(table, roles)
    filled = [columns[role].is_filled for role in (*QUANTITIES, "lr") if role in columns]
    has_value = np.any(filled, axis=0)
    account_rows = np.flatnonzero(account.kept)
    point_count = 0
    for seed, members in sorted(rows_by_seed.items()):
        label = f"{file_label} seed {quoted(seed)}".strip() if len(rows_by_seed) > 1 else file_label
        group = np.array(members)
        if not logged[group].any():
            _reject(table, group, "the run has steps but no values", "Check what is logged")

        # Rows of other metrics may have their own counter. Later ones may stand for NaN.
        group = group[has_value[group] | (counter[group] > counter[group][logged[group]].max())]
        used, steps, notice = order_rows(
            counter[group],
            main_values[group],
            logged[group],
            restarts=None if ignores_where else restarts,
            only_sort=only_sort,
        )
        if notice == AMBIGUOUS:
            remedy = "Choose with --restarts continue or --restarts last, or add --column seed=NAME"
            if file.mentions_rounds and not counts_rounds:
                remedy += f". {choice_of_rounds('round')}"
            starts = group[1:][np.diff(counter[group]) < 0]
            if _may_be_of_test(table, starts[0], roles[quantity]):
                first_row = int(group[0])
                may_be_banner = _may_be_of_test(table, first_row, roles[quantity])  # of each run
                of_test = "the heading of a test: call that loss val_loss, or see --help"
                remedy = f"{remedy}. If it follows" if may_be_banner else "It follows"
                remedy += f" {of_test}"
            if ignores_where:
                remedy = (
                    "--where selects none of them. Leave it out to read the last run, or choose by "
                    f"one of the columns {quoted_list(table.header)}"
                )
            _reject(table, starts, notice, choice_of_bars(table, roles) or remedy)
        if notice:
            log.notices.append(f"{label} {notice}".strip())

        # Store the run's series of each column.
        rows = group[used]
        abandoned = account_rows[group[(counter[group] > steps[-1]) & (not restarts)]]
        ends_finite = quantity == "loss" and bool(
            np.isfinite(main_values[rows[logged[rows]]][-1:]).any()
        )
        for role, (values, has_role) in columns.items():
            run = LoggedSeries(steps[has_role[rows]], values[rows][has_role[rows]], label)
            if role in QUANTITIES and "grad_variance" not in columns:  # probes leave gaps
                _note_blanks(log, role, run, steps[-1])
            if not len(run.steps):
                continue
            own_rows = account_rows[rows[has_role[rows]]]
            if role == quantity:
                log.objection = log.objection or account.objection(
                    own_rows, run.steps, run.values, abandoned
                )
            if role == quantity and restarts == "continue":
                is_restart = (np.diff(counter[rows[has_role[rows]]]) < 0) | counts_rows
                log.objection = log.objection or account.joined_divergence(
                    own_rows, run.values, is_restart
                )
            all_steps = run.steps
            run = _drop_overflows(run, role, ends_finite, log.notices)
            run = _add_series(log, role, run, averages=bool(occurrence))
            if role == quantity:
                point_count += len(run.steps)
                ends = (f"{run.values[k]:.7g} at {log.unit} {run.steps[k]:.0f}" for k in (0, -1))
                lines = account.positions[own_rows[np.isin(all_steps, run.steps)]]
                places = f"{account.place} {lines[0]} to {account.place} {lines[-1]}"
                text = f"{len(run.steps)}, from {' to '.join(ends)} ({places})"
                log.report.append(("  points", text))

    log.notices += account.notices()
    log.report.append(("  lines left out", account.summary(quantity, other_lines, point_count)))
    return readings


def _missing_steps(table: Table, unit: str, readings: list[Reading]) -> Exception:
    cause = f"no column is known to hold the step, and a {unit} may stand for any number of steps"
    advice = [reading.advice() for reading in readings if "step" in dict(reading.columns)]
    remedy = (
        f"Add --steps-per-count N if each {unit} is N steps; a second value is the baseline's. "
        f"Or {'; '.join(advice) or 'log the step'}"
    )
    return file_error(table.path, None, cause, remedy)


def _may_be_of_test(table: Table, row: int, column: int) -> bool:
    """Whether a value follows the heading of a test, and nothing marks it as one of training."""
    if TEST_HEADING not in table.header or not table.cells[row, table.column(TEST_HEADING)]:
        return False
    if any(is_loss(name) and is_held_out(name) for name in table.header):
        return False  # the log gives its held-out losses another name
    tokens = " ".join([table.name(column), *table.cells[row]]).replace("_", " ").split()
    return not any(map(is_training, tokens))


def _rows_by_seed(table: Table, roles: Mapping[str, int]) -> dict[str, list[int]]:
    """Return the rows of each seed; without such a column, all have an empty one."""
    if "seed" not in roles:
        return {"": list(range(len(table.cells)))}
    rows_by_seed: dict[str, list[int]] = {}
    for row, seed in enumerate(table.texts(roles["seed"])):
        rows_by_seed.setdefault(" ".join(seed.split()), []).append(row)
    if len(rows_by_seed) > MAX_RUNS:
        raise file_error(table.path, None, f"there are over {MAX_RUNS} seeds", "Use a subset")
    return rows_by_seed


def _note_blanks(log: Log, role: str, run: LoggedSeries, last: float) -> None:
    """Note if a run has no values, or if they stop more than one spacing before the `last` step."""
    if not len(run.steps):
        log.notices.append(f"{run.label or 'the file'} has no values of {role}")
        return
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
    usual = max(1, int(np.diff(finite, prepend=-1).max()) - 1)
    rows = finite if ends_finite and len(trailing) <= usual else np.r_[finite, trailing]
    if (count := len(run.steps) - len(rows)) and role in QUANTITIES:
        where = f"{count} of {len(run.steps)} values of {role} are not finite, and are left out"
        notices.append(f"{where} as skipped mixed-precision steps, since the run goes on")
    return LoggedSeries(run.steps[rows], run.values[rows], run.label)


def _add_series(log: Log, role: str, run: LoggedSeries, averages: bool) -> LoggedSeries:
    """Add a run with one value per step, and return it."""
    steps, first, counts = np.unique(run.steps, return_index=True, return_counts=True)
    values = run.values[first + counts - 1]
    if role in QUANTITIES and not np.array_equal(values, run.values[first], equal_nan=True):
        which = "the later one counts"
        if averages or 2 * np.count_nonzero(counts > 1) > len(counts):  # as of several ranks
            values = np.add.reduceat(run.values, first) / counts
            which = "their mean counts"
        log.notices.append(f"steps are repeated with other values of {role}; {which}")

    # A cost must be cumulative. Dates become the time since the first row.
    if role in COSTS:
        rises = np.diff(values)
        if not np.isfinite(values).all() or not (rises > 0).any() or (rises < 0).mean() > 0.1:
            log.notices.append(f"the column of {role} is not cumulative, and is not used")
            return run
        start = 0 if role == "seconds" and values[0] > MIN_UNIX_TIME else values[0]
        if (restarts := rises < 0).any():  # as in a resumed run
            gaps = np.diff(steps)
            rises[restarts] = gaps[restarts] * rises[~restarts].sum() / gaps[~restarts].sum()
            log.notices.append(f"the count of {role} restarts; its mean rate bridges the gap")
        values = start + np.r_[0, np.cumsum(rises)]

    if role in SQUARES:
        log.notices.append(f"{role} is squared and read as {SQUARES[role]}")
        role = SQUARES[role]
        values = values**2

    runs = log.costs if role in COSTS else log.columns
    runs.setdefault(role, []).append(LoggedSeries(steps, values, run.label))
    return runs[role][-1]
