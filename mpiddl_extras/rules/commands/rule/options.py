"""The options of `rule`."""

import argparse
from argparse import ArgumentParser as Parser
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.harness.variants import DEFAULT_PROBLEMS
from bench.options import FolderOptions
from bench.options.data import DataOptions, add_data_options
from bench.options.flags import add_int, add_out, add_seed
from bench.options.values import (
    MAX_SEEDS,
    MAX_STEPS,
    parse_int,
    parse_names,
    parse_nonnegative,
    parse_positive,
)
from mpiddl.problems.penalty import PENALTIES
from mpiddl.system.validation import MAX_SIMULATED_RANKS
from mpiddl_extras.rules.runs.choices import (
    COMPRESSOR,
    COST_UNITS,
    FULL_BATCH,
    GRAPH,
    MAX_BATCH,
    METRICS,
    MIN_RUNS,
    RANKINGS,
    WEIGHTINGS,
)
lazy from mpiddl_extras.rules.runtime.names import number_or_text


@dataclass(frozen=True)
class RuleOptions(DataOptions, FolderOptions):
    """The options of `rule`."""

    file: Path | None = None  # of rules, or the name of one
    batch_size: int | str | None = None
    ridge: float | None = None  # the weight of the penalty
    penalty: str | None = None
    seed: int = 0
    simulated_workers: int | None = None
    steps: int | None = None  # gradients per worker
    step_size: float | None = None
    graph: str = GRAPH
    compressor: str = COMPRESSOR
    budget: float | None = None  # CPU seconds of an analysis
    against: Sequence[str] | None = None  # shipped rules; None: no comparison was asked for
    swept_options: Sequence[tuple[str, Sequence[object]]] = ()
    runs: int | None = None  # of each rule in a comparison
    metric: str | None = None
    target: float | None = None  # the value of the metric to reach
    cost: str | None = None
    rank_by: str | None = None
    weighting: str | None = None

    @staticmethod
    def add_arguments(parser: Parser) -> None:
        """Declare the flags."""
        parser.epilog = (
            "A rule is a public function rule(worker, state, lr); see docs/rules.md. "
            "Each rank is a worker, unless --workers is given. "
            "The exit code is 1 if a rule is unstable, and 2 if it "
            "cannot be run."
        )
        add = parser.add_argument
        add("file", nargs="?", type=Path, metavar="FILE",
            help="a file of rules, a shipped rule, a recipe or a variant string; "
            "default: the survey's rules")  # fmt: skip
        add(
            "--problem",
            dest="problems",
            nargs=1,
            default=DEFAULT_PROBLEMS[:1],
            metavar="NAME|FILE",
            help="a problem from list, or a data file; default: breast_cancer",
        )
        add_data_options(parser, own_shards=True)
        add("--batch", dest="batch_size", type=_batch, metavar="N|full",
            help="rows per gradient; full is exact; default: 4 for a linear model")  # fmt: skip
        add(
            "--ridge",
            type=partial(parse_nonnegative, "a weight"),
            metavar="W",
            help="the weight of the penalty; default: 0.01 for a file, if nonconvex 0.1",
        )
        add("--penalty", choices=PENALTIES,
            help="W / 2 |x|^2, W sum x_j^2 / (1 + x_j^2), or none; default: ridge")  # fmt: skip
        add_seed(parser, "of the shards, batches, coins and compressors")
        help_text = (
            "simulate this many workers, also without mpirun; default: one on each rank, and 4 in "
            "a comparison on one rank"
        )
        add_int(parser, "--workers", help_text, 1, MAX_SIMULATED_RANKS, dest="simulated_workers")
        add_int(parser, "--steps", "gradients per worker on the curve; default: 128", 1, MAX_STEPS)
        step_size = partial(parse_positive, "a step size")
        add("--step-size", "--lr", type=step_size, metavar="LR",
            help="default: about 1 / L, or half of that for least squares")  # fmt: skip
        add("--graph", default=GRAPH, help="of worker.mix; default: %(default)s, the lazy ring")
        add("--compressor", default=COMPRESSOR, help="of worker.compress; default: %(default)s")
        add("--budget", type=partial(parse_positive, "seconds"), metavar="S",
            help="CPU seconds for each analysis; default: 9 per worker, at least 36")  # fmt: skip
        add(
            "--against",
            nargs="*",
            metavar="RULE",
            help="compare the file's rules with each other and with these rules or variants, such "
            "as sgd recipe:fedavg, each at its best step size",
        )
        add(
            "--sweep",
            dest="swept_options",
            type=_swept_option,
            action="append",
            default=[],
            metavar="OPTION=A,B,..",
            help="compare the rules that have this option at these values; also workers, lr in "
            "place of the search, and RULE.OPTION for one rule, as in choco.compressor; "
            "repeatable",
        )
        help_text = "runs of each rule in a comparison; default: 16, on a network 8"
        add_int(parser, "--runs", help_text, MIN_RUNS, MAX_SEEDS)
        add("--metric", choices=METRICS,
            help="of a comparison: f - f*, |grad f|^2, |x - x*|^2 or the accuracy; "
            "default: gap")  # fmt: skip
        add(
            "--target",
            type=partial(parse_nonnegative, "a value of the metric"),
            metavar="F",
            help="the value of the metric to reach; default: 1 %% of the initial error, or what "
            "SGD reaches in a quarter of the steps",
        )
        add(
            "--cost",
            choices=COST_UNITS,
            help="what a comparison tunes for and ranks by: gradients, rounds of communication, "
            "one worker's payloads, or the bytes of all; default: steps",
        )
        add("--rank-by", choices=RANKINGS,
            help="tune and rank by the cost of the target, or by the metric after --steps, which "
            "suits networks; default: target")  # fmt: skip
        add("--weighting", choices=WEIGHTINGS,
            help="in a comparison, a shard's size scales the worker's loss, or its weight in the "
            "average as in FedAvg; default: loss")  # fmt: skip
        parser.set_defaults(save=True)
        add_out(
            parser, "report.html and the JSON, CSV and PDF files; default: a new one under out/"
        )


def _swept_option(text: str) -> tuple[str, list[object]]:
    name, _, values = text.partition("=")
    if not all(items := parse_names(values)):
        raise argparse.ArgumentTypeError(f"expected values as in period=1,4,16; got {text!r}")
    return name.strip(), [*map(number_or_text, items)]


def _batch(text: str) -> int | str:
    if text == FULL_BATCH:
        return text
    if text.strip().isalpha():
        raise argparse.ArgumentTypeError(f"expected a number of rows, or full; got {text!r}")
    return parse_int(1, text, MAX_BATCH)
