"""Which column of a log holds which quantity.

The role of a column is the key of `COLUMNS` that it supplies. grad_norm2 is |grad f|^2, grad_norm1
the gradient's 1-norm, distance2 is |x - x*|^2, consensus the distance of the workers' models from
their mean, and consensus2 its mean square. seconds and bytes are cumulative.
"""

import re
from collections.abc import Mapping
from functools import lru_cache

from mpiddl.inputs.errors import file_error, quoted, quoted_list
from mpiddl.inputs.tables import Table, normalized

QUANTITIES = ("loss", "grad_norm2", "grad_norm", "grad_norm1", "distance2", "consensus")
COSTS = ("seconds", "bytes")
DIAGNOSTICS = ("grad_variance", "heterogeneity", "consensus2", "workers")  # written by `log=`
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
    "epoch": (),
    "seconds": ("walltime", "runtime", "elapsed", "time"),
    "bytes": (),
    **dict.fromkeys(DIAGNOSTICS, ()),
}
LOSS = re.compile(r"loss|objective|cross ?entropy|\b(nll|xent|mse|cost)\b")
HELD_OUT = re.compile(r"(?<![a-z])(val|valid|validation|eval|evaluation|test|dev)(?![a-z])")
OTHER_METRIC = re.compile(
    r"\b(acc|accuracy|top ?\d|auc|f1|precision|recall|reward|bleu|perplexity|ppl|scale|scaler"
    r"|weight|coef|std|lr|learning ?rate|throughput|time|memory)\b"
)


@lru_cache(4096)
def canonical(name: str) -> str:
    """Return a name without case, punctuation and the prefix or suffix "train"."""
    return re.sub(r"^train(ing|er)?|train$", "", re.sub(r"\W", "", normalized(name)))


@lru_cache(4096)
def role_of(name: str) -> str | None:
    """Return the role that a name stands for."""
    return next((x for x in COLUMNS if canonical(name) in (canonical(x), *COLUMNS[x])), None)


def _words(name: str) -> str:
    return re.sub(r"\W+", " ", normalized(name))


def is_held_out(name: str) -> bool:
    """Whether a name marks a metric of validation or test data."""
    return bool(HELD_OUT.search(_words(name)))


def _is_loss(name: str) -> bool:
    return bool(LOSS.search(_words(name)) and not OTHER_METRIC.search(_words(name)))


def _tag_role(table: Table) -> str:
    """Return the role of the column Value, from the name of a file that TensorBoard exported."""
    stem = re.sub(r"(?i)(\s*\(\d+\))?(\.(csv|tsv|txt|json|gz|bz2|xz))*$", "", table.path.name)
    _, tagged, tag = stem.rpartition("tag-")
    words = _words(tag).split()
    ends = (role_of(" ".join(words[start:])) for start in range(len(words)))
    role = next((x for x in ends if x in (*QUANTITIES, "lr")), None)
    contained = (x for x in QUANTITIES[1:] if canonical(x) in canonical(tag))
    role = role or max(contained, key=len, default=None)
    if role or _is_loss(tag) or not (tagged or OTHER_METRIC.search(_words(tag))):
        return role or "loss"
    cause = f"by the file's name, the column Value holds {quoted(tag)}, which is not a loss"
    raise file_error(table.path, None, cause, "Export the loss, or add --column loss=Value")


def _choose_column(table: Table, role: str, found: list[int]) -> int:
    """Choose among columns with the same role: the others must be summaries, with few values."""
    counts = {j: int((table.cells[:, j] != "").sum()) for j in found}
    best, *others = sorted(found, key=lambda j: -counts[j])
    if others and 2 * counts[others[0]] > counts[best] and role not in (*COSTS, "epoch"):
        cause = f"{' and '.join(map(table.describe, found))} could each be the {role}"
        raise file_error(table.path, None, cause, f"Choose with --column {role}=NUMBER")
    return best


def find_roles(table: Table, overrides: Mapping[str, str], notices: list[str]) -> dict[str, int]:
    """Return the index of the column for each key of COLUMNS that the table has."""
    roles = {role: table.column(name) for role, name in overrides.items()}
    keys = {j: canonical(name) for j, name in enumerate(table.header) if j not in roles.values()}
    for role in (role for role in COLUMNS if role not in overrides):
        found = [j for j, name in keys.items() if name == canonical(role)]
        if found := found or [j for j, name in keys.items() if name in COLUMNS[role]]:
            roles[role] = _choose_column(table, role, found)
    if "grad_norm2" in roles:
        roles.pop("grad_norm", None)
    if "step" not in roles and "epoch" in roles:
        roles["step"] = roles["epoch"]
    losses = [j for j in keys if _is_loss(table.header[j])]
    losses = [j for j in losses if not is_held_out(table.header[j])]
    has_quantity = bool(set(roles) & set(QUANTITIES))
    if not has_quantity and "value" in keys.values():
        role, has_quantity = _tag_role(table), True
        roles[role] = table.column("value")
        notices.append(f"the column Value is read as {role}; change with --column QUANTITY=Value")
    elif losses and "loss" not in roles and (len(losses) == 1 or not has_quantity):
        losses = [j for j in losses if keys[j] == "totalloss"] or losses
        roles["loss"], has_quantity = _choose_column(table, "loss", losses), True
        notices.append(f"{table.describe(roles['loss'])} is read as the loss")
    present = f"the columns are {quoted_list(table.header)}" if table.header else "it has no header"
    if "step" not in roles:
        cause = f"the file has no column step ({present})"
        raise file_error(table.path, None, cause, "Add it, or choose one with --column step=NAME")
    if not has_quantity:
        cause = f"the file has no column loss, grad_norm2 or distance2 ({present})"
        raise file_error(table.path, None, cause, "Add one, or choose with --column loss=NAME")
    unused = [j for j in keys if j not in roles.values() and not table.is_index(j)]
    if unused:
        notices.append(f"columns not used: {quoted_list([table.header[j] for j in unused])}")
    return roles
