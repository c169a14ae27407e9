"""Read training logs: a column of steps, columns of logged quantities, and optionally seeds.

The role of a column is the key of `COLUMNS` that it supplies. grad_norm2 is |grad f|^2, grad_norm1
the gradient's 1-norm, distance2 is |x - x*|^2, and consensus the distance of the workers' models
from their mean.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from mpiddl.errors import ConfigurationError
from mpiddl.inputs.errors import escaped, file_error, listed, quoted
from mpiddl.inputs.tables import Table, is_missing, normalized, parse_table, read_text
from theory.questions.constants import InputError
from theory.testbed import Floats

__all__ = ["COLUMNS", "Log", "Run", "escaped", "read_log"]

MAX_BYTES, MAX_ROWS, MAX_CELLS, MAX_RUNS, MAX_STEP = 200_000_000, 2_000_000, 20_000_000, 1000, 1e15
QUANTITIES = ("loss", "grad_norm2", "grad_norm", "grad_norm1", "distance2", "consensus")
COLUMNS = {  # other accepted names, without punctuation or a prefix such as train/
    "step": ("globalstep", "steps", "iteration", "iter"),
    "seed": ("run",),
    "lr": ("learningrate",),
    "loss": ("lossstep", "objective"),
    "grad_norm2": ("gradnormsq", "gradnormsquared"),
    "grad_norm": (),
    "grad_norm1": (),
    "distance2": ("dist2",),
    "consensus": (),
}
NOT_FINITE = re.compile(r"[-+]?(nan|inf|infinity)", re.IGNORECASE)


class Run(NamedTuple):
    """One quantity of one run, at increasing steps; `label` names the seed or file, if needed."""

    steps: Floats
    values: Floats
    label: str = ""


@dataclass
class Log:
    """The runs of each logged column.

    `notices` lists what was skipped or assumed. `blank_from` is the step from which a run has rows
    but no values, which is how pandas writes NaN.
    """

    columns: dict[str, list[Run]] = field(default_factory=dict)
    notices: list[str] = field(default_factory=list)
    blank_from: int | None = None


def read_log(paths: Sequence[Path | str], columns: Mapping[str, str] | None = None) -> Log:
    """Read files as runs of one experiment; `columns` maps keys of COLUMNS to the files' names.

    An unreadable or ambiguous file raises `InputError`, with its name, line and cause.
    """
    log, columns = Log(), columns or {}
    if unknown := sorted(set(columns) - set(COLUMNS)):
        raise InputError(f"--column cannot set {listed(unknown)}. Use {', '.join(COLUMNS)}")
    try:
        for path in map(Path, paths):
            text = read_text(path, MAX_BYTES)
            table = parse_table(path, text, max_rows=MAX_ROWS, max_cells=MAX_CELLS, names=COLUMNS)
            log.notices += table.notices
            roles = _roles(table, columns, log.notices)
            _add_runs(log, table, roles, quoted(path.name) if len(paths) > 1 else "")
    except ConfigurationError as error:
        raise InputError(str(error)) from error
    return log


def _key(name: str) -> str:
    return re.sub(r"^train(ing|er)?|train$", "", re.sub(r"\W", "", normalized(name)))


def _roles(table: Table, chosen: Mapping[str, str], notices: list[str]) -> dict[str, int]:
    """Return the index of the column for each key of COLUMNS that the table has."""
    roles = {role: table.column(name) for role, name in chosen.items()}
    keys = {j: _key(name) for j, name in enumerate(table.header) if j not in roles.values()}
    for role in (role for role in COLUMNS if role not in chosen):
        found = [j for j, key in keys.items() if key == _key(role)]
        found = found or [j for j, key in keys.items() if key in COLUMNS[role]]
        if len(found) > 1:
            cause = f"{' and '.join(map(table.describe, found))} could each be the {role}"
            raise file_error(table.path, None, cause, f"Choose with --column {role}=NUMBER")
        if found:
            roles[role] = found[0]
    if "grad_norm2" in roles:
        roles.pop("grad_norm", None)
    if not set(roles) & set(QUANTITIES) and "value" in keys.values():  # TensorBoard
        tag = _key(table.path.stem.rpartition("tag-")[2])
        role = max((x for x in QUANTITIES if _key(x) in tag), key=len, default="loss")
        roles[role] = table.column("value")
        notices.append(f"the column Value is read as {role}; change with --column QUANTITY=Value")
    present = f"the columns are {listed(table.header)}" if table.header else "it has no header"
    if "step" not in roles:
        cause = f"the file has no column step ({present})"
        raise file_error(table.path, None, cause, "Add it, or choose one with --column step=NAME")
    if not set(roles) & set(QUANTITIES):
        cause = f"the file has no column loss, grad_norm2 or distance2 ({present})"
        raise file_error(table.path, None, cause, "Add one, or choose with --column loss=NAME")
    unused = [j for j, key in keys.items() if j not in roles.values() and key != "walltime"]
    if ignored := [table.header[j] for j in unused if not table.is_index(j)]:
        notices.append(f"columns not used: {listed(ignored)}")
    return roles


def _numbers(table: Table, column: int) -> tuple[Floats, NDArray[np.bool_]]:
    """Return a column that may hold NaN and infinity, and the mask of cells that are not empty."""
    cells = table.cells[:, column].tolist()
    special = np.array([bool(NOT_FINITE.fullmatch(cell)) for cell in cells])
    plain = ~special & ~np.array([is_missing(cell) for cell in cells])
    values = np.zeros(len(cells))
    values[special] = [float(cells[row]) for row in np.flatnonzero(special)]
    if plain.any():
        lines = np.asarray(table.lines)[plain].tolist()
        values[plain] = replace(table, cells=table.cells[plain], lines=lines).numbers(column)
    return values, plain | special


def _add_runs(log: Log, table: Table, roles: Mapping[str, int], file: str) -> None:
    def reject(rows: NDArray[np.intp], cause: str, remedy: str) -> None:
        if len(rows):
            raise file_error(table.path, table.lines[rows.min()], cause, remedy)

    steps = table.numbers(roles["step"])
    wrong = np.flatnonzero((steps < 0) | (steps > MAX_STEP) | (steps % 1 != 0))
    reject(wrong, f"the step is not an integer from 0 to {MAX_STEP:g}", "Log the number of updates")
    seeds = table.texts(roles["seed"]) if "seed" in roles else [""] * len(steps)
    groups: dict[str, list[int]] = {}
    for row in np.argsort(steps, kind="stable").tolist():
        groups.setdefault(" ".join(seeds[row].split()), []).append(row)
    if len(groups) > MAX_RUNS:
        raise file_error(table.path, None, f"there are over {MAX_RUNS} seeds", "Use a subset")
    columns = {x: _numbers(table, roles[x]) for x in (*QUANTITIES, "lr") if x in roles}
    for seed, group in sorted(groups.items()):
        label = f"{file} seed {quoted(seed)}".strip() if len(groups) > 1 else file
        if not any(logged[group].any() for x, (_, logged) in columns.items() if x != "lr"):
            reject(np.array(group), "the run has steps but no values", "Check what is logged")
        for role, (values, logged) in columns.items():
            rows = np.array(group)[logged[group]]
            if not len(rows):
                log.notices.append(f"{label or 'the file'} has no values of {role}")
                continue
            if len(rows) < len(group):
                log.notices.append(f"rows without a value of {role} are skipped for that column")
                spacing = np.diff(steps[rows]).max(initial=0)
                if role != "lr" and 0 < spacing < steps[group[-1]] - steps[rows[-1]]:
                    log.blank_from = int(steps[rows[-1]] + spacing)
            repeated = np.diff(steps[rows]) == 0
            same = np.isclose(values[rows[1:]], values[rows[:-1]], 0, 0, equal_nan=True)
            remedy = "Add a seed column for several runs, or remove the overlap of a resumed run"
            reject(rows[1:][repeated & ~same], f"the step is repeated with another {role}", remedy)
            rows = rows[np.r_[True, ~repeated]]
            y = values[rows]
            if role != "loss":
                reject(rows[y < 0], f"{role} is negative", "Log the value, not its logarithm")
            recovers = np.isnan(y[:-1]) & np.isfinite(y[1:])
            cause = f"{role} is NaN but finite afterwards, so it may be unlogged or an overflow"
            reject(rows[:-1][recovers], cause, "Leave the cells of unlogged steps empty")
            if role == "grad_norm":
                log.notices.append("grad_norm is squared and read as grad_norm2")
                with np.errstate(over="ignore"):
                    role, y = "grad_norm2", y**2
            log.columns.setdefault(role, []).append(Run(steps[rows], y, label))
