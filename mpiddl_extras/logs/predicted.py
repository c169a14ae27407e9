"""`ask` and `check` with --problem: from the options to `mpiddl.predict`, and back to lines."""

import math
import warnings
from argparse import ArgumentParser, BooleanOptionalAction, Namespace
from collections.abc import Iterator
from contextlib import contextmanager
from functools import reduce
from typing import Any

lazy import numpy as np

from mpiddl.errors import ConfigurationError
from mpiddl_extras.logs.constants import number
from mpiddl_extras.logs.verdict import Finding, Verdict
from theory.common.errors import InputError
lazy from bench.experiment.api import predict
lazy from bench.experiment.cost import Cost
lazy from bench.experiment.prediction import COST_STEPS, METHOD, CurveCheck, Prediction
lazy from bench.output.numbers import size
lazy from mpiddl_extras.logs.reading.reader import Log
lazy from mpiddl_extras.logs.symptoms import find_blanks

type Lines = list[tuple[str, str]]

FOR_LINEAR_MODELS = "a bound misses many bugs; for a linear model, --problem is much sharper"
INTEGER: dict[str, Any] = {"type": int, "metavar": "N"}


def _batch(text: str) -> int | str:
    return int(text) if text.isdecimal() else text


def _start(text: str) -> float | list[float]:
    values = [*map(number, text.split(","))]
    return values if len(values) > 1 else values[0]


# The arguments of `predict`, which checks their values. Each list begins with the default.
OF_TRAINING: dict[str, dict[str, Any]] = {
    "workers": INTEGER | {"help": "without servers; required"},
    "batch": {"type": _batch, "metavar": "N|full", "help": "rows of each worker; default: 4"},
    "sampling": {"help": "replacement, distinct, epochs or epochs_keep_last"},
    "sharding": {"help": "iid, sorted, replicated, contiguous, strided, dirichlet:A or FILE.json"},
    "weighting": {"help": "what a shard's size scales: loss, average or none"},
    "loss": {"help": "logistic, least_squares or softmax"},
    "features": {"help": "standardised or raw"},
    "targets": {"help": "of least squares: standardised, raw or signs; default: as --features"},
    "bias": {"help": "penalised, free or none"},
    "penalty": {"help": "ridge for W / 2 |x|^2, nonconvex or none"},
    "ridge": {"type": number, "metavar": "W", "help": "the penalty's weight; default: 0.01"},
    "start": {"type": _start, "metavar": "STD|X1,X2,..", "help": "random or given; default: 0"},
    "label": {"metavar": "COLUMN", "help": "of the data file; default: the last"},
    "missing": {"metavar": "drop|fill", "help": "for a data file with missing values"},
    "ignore_column": {"action": "append", "metavar": "COLUMN", "help": "of the data file"},
}
OF_LOG: dict[str, dict[str, Any]] = {
    "lr": {"type": number, "help": "of plain SGD; else in the variant, as 'bsp / momentum:LR'"},
    "logged": {"help": "whose loss: mean, rank0, shards, batches or rank0_batch"},
    "averaged": {
        "action": BooleanOptionalAction,
        "help": "each row is the mean over the steps since the one before",
    },
}


def add_options(ask: ArgumentParser, check: ArgumentParser) -> None:
    """Add the options that describe an experiment to the parsers of the two commands."""
    for parser, own, variant, steps in (
        (ask, {}, "such as bsp or local:4; repeatable", "search up to N steps; default: 2048"),
        (check, OF_LOG, "such as bsp or 'local:4 / gossip:ring'", "judge only the first N steps"),
    ):
        about = "A list of values begins with the default. docs/predict.md explains them."
        add = parser.add_argument_group("the experiment, with --problem", about).add_argument
        add("--variant", action="append", help=variant)
        for name, arguments in (own | OF_TRAINING).items():
            add(_flag(name), *["--step-size"] * (name == "lr"), **arguments)
        add("--steps", help=steps, **INTEGER)


def refuse_stray_options(options: Namespace) -> None:
    """Raise InputError if an experiment is described without --problem."""
    for name in "variant", *OF_LOG, *OF_TRAINING, "steps":
        if not options.problem and getattr(options, name, None) is not None:
            raise InputError(f"{_flag(name)} goes with --problem. Add that, or remove it")


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


@contextmanager
def _as_input_errors() -> Iterator[None]:
    try:
        yield
    except ConfigurationError as error:
        raise InputError(str(error)) from error


def _predictions(options: Namespace, **of_log: Any) -> tuple[list[Prediction], Lines]:
    """Return each variant's prediction, and a line for each notice of the data's reader."""
    if not options.variant or options.workers is None:
        raise InputError("--problem needs --variant and --workers, as in --variant bsp --workers 8")
    values = {name: getattr(options, name, None) for name in OF_TRAINING | OF_LOG}
    given = of_log | {name: value for name, value in values.items() if value is not None}
    with warnings.catch_warnings(record=True) as notices:
        warnings.simplefilter("always")
        predictions = [predict(variant, options.problem, **given) for variant in options.variant]
    return predictions, [*dict.fromkeys(("note", str(notice.message)) for notice in notices)]


