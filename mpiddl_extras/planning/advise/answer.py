"""The short answer of `advise`: a command, its gain, the alternatives and the assumptions."""

import shlex
from collections.abc import Iterator
from itertools import islice
from math import inf
from textwrap import wrap

from rich.console import Console
from rich.text import Text

from bench.output.numbers import seconds as duration
from bench.output.tables import plain_table
from bench.perfmodel.cluster import CPU_GAMMA, GPU_GAMMA, PROTOCOLS, Cluster
from mpiddl.stragglers import Constant
from mpiddl_extras.ladder import DENSE, RUNGS
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.advise.caveats import adam_gigabytes, caveats, sends_from_gpus
from mpiddl_extras.planning.advise.table import describe_steps, display_unit, print_variant_table
from mpiddl_extras.planning.model.ranking import RankedMethod, is_tied
from mpiddl_extras.planning.model.schedules import DEFAULT_SCHEDULE

WIDTH = 100  # on any terminal: no line is broken, so that commands and variants can be copied
PRIORITY_NOTE = "Only run and simulate gain from priority; Trainer, PyTorch and launch do not."
MAX_ROWS = 4  # keeps the longest answer within 30 lines
DEVICES = {GPU_GAMMA: "a GPU", CPU_GAMMA: "a CPU"}
ACTIONS = {"int8": "send gradients as 8-bit integers", "powersgd": "send low-rank gradients"}


def show_answer(console: Console, advice: Advice) -> None:
    """Print what to do, the alternatives, and the assumptions."""
    console.print(Text("\n".join(_recommendation(advice))), soft_wrap=True)
    _print_rows(console, advice, _alternatives(advice))

    console.print("\nAssumptions, with the option that changes each:")
    for option, assumption in _assumptions(advice):
        console.print(Text(f"  {option:<14}{assumption}"), soft_wrap=True)


def show_plain_alternatives(console: Console, advice: Advice) -> None:
    """Print plain SGD with priority and with dedicated servers, where they clearly gain."""
    exact = [row for row in advice.rows if row.method.matches_sgd and not row.method.rough]
    allreduces = [row for row in exact if row.method.architecture_name == "allreduce"]
    prioritized = [row for row in allreduces if row.method.has_priority]
    served = [row for row in exact if row.method.servers and not row.method.has_priority]

    kinds = {"priority": prioritized, f"{advice.setting.cluster.nodes:,} more hosts": served}
    notes = {
        rows[0]: note
        for note, rows in kinds.items()
        if rows and not is_tied(advice.best_plain, rows[0])
    }
    if notes:
        _print_rows(console, advice, notes)


def _print_rows(console: Console, advice: Advice, rows: dict[RankedMethod, str]) -> None:
    """Print a table of the methods `rows`, each with its note."""
    name, unit = display_unit(advice)
    table = plain_table(f"{name}/step", "steps", "gain", "note")
    table.columns[0].justify = "right"
    table.columns[-1].justify = "left"
    for row, note in rows.items():
        steps = row.steps / advice.baseline.steps if advice.goal else row.method.relative_steps
        step_time = f"{row.method.seconds / unit:,.1f}"
        table.add_row(step_time, f"{steps:.2f}x", f"{advice.gain(row):.2f}x", note)
    console.print()
    variants = [Text(launch_variant(row)) for row in rows]
    print_variant_table(console, table, "--variant", variants, same_line=True)
    if any(row.method.has_priority for row in rows):
        console.print(PRIORITY_NOTE, soft_wrap=True)


def launch_variant(row: RankedMethod) -> str:
    """Return the shortest value of `launch --variant` that runs `row`."""
    text = row.method.text.removesuffix(f" / {DEFAULT_SCHEDULE}").removesuffix(" / identity")
    return row.method.rung or (DENSE if text == RUNGS[DENSE].variant else text)


