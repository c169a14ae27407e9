"""The flags and help texts of each command. `bench.options` holds the parsed values."""

from __future__ import annotations

import argparse
from functools import partial
from pathlib import Path

from bench.commands.links import PARTS
from bench.commands.sweep.options import PROBLEMS, SHARDINGS, VARIANTS, SweepOptions
from bench.harness.variants import DEFAULT, STEPS, Entry, entry
from bench.options import (
    MAX_SEEDS,
    MAX_STEPS,
    above,
    network,
    number,
    reader,
    steps,
    whole,
)
from bench.perfmodel.cluster import MEASURED, NETWORKS
from bench.perfmodel.models import MODELS
from mpiddl.errors import ConfigurationError
from mpiddl.limits import MAX_SIMULATED_RANKS, MAX_WORKERS
from mpiddl.problems import problems
from mpiddl.registry import unknown

WHERE = "|".join((*NETWORKS, MEASURED, "FILE", "ALPHA,BETA"))


def variant_or_plugin(text: str) -> Entry:
    """Parse --variant for a command that also takes --plugin."""
    try:
        return entry(text)
    except ConfigurationError as error:
        if not str(error).startswith("unknown compressor"):
            raise
        raise ConfigurationError(f"{error}; load your own with --plugin FILE.py") from error


def _single_variant(text: str) -> tuple[Entry, ...]:
    return (variant_or_plugin(text),)


def single_problem(text: str) -> tuple[str, ...]:
    """Parse the name of a registered problem."""
    text = problems.resolve(text) or text
    problems[text]  # raises for an unknown name
    return (text,)


def _claims(text: str) -> tuple[str, ...] | None:
    if text in ("all", "none"):
        return None if text == "all" else ()
    from bench.claims import claims  # deferred: only needed to validate names

    names = tuple(dict.fromkeys(_names(text)))
    for name in names:
        claims[name]  # raises for an unknown name
    return names


def _names(text: str) -> tuple[str, ...]:
    return tuple(item.strip() for item in text.split(","))


def add_plugin(parser: argparse.ArgumentParser) -> None:
    """Add --plugin. Plugins are loaded before the other options, which may name their classes."""
    about = "a Python file that registers a compressor or a problem; repeatable"
    parser.add_argument("--plugin", type=Path, action="append", metavar="FILE.py", help=about)


def _add_seed(parser: argparse.ArgumentParser) -> None:
    about = "the random seed; default: 0"
    parser.add_argument("--seed", type=partial(whole, 0), default=0, metavar="N", help=about)


def _add_network(
    parser: argparse.ArgumentParser, default: str | None = "10gbe", dest: str = "network"
) -> None:
    parser.add_argument("--network", type=reader(network), default=default, dest=dest,
        metavar=WHERE, help="the simulated network; ALPHA is seconds per message, BETA seconds "
        f"per byte; default: {default or 'as recorded'}")  # fmt: skip


def _add_target(parser: argparse.ArgumentParser, default: str) -> None:
    about = f"the suboptimality f - f* to reach; default: {default}"
    parser.add_argument("--target", type=partial(number, "an f - f*"), metavar="F", help=about)


def _add_out(parser: argparse.ArgumentParser, files: str) -> None:
    parser.add_argument("--out", type=Path, metavar="DIR", help=f"folder for {files}")