@_as_input_errors()
def check(options: Namespace, log: Log) -> tuple[Finding, CurveCheck, Lines, list[str]]:
    """Return the verdict on a log, the comparison, the lines about the experiment, and notes."""
    if len(options.variant or ()) > 1:
        raise InputError("a log is of one --variant. Remove the others")

    # A file of log= averages what the workers pass to log_loss, usually their minibatch losses.
    is_ours = "consensus2" in log.columns and "workers" in log.columns
    (prediction,), notices = _predictions(options, **{"averaged": True} if is_ours else {})
    if is_ours and options.logged is None:
        prediction = prediction._assuming(logged="batches")

    last_step = math.inf if options.steps is None else options.steps
    steps, losses, notes = _common_rows(log, last_step)
    count = options.steps_per_count[0] if options.steps_per_count else 1
    if count % 1 or (steps % count).any():
        count = 1
    result = prediction.check(steps // count, losses, steps_per_count=int(count))

    finding = Finding(Verdict[result.verdict], result.reason, result.hint)
    if finding.verdict is Verdict.HOLDS:
        finding = find_blanks(log, last_step) or log.objection or finding

    lines = [*prediction._lines(), *notices, ("predicted by", f"{METHOD}, compared in windows")]
    if result.reading:
        lines.append(("curve", f"{len(losses)} run{'s' * (len(losses) > 1)}; {result.reading}"))
    return finding, result, lines, [*log.notices, *notes, *result.notes]


def _common_rows(log: Log, last_step: float) -> tuple[Any, Any, list[str]]:
    """Return the steps that all runs have logged, their losses (runs, steps), and notes."""
    runs = log.columns.get("loss")
    if not runs or log.held_out:
        raise InputError("--problem needs the training loss. Name its column: --column loss=NAME")
    if log.unit != "step" and not log.has_converted_steps:
        raise InputError(
            f"the log counts {log.unit}s. Give each worker's steps in one: --steps-per-count N"
        )
    if last_step < 1:
        raise InputError("--steps must be at least 1")

    steps = reduce(np.intersect1d, [run.steps[run.steps <= last_step] for run in runs])
    steps = steps[np.isclose(steps, steps.round(), rtol=0, atol=1e-6)]
    if not steps.size:
        raise InputError(
            "no whole step is logged by every run. Check them one by one, or correct --steps or "
            "--steps-per-count"
        )
    losses = np.array([run.values[run.steps.searchsorted(steps)] for run in runs])

    # A run that diverges may do so after the others' last row, or between two of them.
    for row, run in zip(losses, runs, strict=True):
        for step in run.steps[~np.isfinite(run.values) & (run.steps <= last_step)][:1]:
            row[min(steps.searchsorted(step), len(steps) - 1)] = math.nan

    longest = max(np.sum(run.steps <= last_step) for run in runs)
    notes = [f"only the {len(steps)} whole steps that every run has logged are compared"]
    return steps.round().astype(int), losses, notes * bool(longest > len(steps))


def verdict_lines(finding: Finding, notes: list[str]) -> Lines:
    """Return the last lines of a check."""
    lines = [*(("note", note) for note in notes), (finding.verdict.name, finding.reason)]
    return [*lines, ("hint", finding.advice)] if finding.advice else lines


def check_json(
    finding: Finding, result: CurveCheck, described: Lines, notes: list[str]
) -> dict[str, Any]:
    """Return a check as a dictionary."""
    return {
        **finding._asdict(),
        "verdict": finding.verdict.name,
        "experiment": dict(described),
        "windows": {name: values.tolist() for name, values in result.windows.items()},
        "notes": notes,
    }


@_as_input_errors()
def ask(options: Namespace) -> tuple[Lines, dict[str, Any]]:
    """Return the lines and the record of each variant's steps and bytes to the gap --epsilon."""
    if options.theorem or options.log or options.set:
        raise InputError("--problem takes no THEOREM, --from or --set. Remove one")
    if options.epsilon is None:
        raise InputError("--problem needs the target's distance from the least loss: --epsilon GAP")
    predictions, notices = _predictions(options)
    limit = COST_STEPS if options.steps is None else options.steps
    costs = [prediction.cost(options.epsilon, limit) for prediction in predictions]
    if not costs[0].steps:
        raise InputError(f"the start is already within {options.epsilon:g}. Lower --epsilon")

    lines = [line for line in predictions[0]._lines(of_log=False) if line[0] != "variant"]
    lines += [*notices, ("predicted by", f"{METHOD} at the best step size; 95 % intervals")]
    record = {"experiment": dict(lines), "epsilon": options.epsilon}

    rows = [("steps", "ratio", "bytes", "step size")]
    rows += [_cells(cost, costs[0], limit) for cost in costs]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    names = ["variant", *options.variant]
    name_width = max(map(len, names))
    for name, row in zip(names, rows, strict=True):
        lines.append((name.ljust(name_width), "   ".join(map(str.ljust, row, widths)).rstrip()))
    entries = [_entry(*pair, costs[0]) for pair in zip(options.variant, costs, strict=True)]
    return lines, record | {"variants": entries}


def _cells(cost: Cost, first: Cost, limit: int) -> tuple[str, str, str, str]:
    if cost.steps == math.inf:
        return f"over {limit}", "", "", ""
    steps = "{:.1f} [{:.1f}, {:.1f}]".format(cost.steps, *cost.interval)
    ratio = "1" if cost is first else "{:.2f} [{:.2f}, {:.2f}]".format(*cost.ratio_to(first))
    sent = "no formula" if math.isnan(cost.bytes) else size(cost.bytes)
    return steps, ratio if first.steps < math.inf else "", sent, f"{cost.lr:.2g}"


def _entry(variant: str, cost: Cost, first: Cost) -> dict[str, Any]:
    ratio, *interval = cost.ratio_to(first)
    return {
        "variant": variant,
        "lr": cost.lr,
        "steps": cost.steps,
        "steps_interval": cost.interval,
        "ratio": ratio,
        "ratio_interval": interval,
        "bytes": cost.bytes,
    }
