"""The options that choose problems and describe data files, and the reading of those files."""

from argparse import ArgumentParser as Parser
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from bench.harness.variants import DEFAULT_PROBLEMS
from bench.options import Options
from mpiddl.errors import ConfigurationError
from mpiddl.problems import problems
from mpiddl.problems.datasets import SCALINGS
from mpiddl.registry import unknown_message
lazy from bench.inputs.dataset import Dataset
lazy from bench.inputs.datasets import read
lazy from bench.inputs.memory import Host, MemoryDemand, check_memory


@dataclass(frozen=True)
class DataOptions(Options):
    """The options of a command that trains on a user's data."""

    problems: Sequence[str] = ()  # names or data files
    label: str | None = None  # the label column of a data file
    ignored_columns: Sequence[str] = ()
    missing: str | None = None  # what to do about missing values
    features: str | None = None  # how the features are scaled
    loss: str | None = None
    sharding: str | None = None


def add_data_options(parser: Parser, own_shards: bool = False) -> None:
    """Add the flags of a data file; with `own_shards`, --sharding takes further forms."""
    add = parser.add_argument
    add("--label", metavar="COLUMN", help="the label column of a file; default: the last")
    add("--ignore-column", dest="ignored_columns", action="append", default=[], metavar="COLUMN",
        help="leave out a table's column, by name or number; repeatable")  # fmt: skip
    add("--missing", choices=("drop", "fill"),
        help="drop a table's rows with missing values, or fill in the column's mean")  # fmt: skip
    add("--features", choices=SCALINGS,
        help="scale a file's features to mean 0 and variance 1, or keep them as they are; "
        "default: standardised")  # fmt: skip
    add("--loss", choices=("logistic", "least_squares", "softmax"),
        help="the loss for a file; default: logistic, for two label values")  # fmt: skip
    names = "replicated", "iid", "sorted"
    further = "; dirichlet divides each class unevenly; a file has row numbers for each worker"
    add("--sharding", choices=None if own_shards else names,
        metavar="|".join((*names, "dirichlet:ALPHA", "FILE.json")) if own_shards else None,
        help="every worker has all rows, a random shard, or a shard of the rows sorted by label"
        f"{further if own_shards else ''}; default: sorted")  # fmt: skip


def read_problems(
    options: DataOptions, hosts: Sequence[Host] = (), variants: int = 1, has_laws: bool = False
) -> list[str | Dataset]:
    """Return the registered names and the data sets that --problem gives; rank 0.

    The data must fit into the memory of the `hosts`, which has one entry for each rank, while
    `variants` are trained on it.
    """
    sources: dict[str, str | Dataset] = {}
    for text in options.problems or DEFAULT_PROBLEMS:
        if text in problems:
            sources[text] = text
            continue
        if text.isidentifier() and not Path(text).exists():
            cause = unknown_message("problem", text, problems)
            raise ConfigurationError(f"{cause}; or name a data file")
        data = read(
            Path(text),
            label=options.label,
            loss=options.loss,
            missing=options.missing,
            ignore=options.ignored_columns,
            scaling=options.features,
        )
        if data.name in sources or data.name in problems:
            data = replace(data, name=f"{data.name}-{len(sources) + 1}")
        sources[data.name] = data

    if datasets := [source for source in sources.values() if isinstance(source, Dataset)]:
        demand = MemoryDemand(
            datasets,
            workers=len(hosts),
            variants=variants,
            has_laws=has_laws,
            is_replicated=options.sharding == "replicated",
        )
        check_memory(demand, hosts)
    return [*sources.values()]
