"""Which column of a log holds which quantity."""

import re
import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from itertools import compress
from pathlib import Path

import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs.errors import file_error, option, quoted, quoted_list
from mpiddl.system.inputs.tables import Table, is_numeric, normalized
from mpiddl_extras.logs.reading.fields import Number, shortest_key, without_thousands
from mpiddl_extras.logs.reading.names import (
    COLUMNS,
    COSTS,
    COUNTERS,
    QUANTITIES,
    ROLES,
    SQUARES,
    canonical,
    is_held_out,
    is_loss,
    is_other_metric,
    is_round,
    role_in_tag,
    role_of,
)
from mpiddl_extras.logs.reading.units import cost_with_unit
from theory.testbed import Floats

MAX_CHOICES = 6  # that a message offers, which keeps it to a few lines
MIN_RISES = 9  # of a counter that also repeats or restarts; a verdict needs ten points
RISES_PER_RESTART = 2  # a measurement falls about as often as it rises
# As in " (2).csv.gz".
FILE_ENDING = re.compile(r"(?i)(\s*\(\d+\))?(\.(csv|tsv|txt|json|gz|bz2|xz|zst))*$")


def find_roles(table: Table, overrides: Mapping[str, str], notices: list[str]) -> dict[str, int]:
    """Return the index of the column for each key of COLUMNS that the table has."""
    roles, names = find_quantities(table, overrides)

    # The other roles are decided on the rows that have the main quantity.
    table = table.subset(table.cells[:, roles[main_quantity(roles)]] != "")
    for role in COLUMNS:
        if role not in ("step", *QUANTITIES):
            _add(table, role, _columns_named_for(role, names), roles)
    if "seed" in roles and not table.cells[:, roles["seed"]].any():  # it is in a line of settings
        del roles["seed"]
    _add_step(table, roles)

    unused = [column for column in names if column not in roles.values()]
    if unused_names := [names[column] for column in unused if not table.is_index(column)]:
        notices.append(f"columns not used: {quoted_list(unused_names)}")
    return roles


def find_quantities(
    table: Table, overrides: Mapping[str, str]
) -> tuple[dict[str, int], dict[int, str]]:
    """Return the roles of the quantities and chosen columns, and the names of those not chosen."""
    roles = {role: table.column(name) for role, name in overrides.items()}
    filled = compress(enumerate(table.header), (table.cells != "").any(axis=0))
    names = {column: name for column, name in filled if column not in roles.values()}
    _add_quantities(table, names, roles)
    return roles, names


def _columns_named_for(role: str, names: Mapping[int, str]) -> list[int]:
    """Return the columns with a name of the role, and then those with a unit, such as time_ms."""
    plain = [column for column, name in names.items() if role_of(name) == role]
    if role not in COSTS:  # lr comes before step_size, which may be a scheduler's setting
        return [column for column in plain if canonical(names[column]) in ROLES] or plain
    return plain + [column for column, name in names.items() if cost_with_unit(name) == role]


def _add(table: Table, role: str, found: list[int], roles: dict[str, int]) -> None:
    """Give a role that has no column yet one of those `found`."""
    if found and role not in roles:
        roles[role] = _choose_column(table, role, found)


def _add_quantities(table: Table, names: Mapping[int, str], roles: dict[str, int]) -> None:
    """Add the quantities. The loss may have another name, or be the Value of an export.

    For example:

        step,cross_entropy,val_loss
        Wall time,Step,Value
    """
    for role in QUANTITIES:
        found = _columns_named_for(role, names)
        if role == "distance":  # a column dist may also name a distribution
            found = [column for column in found if any(map(is_numeric, table.cells[:, column]))]
        _add(table, role, found, roles)
    for role, square in SQUARES.items():
        if square in roles:
            roles.pop(role, None)
    losses = [column for column, name in names.items() if is_loss(name) and not is_held_out(name)]
    if any(role in roles for role in QUANTITIES):
        if len(losses) == 1:  # several are no reason to refuse a log that has another quantity
            _add(table, "loss", losses, roles)
    elif "value" in map(canonical, names.values()):
        roles[_tag_role(table)] = table.column("value")
    elif losses:
        _add(table, "loss", losses, roles)
    else:
        raise _missing_quantity(table)


