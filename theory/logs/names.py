"""Which column of a log holds which quantity.

The role of a column is the key of `COLUMNS` that it supplies. grad_norm2 is |grad f|^2, grad_norm1
the gradient's 1-norm, distance2 is |x - x*|^2, consensus the distance of the workers' models from
their mean, and consensus2 its mean square. seconds and bytes are cumulative.
"""

import re
from array import array
from collections.abc import Collection, Mapping
from dataclasses import replace
from functools import lru_cache
from itertools import compress

import numpy as np
from numpy.typing import NDArray

from mpiddl.inputs.errors import file_error, quoted, quoted_list
from mpiddl.inputs.tables import Table, normalized
from theory.logs.units import NAME_WITH_UNIT, unit_size

QUANTITIES = ("loss", "grad_norm2", "grad_norm", "grad_norm1", "distance2", "consensus")
COSTS = ("seconds", "bytes")
DIAGNOSTICS = ("grad_variance", "heterogeneity", "consensus2", "workers")  # written by `log=`
COUNTERS = (  # a log's step is a counter of the first group that it has
    ("globalstep", "numupdates", "optimizerstep"),
    ("step", "steps", "iteration", "iter", "itr"),
    ("update", "updates", "it", "batch", "batchidx"),
    ("currentstep", "currentsteps"),
    ("counter", "wandbstep"),  # these may count something else
)
COLUMNS = {  # other accepted names, without punctuation or a prefix such as train/
    "step": sum(COUNTERS, ()),
    "seed": ("run",),
    "lr": ("learningrate",),
    "loss": ("lossstep", "objective", "lmloss", "batchloss", "minibatchloss"),
    "grad_norm2": ("gradnormsq", "gradnormsquared"),
    "grad_norm": (),
    "grad_norm1": (),
    "distance2": ("dist2",),
    "consensus": (),
    "epoch": (),
    "seconds": ("walltime", "runtime", "elapsed", "time"),
    "bytes": (),
    **dict.fromkeys(DIAGNOSTICS, ()),
}
ROLES = {name: role for role in COLUMNS for name in (role.replace("_", ""), *COLUMNS[role])}
MAX_NAMESAKES = 100  # values of one name in a line; numbering them takes quadratic time
LOSS = re.compile(r"loss|objective|cross ?entropy|\b(nll|xent|mse|cost)\b")
HELD_OUT = re.compile(
    r"(?<![a-z])(val|valid(at(e|ion|ing))?|eval(uat(e|ion|ing))?|test(ing)?|dev|held.?out)(?![a-z])"
)
OTHER_METRIC = re.compile(
    r"\b(acc|accuracy|top ?\d|auc|f1|precision|recall|reward|bleu|perplexity|ppl|scale|scaler"
    r"|weight|coef|std|lr|learning ?rate|throughput|time|memory|best)\b"
)


@lru_cache(4096)
def canonical(name: str) -> str:
    """Return a name without case, punctuation and the prefix or suffix "train"."""
    name = re.sub(r"#\d+$", "", name)  # see `unique_name`
    name = re.sub(r"^_step$", "wandbstep", name)  # W&B's count of the calls of log()
    return re.sub(r"^train(ing|er)?|train$", "", re.sub(r"\W", "", normalized(name)))


def role_of(name: str) -> str | None:
    """Return the role that a name stands for."""
    return ROLES.get(canonical(name))


def _spaced(name: str) -> str:
    return re.sub(r"\W+", " ", normalized(name))


@lru_cache(4096)
def is_held_out(name: str) -> bool:
    """Whether a name marks a metric of validation or test data."""
    return bool(HELD_OUT.search(_spaced(name)))


@lru_cache(4096)
def is_loss(name: str) -> bool:
    """Whether a name is that of some loss: of training or held-out data, whole or a term."""
    return bool(LOSS.search(_spaced(name)) and not OTHER_METRIC.search(_spaced(name)))


def unique_name(name: str, taken: Collection[str]) -> str:
    """Number a quantity that a record has already, so that each value gets a column."""
    if name not in taken or not (is_loss(name) or role_of(name) in QUANTITIES):
        return name
    numbered = (f"{name}#{number}" for number in range(2, MAX_NAMESAKES + 1))
    return next((other for other in numbered if other not in taken), name)


def _tag_role(table: Table) -> str:
    """Return the role of the column Value, from the name of a file that TensorBoard exported."""
    stem = re.sub(r"(?i)(\s*\(\d+\))?(\.(csv|tsv|txt|json|gz|bz2|xz))*$", "", table.path.name)
    _, tagged, tag = stem.rpartition("tag-")
    parts = _spaced(tag).split()
    ends = (role_of(" ".join(parts[start:])) for start in range(len(parts)))
    role = next((x for x in ends if x in (*QUANTITIES, "lr")), None)
    contained = (x for x in QUANTITIES[1:] if canonical(x) in canonical(tag))
    role = role or max(contained, key=len, default=None)
    if role or is_loss(tag) or not (tagged or OTHER_METRIC.search(_spaced(tag))):
        return role or "loss"
    cause = f"by the file's name, the column Value holds {quoted(tag)}, which is not a loss"
    raise file_error(table.path, None, cause, "Export the loss, or add --column loss=Value")