def _add_folder(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("out", type=Path, metavar="DIR", help="a result folder of run")


def _add_run(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "By default every variant is trained under MPI and its loss curve is checked against "
        "theory. A variant string is 'SYNCHRONIZATION / ARCHITECTURE / COMPRESSOR / SCHEDULE', "
        "optionally followed by '/ OPTIMIZER'. In 'ssp:1 / allreduce / ef+topk:free / whole', "
        "topk:free selects the largest density that can be exchanged while one gradient is "
        "computed. The exit code is 1 if a row or claim fails, and 2 after a usage error."
    )
    add = parser.add_argument
    add("--problem", action="append", metavar="NAME|FILE",
        help="a name from list, or a LIBSVM, CSV, TSV or .npz file; repeatable; "
        f"default: {' and '.join(DEFAULT)}")  # fmt: skip
    add("--p", dest="problem", action="append", help=argparse.SUPPRESS)  # not --plugin
    add("--label", metavar="COLUMN", help="the label column of a file; default: the last")
    add("--loss", choices=("logistic", "least_squares", "softmax"),
        help="the loss for a file; default: logistic, for two label values")  # fmt: skip
    add("--sharding", choices=("replicated", "iid", "sorted"),
        help="every worker has all rows, a random shard, or a shard of the rows sorted by label; "
        "default: sorted")  # fmt: skip
    add_plugin(parser)
    add("--variant", type=reader(variant_or_plugin), action="append", metavar="TEXT",
        help="a name from list, or a variant string; without an optimizer, the bench chooses "
        "the step size; repeatable; default: by problem")  # fmt: skip
    add("--device", default="cpu", metavar="cpu|cuda|cuda:N",
        help="where the variants train; cuda chooses a GPU by node-local rank; "
        "default: cpu")  # fmt: skip
    add("--clocks", type=partial(whole, 1, limit=MAX_STEPS), metavar="N",
        help=f"gradients per worker; default: 128, for neural networks 32, "
        f"with --full {STEPS[0]}")  # fmt: skip
    add("--grid", type=steps, metavar="A,B,..",
        help="train at the best of these step sizes; default: at the largest one for which the "
        "curve can be predicted, with --full a grid per problem")  # fmt: skip
    _add_seed(parser)
    add(
        "--seeds",
        type=partial(whole, 1, limit=MAX_SEEDS),
        metavar="N",
        help="repetitions of each claim; default: 8, with --quick 4",
    )
    _add_network(parser)
    add("--compute", type=partial(number, "seconds"), metavar="S",
        help="mean seconds per gradient; default: 1e-3, with --full measured")  # fmt: skip
    add("--stragglers", dest="pace", metavar="TEXT",
        help="gradient times, as in cells --help; "
        "default: lognormal:1e-3,sigma=1")  # fmt: skip
    _add_target(parser, "chosen per problem")
    add("--claims", type=reader(_claims), default=argparse.SUPPRESS, metavar="all|none|NAME,..",
        help="claims to test as well; default: none, with --full all")  # fmt: skip
    add("--full", action="store_true",
        help="compare 52 rows at tuned step sizes on replicated data, then the twelve cells and "
        "all claims")  # fmt: skip
    add("--quick", action="store_true", help="fewer variants, gradients, step sizes and seeds")
    _add_out(parser, "the JSON files and report.html; default: a new one under out/")


def _add_verify(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    about = "the output of python -m theory verify --json FILE"
    add("--theory", type=Path, required=True, metavar="FILE", help=about)
    add(
        "--only",
        type=_names,
        default=(),
        metavar="NAME,..",
        help="which theorems; default: all",
    )
    _add_seed(parser)
    add("--quick", action="store_true", help="one trial and one negative control per theorem")
    _add_out(parser, "theory-report.json")


def _add_replay(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    _add_folder(parser)
    add_plugin(parser)
    add("--run", dest="name", metavar="NAME", help="a recording in DIR/replays; default: all")
    _add_network(parser, default=None, dest="on")
    add("--trace", type=Path, metavar="FILE", help="write a trace of each run for ui.perfetto.dev")


def _add_trace(parser: argparse.ArgumentParser) -> None:
    add_plugin(parser)
    parser.add_argument("--p", dest="problems", type=reader(single_problem), default=DEFAULT[:1],
        help=argparse.SUPPRESS)  # fmt: skip
    add = parser.add_argument
    add(
        "entries",
        type=reader(_single_variant),
        metavar="VARIANT",
        help="a name from list, or a variant string",
    )
    add(
        "--problem",
        dest="problems",
        type=reader(single_problem),
        default=DEFAULT[:1],
        metavar="NAME",
        help=f"a problem from list; default: {DEFAULT[0]}",
    )
    add("--workers", type=partial(whole, 1, limit=MAX_SIMULATED_RANKS), default=4, metavar="N",
        help="number of workers; default: 4")  # fmt: skip
    add("--clocks", dest="steps", type=partial(whole, 1, limit=MAX_STEPS), default=4, metavar="N",
        help="communication rounds; default: 4")  # fmt: skip
    _add_seed(parser)
    _add_network(parser)
    seconds = partial(number, "seconds")
    add(
        "--compute",
        type=seconds,
        default=1e-4,
        metavar="S",
        help="seconds per gradient; default: 1e-4",
    )
    add("--json", dest="out", type=Path, required=True, metavar="FILE",
        help="the trace file to write, for ui.perfetto.dev or chrome://tracing")  # fmt: skip


def _add_cells(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--problem", dest="problems", type=reader(single_problem), default=(), metavar="NAME",
        help="a problem from list; default: breast_cancer")  # fmt: skip
    add("--workers", type=partial(whole, 2, limit=MAX_SIMULATED_RANKS), default=8, metavar="N",
        help="number of workers; default: 8")  # fmt: skip
    add("--clocks", dest="steps", type=partial(whole, 1, limit=MAX_STEPS), metavar="N",
        help="gradients per worker; default: 96")  # fmt: skip
    add("--grid", type=steps, metavar="A,B,..", help="step sizes to try; default: by problem")
    _add_seed(parser)
    add(
        "--seeds",
        type=partial(whole, 1, limit=MAX_SEEDS),
        default=3,
        metavar="N",
        help="repetitions; default: 3",
    )
    _add_network(parser)
    add(
        "--stragglers",
        default="slow:1e-3,factor=4",
        metavar="TEXT",
        help="seconds per gradient: constant:S, slow:S,worker=0,factor=4, lognormal:S,sigma=0.5 "
        "or intermittent:S,chance=0.1,factor=10; default: %(default)s",
    )
    _add_target(parser, "set by synchronous SGD")
    _add_out(parser, "cells.json and cells.svg")


def _add_compressors(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--quick", action="store_true", help="fewer gradients, seeds and repetitions")
    _add_out(parser, "compressors.json and compressors.svg")


def _add_advise(parser: argparse.ArgumentParser) -> None:
    parser.epilog = (
        "A model FILE is a CSV or JSON list of layers with name, shape and flop or seconds. A "
        'cluster FILE is TOML, at least protocol = "tcp" and gbit = 10; see docs/files.md. '
        "Only --network measured needs more than one rank."
    )
    add = parser.add_argument
    add("--model", default="resnet50", metavar="|".join((*MODELS, "FILE")),
        help="the model to train; default: %(default)s")  # fmt: skip
    add("--network", type=reader(network), default="v100-10gbe", metavar="|".join(("NAME", WHERE)),
        help="a cluster from list, or the network between nodes; default: %(default)s")  # fmt: skip
    add("--nodes", type=partial(whole, 1, limit=MAX_WORKERS), metavar="N",
        help="number of nodes; default: the cluster's, or 8 for a network")  # fmt: skip
    add("--epsilon", type=partial(above, "an epsilon"), metavar="E",
        help="rank methods by the time until their bound on the mean of |grad f|^2 reaches "
        "E L (f(x0) - f*), such as E = 0.01; default: rank by time per step")  # fmt: skip
    add("--noise", type=partial(above, "a variance"), default=1.0, metavar="S",
        help="variance of a worker's gradient, in the units of --epsilon; default: 1")  # fmt: skip
    add("--stragglers", default="", metavar="TEXT",
        help="seconds per iteration, as in cells --help; default: the model's")  # fmt: skip
    _add_out(parser, "advice.json, which lists every method")


def add_json(parser: argparse.ArgumentParser) -> None:
    """Add --json."""
    parser.add_argument(
        "--json", dest="out", type=Path, metavar="FILE", help="write the measurements as JSON"
    )


def _add_peers(parser: argparse.ArgumentParser) -> None:
    add_json(parser)
    parser.add_argument("--only", type=_names, default=(), metavar="NAME,..",
        help="parts to run, from numpy, step, setup, memory, gpt2, target; "
        "default: the first four, or target on several hosts")  # fmt: skip


def add_survey(parser: argparse.ArgumentParser) -> None:
    """Add the options of `survey` to `parser`."""
    parser.epilog = "The survey is arXiv:2005.13247; no training is run."
    add = parser.add_argument
    text = "results to score against, formatted like the bundled calibration.csv (the default)"
    add("--table", type=Path, metavar="FILE", help=text)
    add("--out", type=Path, metavar="DIR", help="write predictions.csv and plots to DIR")


def _parts(text: str) -> tuple[str, ...]:
    names = tuple(name.strip() for name in text.split(","))
    if not set(names) <= set(PARTS):
        raise argparse.ArgumentTypeError(f"choose from {', '.join(PARTS)}; got {text!r}")
    return names


def add_links(parser: argparse.ArgumentParser) -> None:
    """Add the options of `links`."""
    parser.epilog = (
        "Requires several hosts: use mpirun -hosts a,b .., or emulate them with make cluster."
    )
    parts_help = f"checks to run, from {', '.join(PARTS)}; default: all"
    parser.add_argument("--only", type=_parts, default=(), metavar="NAME,..", help=parts_help)
    add_json(parser)


def add_machine(parser: argparse.ArgumentParser) -> None:
    """Add the options of `machine`."""
    parser.epilog = "Needs two ranks: mpirun -np 2 python -m mpiddl.bench machine"
    add = parser.add_argument
    add("--problem", dest="problems", type=reader(single_problem), default=("digits_mlp",),
        metavar="NAME", help="problem to profile; default: digits_mlp")  # fmt: skip
    add("--times", dest="out", type=Path, metavar="FILE",
        help="save per-layer backward times for merged:FILE and planned:FILE")  # fmt: skip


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


# command -> the function that adds its options
ADD = {
    "run": _add_run,
    "verify": _add_verify,
    "report": _add_folder,
    "replay": _add_replay,
    "trace": _add_trace,
    "cells": _add_cells,
    "compressors": _add_compressors,
    "advise": _add_advise,
    "survey": add_survey,
    "peers": _add_peers,
    "speed": add_json,
}