def _add_step(table: Table, roles: dict[str, int]) -> None:
    """Add the step: a counter of the first group of COUNTERS with one, the epoch or the round."""
    candidates = counters(table)
    rounds = [column for column, name in enumerate(table.header) if is_round(name)]
    others = [*candidates, roles["epoch"]] if "epoch" in roles else candidates
    if rounds and not any(varies(table, column) for column in others):  # as with one local epoch
        _add(table, "step", [column for column in rounds if varies(table, column)], roles)

    for group in COUNTERS:
        found = [column for column in candidates if canonical(table.header[column]) in group]
        _add(table, "step", found, roles)
    if "epoch" in roles:
        roles.setdefault("step", roles["epoch"])


def varies(table: Table, column: int) -> bool:
    """Whether a column has several values, unlike a setting."""
    cells = table.cells[:, column]
    filled = cells[cells != ""]
    return bool((filled != filled[:1]).any())


def numeric_columns(table: Table, among: Collection[int] | None = None) -> dict[int, Floats]:
    """Return the columns that hold only numbers, without their empty cells."""
    columns = {}
    for column, cells in enumerate(table.cells.T):
        with suppress(ConfigurationError):
            if (among is None or column in among) and (cells != "").any():
                columns[column] = table.floats(column)[cells != ""]
    return columns


def counts_up(values: Floats) -> bool:
    """Whether values are integers that rise, apart from restarts and the repeats of workers."""
    if not np.isfinite(values).all() or (values % 1).any() or (values < 0).any():
        return False
    changes = np.diff(values)
    rises = np.count_nonzero(changes > 0)
    restarts = int(np.count_nonzero(changes < 0))
    return bool(rises == len(changes) or rises >= max(MIN_RISES, RISES_PER_RESTART * restarts))


def possible_steps(columns: Mapping[int, Floats]) -> list[int]:
    """Return the numeric columns that count up, the finest first."""
    found = [column for column, values in columns.items() if counts_up(values)]
    return sorted(found, key=lambda column: np.count_nonzero(np.diff(columns[column]) <= 0))


def _choices_of_loss(table: Table, key: Callable[[int], str], name: Callable[[int], str]) -> str:
    """Return an option for each column that may be the loss, with a step if there may be one."""
    columns = numeric_columns(table)
    steps = possible_steps(columns)
    losses = [column for column in columns if column not in steps] or steps
    # Fractions come first, and among them those that fall.
    losses.sort(key=lambda j: (not (columns[j] % 1).any(), not columns[j][-1] < columns[j][0]))

    step = ""
    if steps and losses != steps and not {"step", "epoch"} & {*map(role_of, table.header)}:
        step = f" {shlex.quote(f'step={key(steps[0])}')}"
    choices = []
    for column in losses[:MAX_CHOICES]:
        role = _likely_role(name(column).rpartition("#")[2])
        choice = option("--column", role, key(column))
        choices.append(f"{choice}{step} (from {columns[column][0]:.7g})")
    return f"Choose with {' or '.join(choices)}" if choices else "Log one of them"


def _likely_role(name: str) -> str:
    """Return the role to offer for a column with an unknown name, such as dist_to_opt."""
    if not re.search(r"\bdist(ance)?\b", normalized(name)):
        return "loss"
    return "distance2" if re.search(r"\b(sq|squared?)\b|\^2", normalized(name)) else "distance"


def _missing_quantity(table: Table) -> Exception:
    present = f"the columns are {quoted_list(table.header)}" if table.header else "it has no header"
    cause = f"the file has no column loss, grad_norm2 or distance2 with values ({present})"
    return file_error(table.path, None, cause, _choices_of_loss(table, table.key, table.name))


