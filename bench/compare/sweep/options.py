"""The options of `sweep`."""

import argparse
from argparse import ArgumentParser as Parser
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.harness.variants import VariantSpec
from bench.options import Options
from bench.options.flags import (
    NETWORK_FORMS,
    add_grid,
    add_int,
    add_plugin,
    add_seed,
    add_stragglers,
)
from bench.options.values import (
    MAX_SEEDS,
    arg_type,
    parse_finite,
    parse_int,
    parse_names,
    parse_network,
    parse_positive,
    parse_step_sizes,
    variant_or_plugin,
)
from mpiddl.registry import unknown_message
from mpiddl.system.validation import MAX_SIMULATED_RANKS
lazy from bench.compare.sweep.recipes import with_recipe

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
SNAPSHOTS = 8  # per run, after the initial model; each costs a pass over the data


@dataclass(frozen=True)
class SweepOptions(Options):
    """The options of `sweep`.

    For `worker_counts`, `epochs` and `repetitions`, None selects a default that depends on `quick`.
    """

    problems: Sequence[str] = ()
    variant_specs: Sequence[VariantSpec] = ()
    grid: tuple[float, ...] | None = None  # step sizes to try
    seed: int = 0
    network: str = "10gbe"
    stragglers: str = "constant:1e-3"
    target: float | None = None
    quick: bool = False
    out: Path | None = None
    worker_counts: tuple[int, ...] | None = None
    shardings: tuple[str, ...] = tuple(SHARDINGS)
    epochs: float | None = None
    repetitions: int | None = None
    batch: int = 8
    time_limit: float | None = None
    plugin: Sequence[Path] | None = None
    scales: tuple[float, ...] | None = None  # multiples of a variant's step size; None: untuned
    snapshots: int = SNAPSHOTS

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = (
            "Workers are simulated, so any number of ranks gives the same result; more ranks "
            "finish sooner. Each run is saved as it finishes. Repeat the command to resume, or "
            "change it to extend the sweep. The exit code is 3 if --time-limit leaves runs "
            "unfinished. The default sweep takes tens of CPU minutes."
        )
        add = parser.add_argument
        add("--problem", dest="problems", action="append", default=[], metavar="NAME",
            help=f"a problem with held-out data, from list or a plugin; repeatable; "
            f"default: {' and '.join(PROBLEMS)}")  # fmt: skip
        add("--variant", dest="variant_specs", type=arg_type(_swept_variant), action="append",
            default=[], metavar="TEXT", help="a name from list, or a variant string; repeatable; "
            f"default: {', '.join(VARIANTS)}")  # fmt: skip
        add_plugin(parser)
        add("--workers", dest="worker_counts", type=_worker_counts, metavar="N,..",
            help="numbers of workers; default: 4,8,16,32")  # fmt: skip
        add(
            "--sharding",
            dest="shardings",
            type=_shardings,
            default="iid,sorted",
            metavar="KIND,..",
            help="iid, sorted (by label), dirichlet:ALPHA or replicated; default: %(default)s",
        )
        add_grid(
            parser,
            "step sizes to try; default: by problem, and for your own 0.01,0.03,0.1,0.3,1, "
            "divided by its smoothness L if that is known",
        )
        add(
            "--scales",
            type=parse_step_sizes,
            metavar="A,B,..",
            help="multiples to try of the step "
            "size of a recipe or a named optimizer, such as 0.3,1,3; default: untuned",
        )
        help_text = "points of a curve after the start; each evaluates the model"
        add_int(parser, "--snapshots", help_text, 1, None, default=SweepOptions.snapshots)
        add("--epochs", type=partial(parse_positive, "a number of epochs"), metavar="E",
            help="passes over the training set, by all workers together; default: 5")  # fmt: skip
        help_text = "samples per worker and gradient"
        add_int(parser, "--batch", help_text, 1, None, default=SweepOptions.batch)
        add_seed(parser, "the first seed, which selects the step size")
        help_text = "runs at the selected step size; default: 2"
        add_int(parser, "--seeds", help_text, 1, MAX_SEEDS, dest="repetitions")
        add("--network", type=arg_type(parse_network), default="2e-5,8e-8", metavar=NETWORK_FORMS,
            help="the simulated network; default: %(default)s (100 Mbit/s)")  # fmt: skip
        add_stragglers(parser, "lognormal:1e-3,sigma=0.3")
        add("--target", type=parse_finite, metavar="A",
            help="the accuracy, loss or metric to reach, such as 0.8; default: 85 %% of the first "
            "variant's best accuracy, or of its progress")  # fmt: skip
        add("--quick", action="store_true", help="4 and 8 workers, 1 epoch, 1 seed")
        add("--time-limit", type=partial(parse_positive, "seconds"), metavar="S",
            help="start no further run after this many seconds")  # fmt: skip
        add("--out", type=Path, default=Path("out/sweep"), metavar="DIR",
            help="folder for the runs, tables and plots; default: %(default)s")  # fmt: skip


def _worker_counts(text: str) -> tuple[int, ...]:
    return tuple(sorted({parse_int(1, item, MAX_SIMULATED_RANKS) for item in parse_names(text)}))


def _swept_variant(text: str) -> VariantSpec:
    return with_recipe(variant_or_plugin(text), text)


def _shardings(text: str) -> tuple[str, ...]:
    names = tuple(dict.fromkeys(parse_names(text)))
    for name in names:
        if name.startswith("dirichlet:"):
            parse_positive("a concentration", name.removeprefix("dirichlet:"))
        elif name not in (*SHARDINGS, "replicated"):
            known = [*SHARDINGS, "replicated", "dirichlet:ALPHA"]
            raise argparse.ArgumentTypeError(unknown_message("sharding", name, known))
    return names
