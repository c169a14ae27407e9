"""The details of `advise --verbose`; imported on rank 0 only."""

from collections.abc import Iterator
from math import isinf
from textwrap import wrap

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.output.numbers import format_short
from bench.output.numbers import seconds as duration
from bench.output.tables import plain_table
from mpiddl_extras.ladder import RUNGS, TOLERANCE
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.model.methods import ROUGH_ERROR
from mpiddl_extras.planning.model.ranking import MODEL_ERROR, RankedMethod, fastest_plain
from mpiddl_extras.planning.model.rungs import conditions_of, time_to_loss
from theory.common.tables import table_lines

BY_BOUNDS = (
    f"* recommended: the simplest of the methods (=) within {MODEL_ERROR:.0%} of the fastest"
)
BY_STEPS = f"""\
* recommended: the mildest within {TOLERANCE:.0%} of the least time to a loss without local steps
=: the fastest steps
steps: expected steps to a loss, relative to plain SGD; ?: unknown, so never recommended"""
ROUGH = f"~: rough, so never recommended: the library may differ by more than {ROUGH_ERROR:.0%}"
LEGEND = """\
{}: step time; enc, send, dec: encoding, sending and decoding time, overlapped or not;
idle: waiting time. Compressed methods are shown only if they are faster.
Each method is a valid --variant; its time is for its best collective and schedule (see --out)"""
LABEL_WIDTH = 13  # columns of the labels of the reasons
UNITS = (("ms", 1e-3), ("us", 1e-6))
MICROSECONDS_BELOW = 5e-3  # seconds per iteration


def show(console: Console, advice: Advice) -> None:
    """Print the setting, the best method of each kind, and the reasons for the recommendation."""
    setting = advice.setting
    workload = setting.workload
    cluster = setting.cluster
    console.print(
        f"\n{workload.name}: {workload.bytes / 1e6:,.1f} MB of gradients, {workload.batch} samples "
        f"in {duration(workload.seconds)} on each of {cluster.workers:,} workers\n"
        f"{cluster.name}: {cluster.nodes:,} nodes of {cluster.gpus}; inter-node "
        f"{1e-9 / cluster.inter_node.beta if cluster.inter_node.beta else float('inf'):.3g} GB/s, "
        f"{cluster.inter_node.alpha * 1e6:.3g} us latency\n",
        markup=False,
    )

    print_variant_table(console, _methods(advice), "method", _marked_names(advice))
    console.print(BY_BOUNDS if advice.goal else BY_STEPS, markup=False)
    console.print(ROUGH, markup=False)
    console.print(LEGEND.format(display_unit(advice)[0]), markup=False)

    console.print()
    for label, line in reasons(advice):
        _print_reason(console, label, line)

    console.print()
    names = [Text(upgrade.best.method.short_name) for upgrade in advice.upgrades]
    print_variant_table(console, _upgrades(advice), "recommended", names)


def _print_reason(console: Console, label: str, line: str) -> None:
    """Print `line` beside its label. Its prose is wrapped, but not a variant string at its end."""
    prose = line
    variant = ""
    if " / " in line:
        prose, _, variant = line.rpartition(": ")

    *full_lines, last_line = wrap(prose, max(20, console.width - LABEL_WIDTH)) or [""]
    for part in full_lines:
        console.print(Text.assemble((label.ljust(LABEL_WIDTH), "bold"), part))
        label = ""

    colon = ": " if last_line and variant else ""
    start = Text.assemble((label.ljust(LABEL_WIDTH), "bold"), last_line, colon)
    _print_variant(console, start, Text(variant))


def _print_variant(console: Console, start: Text, variant: Text) -> None:
    """Print `variant` after `start`, or below it, but unbroken so that it can be copied."""
    if variant and len(start) + len(variant) > console.width:
        start.rstrip()
        indent = console.width - len(variant)
        start += " " * (indent - len(start)) if indent > len(start) else "\n" + " " * indent
    console.print(start + variant, soft_wrap=True)


def print_variant_table(
    console: Console, table: Table, title: str, variants: list[Text], same_line: bool = False
) -> None:
    """Print `table` with one more column, of variant strings that are never broken.

    One that does not fit moves to the next line, unless `same_line`.
    """
    header, rule, *rows = table_lines(table, console.encoding)
    header = f"{header:{len(rule)}}  {title}"
    console.print(Text.assemble((header, "bold"), "\n", rule[0] * len(header)), soft_wrap=True)
    for row, variant in zip(rows, variants, strict=True):
        start = Text(f"{row:{len(rule)}}  ")
        if same_line:
            console.print(start + variant, soft_wrap=True)
        else:
            _print_variant(console, start, variant)


def _marked_names(advice: Advice) -> list[Text]:
    best, *others = advice.displayed
    names = (f"{'=' if row in advice.ties else ' '} {row.method.short_name}" for row in others)
    return [Text(f"* {best.method.short_name}", "bold"), *map(Text, names)]


def display_unit(advice: Advice) -> tuple[str, float]:
    """Return the name of the display unit for step times, and its length in seconds."""
    return UNITS[advice.setting.workload.seconds < MICROSECONDS_BELOW]