def _recommendation(advice: Advice) -> Iterator[str]:
    workload = advice.setting.workload
    cluster = advice.setting.cluster
    best = advice.best
    variant = launch_variant(best)

    action = "use plain SGD" if best.method.matches_sgd else f"use {best.method.short_name}"
    yield f"For {workload.name} on {cluster.name}, {ACTIONS.get(variant, action)}:"
    launch = f"python -m mpiddl launch --variant {shlex.quote(variant)} train.py"
    yield f"  mpirun -np {cluster.workers} {launch}"

    if best == advice.baseline:
        efficiency = workload.seconds / best.method.seconds
        expected = f"Expect {efficiency:.0%} of linear speed-up. This is the baseline, as in DDP."
    else:
        target = "Its bound reaches epsilon" if advice.goal else "Expect to reach the same loss"
        expected = f"{target} {advice.gain(best):.2f} times as fast as the baseline, plain SGD."
    if best.method.recipe:
        expected += f" That allows for {describe_steps(advice, best)}."
    yield from wrap(expected, WIDTH)
    yield from caveats(advice)


def _alternatives(advice: Advice) -> dict[RankedMethod, str]:
    """Return the few rows to show, each with a note."""
    notes = {advice.best: "recommended"}
    notes.setdefault(advice.baseline, "baseline")
    for row in advice.rungs:
        if row.method.period == 1:
            notes.setdefault(row, "rough" if row.method.rough else "lossy")
    if advice.with_local_steps:
        notes.setdefault(advice.with_local_steps, "lossy, local steps")
    fastest = advice.rows[0]
    if advice.goal and fastest.method.rough and not is_tied(advice.best, fastest):
        notes.setdefault(fastest, "rough")
    if not is_tied(advice.baseline, advice.best_plain):
        notes.setdefault(advice.best_plain, "tuned buckets")
    return dict(islice(notes.items(), MAX_ROWS))


def _assumptions(advice: Advice) -> Iterator[tuple[str, str]]:
    """Yield each option and what is assumed for it."""
    workload = advice.setting.workload
    cluster = advice.setting.cluster
    stragglers = advice.setting.stragglers

    gradients = f"{workload.bytes / 1e6:,.1f} MB of float32 gradients"
    memory = f"{adam_gigabytes(workload):,.1f} GB per worker with Adam"
    yield "--model", f"{gradients} in {len(workload.layers):,} tensors; {memory}"
    yield "--compute", f"a step computes for {duration(workload.seconds)}, {workload.time_source}"
    device = DEVICES.get(cluster.link.gamma, "a device of the given gamma")
    sender = ", and sent by a CUDA-aware MPI" if sends_from_gpus(cluster) else ""
    yield "--device", f"gradients are compressed on {device}{sender}"
    yield "--network", _describe_link(cluster)
    yield "--nodes", f"{cluster.nodes:,}"
    yield "--gpus", _describe_node(advice)
    is_even = isinstance(stragglers, Constant)
    yield "--stragglers", "all workers are equally fast" if is_even else str(stragglers)
    if advice.goal:
        yield "--epsilon", f"steps are the theorems' bounds for {advice.goal.epsilon:g}"
    else:
        yield "--epsilon", "steps to a loss are as measured on small models, not a theorem's bound"


def _describe_node(advice: Advice) -> str:
    cluster = advice.setting.cluster
    if cluster.gpus == 1:
        return "1 worker per node"
    text = f"{cluster.gpus:,} consecutive ranks per node, joined by {cluster.bus}"
    return f"{text}; int8 averages them first" if advice.rungs else text


def _describe_link(cluster: Cluster) -> str:
    if cluster.nodes == 1:
        return "unused on one node"

    link = cluster.inter_node
    gbit = 8e-9 / link.beta if link.beta else inf
    text = f"{gbit:,.4g} Gbit/s per node, {duration(link.alpha)} per message"

    tcp_gbit = 8 * PROTOCOLS["tcp"].max_bandwidth
    if cluster.protocol == "tcp" and cluster.gbit > tcp_gbit:
        return f"{text}; TCP is capped at {tcp_gbit:g} Gbit/s per NIC"
    is_bus_bound = link.beta > cluster.link.beta / cluster.nics
    if not cluster.protocol and gbit > tcp_gbit:
        cap = "PCIe's cap" if is_bus_bound else "no cap"
        return f"{text}; {cap}; TCP may stop at {tcp_gbit:g} Gbit/s"
    return f"{text}; PCIe is the limit" if is_bus_bound else text
