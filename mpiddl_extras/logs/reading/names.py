"""What the names in a log mean.

The role of a column is the key of `COLUMNS` that it supplies. grad_norm2 is |grad f|^2, grad_norm1
the gradient's 1-norm, distance2 is |x - x*|^2, consensus the distance of the workers' models from
their mean, and consensus2 its mean square. seconds and bytes are cumulative.
"""

import re
from collections.abc import Collection
from functools import lru_cache

from mpiddl.system.inputs.tables import normalized

QUANTITIES = ("loss", "grad_norm2", "grad_norm", "grad_norm1", "distance2", "distance", "consensus")
SQUARES = {"grad_norm": "grad_norm2", "distance": "distance2"}  # as which these are read
COSTS = ("seconds", "bytes")
# These are written by `log=`.
DIAGNOSTICS = (
    *("grad_variance", "heterogeneity", "consensus2"),
    *("workers", "shared_model", "effective_workers"),
)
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
    "distance": ("dist",),
    "consensus": (),
    "epoch": (),
    "seconds": ("walltime", "runtime", "elapsed", "time"),
    "bytes": (),
    **dict.fromkeys(DIAGNOSTICS, ()),
}
ROLES = {name: role for role in COLUMNS for name in (role.replace("_", ""), *COLUMNS[role])}
ROUND = re.compile(  # canonical names of a federated log's counter, which is the last resort
    r"(global|comm|communication|server|fl|fed|federated|current)?rounds?(number|num|no|id|idx|index)?"
)
STEP_SIZE = re.compile(  # canonical names that stand for lr in a log without that column
    r"(current|cur|last)?(stepsize|learningrate|learnrate|lrate|lr)|gam"
)
TEST_HEADING = "test_heading"  # marks a printed line that follows one like "running the test set"
METRIC = "metric"  # the word in lines such as "250 train 3.1"
LOOSE_NUMBER = "loose_number"  # the first number in "17.5 loss 2.3 done"
RELABELLED = "other label"  # a number like one that --column picks, but after other words
OCCURRENCE = "occurrence"  # for --where: 1 in the first row of a step, 2 in the second
ALL = "all"  # as the occurrence, it takes the mean of the rows of a step
WORKERS = ("rank", "globalrank", "localrank", "worker", "gpu", "device", "microstep")
CLIENTS = ("client", "clientid", "clientidx", "clientindex", "cid")
MAX_NAMESAKES = 100  # values of one name in a line; numbering them takes quadratic time
LOSS = re.compile(r"loss|objective|cross ?entropy|\b(nll|xent|mse|cost)\b")
HELD_OUT = re.compile(
    r"(?<![a-z])(val|valid(at(e|ion|ing))?|eval(uat(e|ion|ing))?|test(ing)?|dev|h[eo]ld.?out)(?![a-z])"
)
LOG_LEVEL = re.compile(r"(?i)\b(debug|info|warn|warning|error|critical)\b(?=.)")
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


@lru_cache(4096)
def role_of(name: str) -> str | None:
    """Return the role that a name stands for."""
    return "lr" if STEP_SIZE.fullmatch(canonical(name)) else ROLES.get(canonical(name))


@lru_cache(4096)
def is_round(name: str) -> bool:
    """Whether a name is that of a counter of communication rounds."""
    return bool(ROUND.fullmatch(canonical(name)))


def is_counter(name: str) -> bool:
    """Whether a name is that of a step, an epoch or a round."""
    return role_of(name) in ("step", "epoch") or is_round(name)


def last_letters(text: str) -> str:
    """Return the last letters of a text in lower case, or "" if it has none."""
    return "".join(re.findall(r"[^\W\d_]+", text.lower())[-1:])


def differs_in_level(name: str, other: str) -> bool:
    """Whether only the level of logging differs, as in "INFO loss" and "WARNING loss"."""
    return name != other and LOG_LEVEL.sub("", name, count=1) == LOG_LEVEL.sub("", other, count=1)


def _spaced(name: str) -> str:
    return re.sub(r"\W+", " ", normalized(name))


@lru_cache(4096)
def is_held_out(name: str) -> bool:
    """Whether a name marks a metric of validation or test data."""
    return bool(HELD_OUT.search(_spaced(name)))


def is_training(label: str) -> bool:
    """Whether a label, or the name of a flag, says that a row is of training."""
    return label.lower().removeprefix("is_") in ("train", "training")


@lru_cache(4096)
def is_loss(name: str) -> bool:
    """Whether a name is that of some loss: of training or held-out data, whole or a term."""
    return bool(LOSS.search(_spaced(name))) and not is_other_metric(name)


def unique_name(name: str, taken: Collection[str]) -> str:
    """Number a quantity that a record has already, so that each value gets a column."""
    if name not in taken or not (is_loss(name) or role_of(name) in QUANTITIES):
        return name
    numbered = (f"{name}#{number}" for number in range(2, MAX_NAMESAKES + 1))
    return next((other for other in numbered if other not in taken), name)


def is_other_metric(name: str) -> bool:
    """Whether a name is that of an accuracy, a setting or a time, even if it mentions a loss."""
    return bool(OTHER_METRIC.search(_spaced(name)))


def role_in_tag(tag: str) -> str | None:
    """Return the quantity, or lr, in a longer name such as "Optimizer/learning_rate"."""
    if role_of(tag) == "distance":
        return "distance"
    roles = [role for role in QUANTITIES if role != "distance"]  # "edit_distance" is another one
    tokens = _spaced(tag).split()
    for start in range(len(tokens)):
        role = role_of(" ".join(tokens[start:]))
        if role in (*roles, "lr"):
            return role
    contained = [role for role in roles if canonical(role) in canonical(tag)]
    if norms := [role for role in contained if role != "loss"]:  # "grad_norm_total"
        return max(norms, key=len)
    return "loss" if is_loss(tag) else None
