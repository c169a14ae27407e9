"""Recommend by the time to a loss, with the ladder and the step counts of `launch --variant auto`.

The optimizer is not known here, so it is taken to be one of the table's, Adam.

The *ladder* is a list of variants that communicate less and less, and a *rung* is one of them. A
rung's time to a loss is its step time, multiplied by the steps that it needs relative to plain SGD.
Its step time is predicted like that of any other method.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from math import inf

import numpy as np

from bench.perfmodel.workload import ITEMSIZE
from mpiddl.layout import Layout
from mpiddl.synchronization import synchronizations
from mpiddl_extras import ladder
from mpiddl_extras.planning.model.collectives import allreduce_costs
from mpiddl_extras.planning.model.methods import (
    CODEC_COSTS,
    SCATTER,
    Scenario,
    compressor_cost,
    exchanges,
    predict_methods,
)
from mpiddl_extras.planning.model.ranking import RankedMethod, fastest_plain
from mpiddl_extras.planning.model.schedules import DEFAULT_SCHEDULE

# The candidates of methods.py that compress as a rung does.
SAME_CODEC = {"int8": "ef+int8", "powersgd": "ef+powersgd:4"}


def conditions_of(setting: Scenario) -> ladder.Conditions:
    """Return what `auto` would measure on several nodes, without the optimizer."""
    workload = setting.workload
    cluster = setting.cluster

    # The fastest all-reduce of no bytes gives the latency, and that of the model the bandwidth.
    sizes = np.array([0.0, workload.bytes])
    times = [cost(sizes) for cost in allreduce_costs(cluster).values()]
    latency, seconds = np.min(times, axis=0).tolist()
    sent = ladder.ring_factor(cluster.workers) * workload.bytes

    return ladder.Conditions(
        workers=cluster.workers,
        nbytes=workload.bytes,
        optimizer="",
        compute=workload.seconds,
        latency=latency,
        bandwidth=sent / (seconds - latency) if seconds > latency else inf,
        copy_time=cluster.link.gamma,
        ranks_per_host=cluster.gpus,
        shapes=workload.layout.shapes,
        group=cluster.gpus if cluster.nodes > 1 else 1,
    )


def rank_rungs(setting: Scenario) -> Iterator[RankedMethod]:
    """Yield the rungs above dense training with their step times, mildest first."""
    if setting.cluster.nodes == 1:
        return

    layout = setting.workload.layout
    workers = setting.cluster.workers
    for name, rung in ladder.COMPRESSED.items():
        group = setting.cluster.gpus if name == ladder.GROUPED else 1
        variant = ladder.in_groups(group) if group > 1 else rung.variant
        sync, architecture, channel, *rest = variant.split(" / ")
        schedule = rest[0] if rest else DEFAULT_SCHEDULE
        copies = CODEC_COSTS[SAME_CODEC[name]] if name in SAME_CODEC else (rung.encode, rung.decode)
        compressor = compressor_cost(channel, layout, *copies)

        # The first exchange is `allreduce:auto`, or the all-gather if payloads cannot be summed.
        forms = [one for one in exchanges(setting.cluster, compressor) if one.group == group]
        scattered = [one for one in forms if one.text.startswith(SCATTER)]
        exchange = scattered[0] if scattered and rung.scatters(workers // group) else forms[0]

        periods = [synchronizations.parse(sync).period]
        modes = predict_methods(setting, exchange, compressor, schedule, periods)
        method = replace(
            next(mode for mode in modes if mode.sync == sync),
            architecture=architecture,
            recipe="" if name == "int8" else name,
            rung=name,
            measured_steps=_relative_steps(rung, layout, workers),
        )
        yield RankedMethod(method, method.seconds)


@lru_cache(32)
def _relative_steps(rung: ladder.Rung, layout: Layout, workers: int) -> float:
    return rung.relative_steps(
        ladder.Conditions(
            workers=workers,
            nbytes=ITEMSIZE * layout.size,
            optimizer="adam",
            shapes=layout.shapes,
            # No time enters a step count.
            compute=0.0,
            latency=0.0,
            bandwidth=inf,
            copy_time=0.0,
        )
    )


def soonest(setting: Scenario, rows: list[RankedMethod], local_steps: bool = False) -> RankedMethod:
    """Return plain SGD from `rows`, or a rung that reaches a loss sooner."""
    known = {ladder.DENSE: fastest_plain(rows)}
    known.update(zip(ladder.COMPRESSED, rank_rungs(setting), strict=False))
    times = {
        name: time_to_loss(known[name])
        for name in ladder.candidates(local_steps)
        if name in known and known[name].method.is_advisable
    }
    return known[ladder.soonest(times)]


def time_to_loss(row: RankedMethod) -> float:
    """Return the seconds in which `row` gains what a step of plain SGD gains."""
    return row.seconds * row.method.relative_steps
