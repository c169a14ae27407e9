"""The commands ask and check. Each imports its slow modules when it runs."""

import argparse
import json
import math
import os
import sys
from collections.abc import Callable, Iterable
from dataclasses import asdict
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from mpiddl.system.saving import atomic_write, is_stream, why_unwritable
from mpiddl_extras.logs import predicted
from mpiddl_extras.logs.constants import number, parse_constants
from theory.common.errors import InputError
lazy from mpiddl_extras.logs import output, plot
lazy from mpiddl_extras.logs.ask import add_measured_constants, ask
lazy from mpiddl_extras.logs.baseline import MAX_SLOWDOWN, against_baseline
lazy from mpiddl_extras.logs.check import check
lazy from mpiddl_extras.logs.output import answer_lines
lazy from mpiddl_extras.logs.plot import default_style
lazy from mpiddl_extras.logs.reading.reader import Log, escaped, read_log
lazy from mpiddl_extras.logs.workers import scaling

LARGE_LOG = 2_000_000  # bytes, which take seconds to read


def add_commands(commands: Any) -> None:
    """Add the parsers to the result of `ArgumentParser.add_subparsers`."""
    ask = commands.add_parser(
        "ask",
        help="step size and iterations, for your constants or on your data",
        epilog="Exit status: 0 answered, 1 the target is never reached, 2 bad input.",
    )
    ask.add_argument("theorem", nargs="?", metavar="THEOREM", help="a name from the list command")
    ask.add_argument(
        "--from",
        dest="log",
        type=Path,
        metavar="LOG",
        help="a file of log= or launch --log: its constants, and the useful number of workers",
    )
    ask.add_argument(
        "--epsilon", type=number, help="target for the bounded quantity, or for f - f*"
    )
    ask.add_argument(
        "--problem", metavar="NAME|FILE", help="predict each variant's steps on this linear problem"
    )

    check = commands.add_parser(
        "check",
        help="judge a training log by its predicted curve, a theorem or a baseline",
        epilog="Exit status: 0 HOLDS, 1 FAILS, 2 bad input, 3 UNDECIDED.",
    )
    check.add_argument(
        "files",
        nargs="+",
        type=Path,
        metavar="LOG",
        help="CSV, JSON or printed lines with step and loss, grad_norm2 or distance2, optionally "
        "seed and lr. Several files are runs with different seeds",
    )

    reference = check.add_mutually_exclusive_group(required=True)
    reference.add_argument(
        "--problem", metavar="NAME|FILE", help="compare with the curve predicted for a linear model"
    )
    reference.add_argument("--theorem", metavar="NAME", help="see the list command")
    reference.add_argument(
        "--baseline",
        nargs="+",
        action="extend",
        type=Path,
        metavar="LOG",
        help="compare the steps, bytes and seconds to the same loss with these runs",
    )
    check.add_argument(
        "--slowdown",
        type=number,
        metavar="FACTOR",
        help="how many times the baseline's steps a run may need (default: 1.5)",
    )

    # How the logs are read.
    pair_list: dict[str, Any] = {"nargs": "+", "action": "extend", "default": []}
    check.add_argument(
        "--column",
        metavar="ROLE=NAME",
        help="a column's name, or the text before a number: step=it 'loss=f(x)'. A number, as in "
        "loss=4, counts the columns of a table or of lines that name a loss, and otherwise the "
        "fields of a line. The output's line 'read' shows what was taken",
        **pair_list,
    )
    check.add_argument(
        "--baseline-column", metavar="ROLE=NAME", help="default: as --column", **pair_list
    )
    check.add_argument(
        "--where", metavar="COLUMN=VALUE", help="read only these rows: split=train", **pair_list
    )
    check.add_argument(
        "--steps-per-count",
        type=number,
        nargs="+",
        default=[],
        metavar="N",
        help="to convert samples (1/BATCH_SIZE), epochs or rows; a second N is the baseline's",
    )
    check.add_argument(
        "--restarts",
        choices=("continue", "last"),
        help="where the steps start again: count on, or read only the last run",
    )

    plot = check.add_mutually_exclusive_group()
    plot.add_argument("--plot", type=Path, metavar="FILE", help="default: out/LOG-NAME.png")
    plot.add_argument("--no-plot", action="store_true", help="write no plot")

    for parser in (ask, check):
        parser.add_argument(
            "--set", metavar="NAME=VALUE", help="constants: L=1 sigma2=1 n=32 gam=0.1", **pair_list
        )
        parser.add_argument(
            "--format", type=str.lower, choices=("terminal", "json"), default="terminal"
        )
    predicted.add_options(ask, check)


def _print(output_format: str, lines: Iterable[tuple[str, str]], record: dict[str, Any]) -> None:
    if output_format == "json":  # JSON has no infinity, so it becomes a string
        print(json.dumps(json.loads(json.dumps(record), parse_constant=str), indent=1))
    else:
        print("\n".join(f"{label:<16} {escaped(text)}" for label, text in lines))