def _methods(advice: Advice) -> Table:
    setting = advice.setting
    goal = advice.goal
    name, unit = display_unit(advice)
    titles = [name, "steps", "linear", "enc", "send", "dec", "idle", "hosts"]
    if goal:
        titles.insert(2, "hours")

    table = plain_table(*titles, narrow=True)
    table.columns[0].justify = "right"

    for row in advice.displayed:
        method = row.method
        steps = "?" if isinf(method.relative_steps) else f"{method.relative_steps:.2f}"
        parts = (method.encoding, method.sending, method.decoding, method.waiting)
        table.add_row(
            ("~" if method.rough else "") + _tenths(method.seconds / unit),
            *((format_short(row.steps), format_short(row.seconds, 3600)) if goal else (steps,)),
            f"{setting.workload.seconds / method.seconds:.0%}",
            *(_tenths(part / unit) for part in parts),
            f"{setting.cluster.nodes + method.servers:,}",
        )
    return table


def _tenths(value: float) -> str:
    return f"{value:,.1f}" if value >= 0.05 else ""


def reasons(advice: Advice) -> Iterator[tuple[str, str]]:
    """Yield labelled lines with the recommendation, its reasons and the alternatives."""
    best = advice.best
    plain = advice.best_plain
    yield "do", best.method.recipe or best.method.text
    if not best.method.matches_sgd:
        gain = format_short(advice.gain(best))
        yield "but", f"its iterates differ from plain SGD's: {gain} times as fast to the same loss"
        yield "plain", plain.method.text

    if best.method.recipe:
        yield "steps", describe_steps(advice, best)
    if local := advice.with_local_steps:
        gain = format_short(time_to_loss(best) / time_to_loss(local))
        choice = f"auto --local-steps takes {local.method.recipe}"
        yield "local steps", f"{choice}, which is {gain} times as fast as the recommendation"
        yield "", describe_steps(advice, local)

    # Where the time of a step goes.
    workload = advice.setting.workload
    cluster = advice.setting.cluster
    if advice.slowest_seconds > (1 + MODEL_ERROR) * workload.seconds:
        slowest = f"the slowest of {cluster.workers:,} takes {duration(advice.slowest_seconds)}"
        yield "workers", f"{slowest} on average, a single worker {duration(workload.seconds)}"
    if plain.method.sending:
        yield from _overlap_reasons(advice)
        yield from _compression_reasons(advice)

    # What would change the advice.
    name, exponent = advice.sensitivity
    yield "depends on", f"{name} most: a 1% increase changes the time by {exponent:+.2f}%"
    for change in advice.changes:
        yield "otherwise", f"with {change.text}: {change.best.method.short_name}"


def describe_steps(advice: Advice, row: RankedMethod) -> str:
    """Return the cost in steps of the rung `row`, with its range where that is known."""
    conditions = conditions_of(advice.setting)
    fit = RUNGS[row.method.recipe].fit(conditions)
    assert fit  # a rung without one is never chosen
    return fit.describe(conditions.workers)


def _overlap_reasons(advice: Advice) -> Iterator[tuple[str, str]]:
    method = advice.best_plain.method
    backward = float(advice.setting.workload.backward.sum())
    exposed = max(0.0, method.waiting - (advice.slowest_seconds - advice.setting.workload.seconds))
    sending = f"{duration(method.sending)} to send uncompressed gradients"
    yield "messages", f"{sending}, {duration(exposed)} exposed; backward pass {duration(backward)}"
    intensity, threshold = advice.intensity
    if intensity:
        needed = f"{threshold:,.0f} needed to hide a ring all-reduce"
        yield "intensity", f"{intensity:,.0f} operations per gradient byte; {needed}"


def _compression_reasons(advice: Advice) -> Iterator[tuple[str, str]]:
    compressed = advice.best_compressed
    plain = advice.best_plain
    breakeven_gbps = advice.breakeven

    gain = plain.seconds / compressed.seconds
    faster = f"{format_short(gain)} times as fast{'' if advice.goal else ' per step'}"
    benefit = faster if gain > 1 + MODEL_ERROR else "no gain here"
    after, before = (
        f"{format_short(row.seconds, 3600)} h" if advice.goal else duration(row.seconds)
        for row in (compressed, plain)
    )
    yield "compression", f"{benefit}: {after} with {compressed.method.channel}, {before} without"

    if breakeven_gbps is None:
        yield "", "no gain at any link speed"
    elif isinf(breakeven_gbps):
        yield "", "faster at any link speed: the bus is too slow for uncompressed gradients"
    else:
        yield "", f"faster on links below {breakeven_gbps:.3g} Gbit/s"


def _upgrades(advice: Advice) -> Table:
    table = plain_table("hardware upgrade", "plain step", "gain")
    before = fastest_plain(advice.rows).seconds
    for text, plain, _ in advice.upgrades:
        table.add_row(text, duration(plain.method.seconds), f"{before / plain.seconds:.2f}x")
    return table