def _choose_column(table: Table, role: str, found: list[int]) -> int:
    """Choose among columns with the same role.

    The others must be copies, or summaries with at most half as many values. Besides, the role's
    own name takes precedence, except for the step.
    """
    counts = (table.cells[:, found] != "").sum(axis=0)
    found = list(compress(found, 2 * counts > counts.max())) or found
    named = [j for j in found if canonical(table.header[j]) in (canonical(role), "totalloss")]
    found = found if role == "step" else named or found
    if (table.cells[:, found] != table.cells[:, found[:1]]).any() and role not in (*COSTS, "epoch"):
        cause = f"{' and '.join(map(table.describe, found[:6]))} could each be the {role}"
        raise file_error(table.path, None, cause, f"Choose with --column {role}=NUMBER")
    return found[0]


def counters(table: Table) -> list[int]:
    """Return the counters that at least half of the rows have.

    A constant, such as a batch size, is a counter only under the names step and counter.
    """
    return [
        j
        for j, name in enumerate(table.header)
        if role_of(name) == "step"
        and (table.cells[:, j] != "").mean() >= 0.5
        and (len({*table.cells[:, j], ""}) > 2 or canonical(name) in ("step", "counter"))
    ]


def main_quantity(roles: Mapping[str, int]) -> str:
    """Return the quantity whose rows are the points of a log, or lr for a file that has none."""
    return next((role for role in QUANTITIES if role in roles), "lr")


def find_roles(table: Table, overrides: Mapping[str, str], notices: list[str]) -> dict[str, int]:
    """Return the index of the column for each key of COLUMNS that the table has."""
    roles = {role: table.column(name) for role, name in overrides.items()}
    filled = compress(enumerate(table.header), (table.cells != "").any(axis=0))
    names = {j: name for j, name in filled if j not in roles.values()}

    def assign(role: str, found: list[int]) -> None:
        if found and role not in roles:
            roles[role] = _choose_column(table, role, found)

    for role in QUANTITIES:
        assign(role, [j for j in names if role_of(names[j]) == role])
    if "grad_norm2" in roles:
        roles.pop("grad_norm", None)
    losses = [j for j in names if is_loss(names[j]) and not is_held_out(names[j])]
    present = f"the columns are {quoted_list(table.header)}" if table.header else "it has no header"
    has_quantity = main_quantity(roles) in QUANTITIES
    if not has_quantity and "value" in map(canonical, names.values()):
        roles[_tag_role(table)] = table.column("value")
    elif losses and (len(losses) == 1 or not has_quantity):
        assign("loss", losses)
    elif not has_quantity:
        cause = f"the file has no column loss, grad_norm2 or distance2 with values ({present})"
        raise file_error(table.path, None, cause, "Add one, or choose with --column loss=NAME")
    table = subset(table, table.cells[:, roles[main_quantity(roles)]] != "")
    for role in (role for role in COLUMNS if role not in ("step", *QUANTITIES)):
        assign(role, [j for j in names if role_of(names[j]) == role])
    for j, name in names.items():  # such as time_ms
        if (named := NAME_WITH_UNIT.fullmatch(name)) and (cost := role_of(named[1])) in COSTS:
            if unit_size(named[2], cost) > 0:
                assign(cost, [j])
    if "seed" in roles and not table.cells[:, roles["seed"]].any():  # it is in a line of settings
        del roles["seed"]
    candidates = counters(table)
    for group in COUNTERS:
        assign("step", [j for j in candidates if canonical(table.header[j]) in group])
    if "step" not in roles and "epoch" in roles:
        roles["step"] = roles["epoch"]
    if "step" not in roles:
        cause = f"the file has no column step ({present})"
        raise file_error(table.path, None, cause, "Add it, or choose one with --column step=NAME")
    if unused := [names[j] for j in names if j not in roles.values() and not table.is_index(j)]:
        notices.append(f"columns not used: {quoted_list(unused)}")
    return roles


def subset(table: Table, rows: NDArray[np.bool_]) -> Table:
    """Return the table with only these rows; ConfigurationError if there are none."""
    if not rows.any():
        cause = "the run has steps but no values"
        raise file_error(table.path, None, cause, "Check what is logged, and any --where")
    if rows.all():
        return table
    return replace(table, cells=table.cells[rows], lines=array("i", compress(table.lines, rows)))