def _ask(options: argparse.Namespace) -> int:
    predicted.refuse_stray_options(options)
    if options.problem:
        table, costs = predicted.ask(options)
        _print(options.format, table, costs)
        return int(all(row["steps"] == math.inf for row in costs["variants"]))

    constants = parse_constants(options.set)
    lines = []
    record: dict[str, Any] = {}
    if not options.theorem and (not options.log or options.epsilon or {*constants} - {"f_star"}):
        raise InputError("name a THEOREM (see the list command), or give only --from LOG")

    if options.log:
        log = _read([options.log])
        measured = scaling(log, constants.pop("f_star", None))
        lines = [*measured.lines()]
        record = {"log": asdict(measured), "warnings": []}
        if not options.theorem:
            _print(options.format, lines, record)
            return 0
        constants = add_measured_constants(options.theorem, constants, measured.constants)

    answer = ask(options.theorem, options.epsilon, **constants)
    _print(options.format, [*lines, *answer_lines(answer)], record | asdict(answer))
    return int(answer.unreachable)


def _read(paths: list[Path], *arguments: Any, **keywords: Any) -> Log:
    """Call `read_log`, and announce files that take long."""
    for path in paths:
        if os.path.isfile(path) and (size := path.stat().st_size) > LARGE_LOG:
            print(f"reading {escaped(str(path))} ({size / 1e6:.0f} MB)", file=sys.stderr)
    return read_log(paths, *arguments, **keywords)


def _pairs(arguments: list[str]) -> dict[str, str]:
    if not all("=" in pair for pair in arguments):
        raise InputError("--column takes ROLE=NAME, such as loss=nll, and --where COLUMN=VALUE")
    return dict(pair.split("=", 1) for pair in arguments)


def _check(options: argparse.Namespace) -> int:
    constants = parse_constants(options.set)
    predicted.refuse_stray_options(options)
    has_stray_slowdown = options.slowdown is not None and not options.baseline
    if has_stray_slowdown or (constants and not options.theorem):
        raise InputError("--set goes with --theorem, and --slowdown with --baseline. Remove one")
    if options.plot and os.path.isdir(options.plot.parent):  # a missing folder is created later
        if reason := why_unwritable(options.plot):
            raise InputError(f"--plot {reason}")

    for factor in options.steps_per_count:
        if not 0 < factor < math.inf:
            raise InputError(f"--steps-per-count must be a finite number above 0, not {factor:g}")

    read = partial(_read, where=_pairs(options.where), restarts=options.restarts)
    # the run's and the baseline's; 0 if not given
    factors: list[float] = [*options.steps_per_count, 0, 0]
    log = read(options.files, _pairs(options.column), steps_per_count=factors[0])
    plot_line = {}

    lines: Iterable[tuple[str, str]]
    record: dict[str, Any]
    if options.problem:
        finding, result, described, notes = predicted.check(options, log)
        plot_line = _plot(options, "predicted", result.plot, notes)
        lines = [*described, *log.report, *predicted.verdict_lines(finding, notes)]
        record = predicted.check_json(finding, result, described, notes)
    elif options.baseline:
        slowdown = MAX_SLOWDOWN if options.slowdown is None else options.slowdown
        columns = _pairs(options.baseline_column or options.column)
        base = read(options.baseline, columns, steps_per_count=factors[1])
        log.report += base.report
        finding, costs = against_baseline(log, base, slowdown)
        if costs.curves:
            draw = partial(plot.baseline_figure, finding, costs)
            plot_line = _plot(options, "baseline", draw, costs.notes)
        lines = output.baseline_lines(finding, costs, log.report)
        record = output.baseline_json(finding, costs)
    else:
        finding, evidence = check(log, options.theorem, **constants)
        if evidence.curve:
            draw = partial(plot.figure, evidence.curve, finding, evidence)
            plot_line = _plot(options, evidence.bound.theorem.name, draw, evidence.notes)
        evidence.notes.append(predicted.FOR_LINEAR_MODELS)
        lines = output.check_lines(finding, evidence, log.report)
        record = output.check_json(finding, evidence)

    record |= {"read": log.report, "warnings": []}
    _print(options.format, [*lines, *plot_line.items()], record | plot_line)
    return finding.verdict.value


def _plot(
    options: argparse.Namespace, name: str, draw: Callable[[], Any], notes: list[str]
) -> dict[str, str]:
    """Write the figure of `check` if it is wanted, and return the line that says where."""
    if options.no_plot:
        return {}
    if not find_spec("matplotlib"):
        notes.append("the plot needs Matplotlib: pip install matplotlib")
        return {}
    path = options.plot or Path("out", f"{options.files[0].stem}-{name}.png")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        if path.is_symlink() and not is_stream(path):
            raise ValueError("it is a symbolic link")
        with default_style(), atomic_write(path) as file:
            draw().savefig(file, format=path.suffix[1:] or "png", dpi=130)
    except (OSError, ValueError) as error:
        message = f"cannot write the plot {str(path)!r} ({error}). Choose another with --plot"
        if options.plot:
            raise InputError(message) from error
        notes.append(message)
        return {}
    return {"plot": str(path)}


COMMANDS = {"ask": _ask, "check": _check}
