"""The arguments that `mpiddl.predict` shares with the calls and the command for rules."""

import json
from collections.abc import Sequence
from os import PathLike, fspath
from pathlib import Path
from typing import NamedTuple
from warnings import warn

from bench.harness.variants import VariantSpec
from bench.inputs.dataset import Dataset
from bench.inputs.datasets import from_arrays
from bench.options.data import DataOptions, read_problems
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.system.inputs import tables
from mpiddl.system.inputs.errors import file_error
from mpiddl.system.validation import require_at_most, require_integer, require_number

MAX_SHARDS_BYTES = 1 << 26
PENALTY_WEIGHTS = {"ridge": 0.01, "nonconvex": 0.1, "none": 0.0}  # by default; EF21's paper has 0.1

Data = str | PathLike[str] | tuple[Array, Array]
Shards = Sequence[Sequence[int]]  # the row numbers of each worker


class DataFormat(NamedTuple):
    """How to read a file or arrays."""

    loss: str | None
    label: str | None
    missing: str | None
    ignored: Sequence[str]
    features: str | None


def checked_count(name: str, value: int | None, default: int, limit: int, least: int = 1) -> int:
    """Return an integer from `least` to `limit`, or `default` for None."""
    count = default if value is None else require_integer(name, value, least)
    require_at_most(count, limit, name)
    return count


def given_step_size(step_size: float | None, lr: float | None) -> float | None:
    """Return the step size that was given under either name, if any."""
    given = [value for value in (step_size, lr) if value is not None]
    if len(given) > 1:
        raise ConfigurationError("step_size and lr are the same option: pass only one")
    return require_number("step_size", given[0], strict=True) if given else None


def require_one_step_size(spec: VariantSpec, step_size: float | None) -> None:
    """Raise ConfigurationError if a variant names its optimizer, and a step size is given too."""
    if step_size and spec.has_optimizer:
        raise ConfigurationError(
            f"{spec.text} has a step size of its own, the first number after the optimizer's "
            "name: put the step size there, and leave out step_size or lr"
        )


def data_source(problem: object, data: DataFormat, stacklevel: int = 3) -> str | Dataset:
    """Return a registered name, or the data; what the reader assumed becomes a warning."""
    loss, label, missing, ignored, features = data
    describes_table = any((label, missing, ignored))

    source: str | Dataset
    if isinstance(problem, tuple | list) and len(problem) == 2:
        source = from_arrays(problem[0], problem[1], loss, features)
        has_unused_options = describes_table
    elif isinstance(problem, str | PathLike):
        options = DataOptions(
            problems=(fspath(problem),),
            label=None if label is None else str(label),
            loss=loss,
            missing=missing,
            ignored_columns=[ignored] if isinstance(ignored, str) else [*map(str, ignored)],
            features=features,
        )
        (source,) = read_problems(options)
        describes_data = describes_table or loss is not None or features is not None
        has_unused_options = isinstance(source, str) and describes_data
    else:
        raise ConfigurationError(
            f"problem cannot be a {type(problem).__name__}: pass a name, a file, or the arrays "
            "(features, labels)"
        )

    if has_unused_options:
        raise ConfigurationError(
            "label, missing and ignore_column describe a data file, and loss and features a file "
            "or arrays: leave them out"
        )
    for notice in getattr(source, "notices", ()):
        warn(notice, stacklevel=stacklevel)
    return source


def read_sharding(text: str | None) -> str | Shards | None:
    """Return the name of a sharding, or the shards in a JSON file."""
    if text is None or not text.lower().endswith(".json"):
        return text
    remedy = "Write a list of row numbers for each worker, as in [[0, 1], [2, 3]]"
    try:
        shards = json.loads(tables.read_text(Path(text), MAX_SHARDS_BYTES))
    except (ValueError, RecursionError) as error:
        raise file_error(text, None, f"this is not JSON: {error}", remedy) from None
    if not isinstance(shards, list):
        raise file_error(text, None, "this is not a list", remedy)
    return shards