def missing_field(
    path: Path, lines: Sequence[str], rows: Sequence[list[Number]], *, has_columns: bool
) -> Exception:
    """Return the error for printed `lines` without a quantity; `rows` are the usual ones."""
    texts = [[without_thousands(number.text) for number in row] for row in rows]
    table = Table(path, (), np.array(texts, np.dtypes.StringDType()), range(len(rows)), ())
    cause = "the lines have no column loss, grad_norm2 or distance2, or lack what --column names"
    remedy = _choices_of_loss(
        table,
        lambda column: shortest_key(rows[0][column], lines, has_columns),
        lambda column: rows[0][column].label,
    )
    return file_error(path, None, cause, remedy)


def _tag_role(table: Table) -> str:
    """Return the role of the column Value, from the name of a file that TensorBoard exported."""
    stem = FILE_ENDING.sub("", table.path.name)
    _, is_tagged, tag = stem.rpartition("tag-")
    if role := role_in_tag(tag):
        return role
    if not is_tagged and not is_other_metric(tag):
        return "loss"
    cause = f"by the file's name, the column Value holds {quoted(tag)}, which is not a loss"
    raise file_error(table.path, None, cause, "Export the loss, or add --column loss=Value")


def _choose_column(table: Table, role: str, found: list[int]) -> int:
    """Choose among columns with the same role.

    The others must be copies, or summaries with at most half as many values, like the second of

        iter 10: loss 2.5
        step 10: train loss 2.6    (now and then)

    Besides, the role's own name takes precedence, except for the step.
    """
    counts = (table.cells[:, found] != "").sum(axis=0)
    if frequent := list(compress(found, 2 * counts > counts.max())):
        found = frequent
    own_names = (canonical(role), "totalloss")
    named = [column for column in found if canonical(table.header[column]) in own_names]
    if named and role != "step":
        found = named
    are_copies = (table.cells[:, found] == table.cells[:, found[:1]]).all()
    if are_copies or role in (*COSTS, "epoch"):  # these are not worth a refusal
        return found[0]
    raise _ambiguous(table, role, found[:MAX_CHOICES])


def _ambiguous(table: Table, role: str, found: list[int]) -> Exception:
    choices = []
    for column in found:
        first_value = next(filter(None, table.cells[:, column]), "")
        choice = option("--column", role, table.key(column))
        choices.append(f"{choice} (from {quoted(first_value)})")
    if (key := whole_key(table, found[0])) != table.key(found[0]):
        choices.append(f"{option('--column', role, key)} (from all lines)")
    cause = f"{' and '.join(map(table.describe, found))} could each be the {role}"
    return file_error(table.path, None, cause, f"Choose with {' or '.join(choices)}")


def describe_column(table: Table, column: int) -> str:
    """Describe a column; for printed lines without its number, which is no place in a line."""
    return quoted(table.name(column)) if "prefix" in table.header else table.describe(column)


def whole_key(table: Table, column: int) -> str:
    """Return a key for a column and those that take its place, as "WARNING k" does for "INFO k"."""
    ending = table.name(column).rpartition(" ")[2]
    similar = [name.rpartition(" ")[2] == ending for name in table.header]
    if "prefix" in table.header and sum(similar) > 1:
        if (table.cells[:, similar] != "").sum(axis=1).max() == 1:
            return f"{ending}:"  # a text, since no name has a colon
    return table.key(column)


def counters(table: Table) -> list[int]:
    """Return the counters that at least half of the rows have.

    A constant, such as a batch size, is a counter only under the names step and counter.
    """
    found = []
    for column, name in enumerate(table.header):
        cells = table.cells[:, column]
        if role_of(name) == "step" and (cells != "").mean() >= 0.5:
            if varies(table, column) or canonical(name) in ("step", "counter"):
                found.append(column)
    return found


def main_quantity(roles: Collection[str]) -> str:
    """Return the quantity whose rows are the points of a log, or lr for a file that has none."""
    return next((role for role in QUANTITIES if role in roles), "lr")
