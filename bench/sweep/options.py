"""The options of `sweep`."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.arguments import MAX_SEEDS, WHERE, add_plugin, variant_or_plugin
from bench.options import Options, above, network, reader, steps, whole
from mpiddl.limits import MAX_SIMULATED_RANKS
from mpiddl.registry import unknown

__all__ = ["PROBLEMS", "SHARDINGS", "VARIANTS", "SweepOptions", "add_sweep"]

PROBLEMS = ("digits_cnn", "hamlet_lstm")
VARIANTS = {
    "S-SGD": "bsp",
    "local SGD": "local-4",
    "ASP": "asp",
    "D-PSGD": "gossip-ring",
    "QSGD": "ps-2-qsgd",
    "EF top-k": "bsp / allreduce:reduce=auto / ef+topk:0.1 / whole",
    "CHOCO-SGD": "choco",
}
SHARDINGS = {"iid": "IID", "sorted": "non-IID"}


@dataclass(frozen=True)
class SweepOptions(Options):
    """The options that `add_sweep` describes; None selects a default that depends on `quick`."""

    worker_counts: tuple[int, ...] | None = None
    shardings: tuple[str, ...] = tuple(SHARDINGS)
    epochs: float | None = None
    repetitions: int | None = None
    batch: int = 8
    time_limit: float | None = None
    plugin: Sequence[Path] | None = None


def _worker_counts(text: str) -> tuple[int, ...]:
    return tuple(sorted({whole(1, item.strip(), MAX_SIMULATED_RANKS) for item in text.split(",")}))


def _shardings(text: str) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(item.strip() for item in text.split(",")))
    for name in names:
        if name not in SHARDINGS:
            raise argparse.ArgumentTypeError(unknown("sharding", name, SHARDINGS))
    return names


def _accuracy(text: str) -> float:
    value = above("an accuracy", text)
    if value > 1:
        raise argparse.ArgumentTypeError(f"expected an accuracy of at most 1, got {text!r}")
    return value


def add_sweep(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `sweep`."""
    parser.epilog = (
        "Workers are simulated, so any number of ranks gives the same result; more ranks finish "
        "sooner. Each run is saved as it finishes. Repeat the command to resume, or change it to "
        "extend the sweep. The exit code is 3 if --time-limit leaves runs unfinished."
    )
    add = parser.add_argument
    add("--problem", dest="problems", action="append", default=[], metavar="NAME",
        help=f"a classifier from list; repeatable; default: {' and '.join(PROBLEMS)}")  # fmt: skip
    add("--variant", dest="entries", type=reader(variant_or_plugin), action="append", default=[],
        metavar="TEXT", help="a name from list, or a variant string; repeatable; "
        f"default: {', '.join(VARIANTS)}")  # fmt: skip
    add_plugin(parser)
    add("--workers", dest="worker_counts", type=_worker_counts, metavar="N,..",
        help="numbers of workers; default: 4,8,16,32")  # fmt: skip
    add("--sharding", dest="shardings", type=_shardings, default="iid,sorted", metavar="iid,sorted",
        help="random shards, or shards of the data sorted by label; default: both")  # fmt: skip
    add("--grid", type=steps, metavar="A,B,..", help="step sizes to try; default: by problem")
    add("--epochs", type=partial(above, "a number of epochs"), metavar="E",
        help="passes over the training set, by all workers together; default: 5")  # fmt: skip
    add("--batch", type=partial(whole, 1), default=SweepOptions.batch, metavar="N",
        help="samples per worker and gradient; default: %(default)s")  # fmt: skip
    add("--seed", type=partial(whole, 0), default=0, metavar="N",
        help="the first seed, which selects the step size; default: 0")  # fmt: skip
    add("--seeds", dest="repetitions", type=partial(whole, 1, limit=MAX_SEEDS), metavar="N",
        help="runs at the selected step size; default: 2")  # fmt: skip
    add("--network", type=reader(network), default="2e-5,8e-8", metavar=WHERE,
        help="the simulated network; default: %(default)s (100 Mbit/s)")  # fmt: skip
    add("--stragglers", default="lognormal:1e-3,sigma=0.3", metavar="TEXT",
        help="seconds per gradient, as in cells --help; default: %(default)s")  # fmt: skip
    add("--target", type=_accuracy, metavar="A", help="the test accuracy to reach, such as 0.8; "
        "default: 85 %% of the first variant's best final accuracy")  # fmt: skip
    add("--quick", action="store_true", help="4 and 8 workers, 1 epoch, 1 seed")
    add("--time-limit", type=partial(above, "seconds"), metavar="S",
        help="start no further run after this many seconds")  # fmt: skip
    add("--out", type=Path, default=Path("out/sweep"), metavar="DIR",
        help="folder for the runs, tables and plots; default: %(default)s")  # fmt: skip
