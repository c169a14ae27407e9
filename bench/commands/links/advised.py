"""Check that the method recommended by `bench.commands.advise` is within 5% of the fastest.

The advisor is given the model of overlap.py, one worker per host and the measured network, with two
compute times: one hides all communication, the other little of it. The recommendation is timed
against the best methods of other kinds that need no extra machines. Any faster method is named.
A kind is a synchronization mode on an architecture, with or without compression.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from bench.commands.advise.advice import Advice
from bench.commands.links.hosts import Site
from bench.commands.links.overlap import LAYERS, SECONDS, side
from bench.commands.speed.measure import Measure, of_repetitions
from bench.harness.root import from_root
from bench.harness.timing_model import Still, job, trained
from bench.perfmodel.cluster import Cluster
from bench.perfmodel.machine import Machine
from bench.perfmodel.methods import Setting, words
from bench.perfmodel.workload import Layer, Workload
from mpiddl.stragglers import parse

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


SLOWER = 1.05  # limit on the step time, relative to the fastest method
GRADIENTS = (2 * SECONDS, SECONDS / 4)  # compute times; an all-reduce of the model takes SECONDS
KINDS, REPETITIONS = 3, 3


def advised(group: MPICommunicator, place: Site, machine: Machine) -> Iterator[Measure]:
    """Yield, on rank 0, the recommended method's step time relative to the fastest; collective."""
    edge = side(group.size, machine)  # the width of a square layer
    layers = [Layer(f"layer {number}", (edge, edge), 1.0) for number in range(LAYERS)]
    for seconds in GRADIENTS:
        workload = Workload("still", 1, seconds, layers)
        # told: compute on rank 0 and broadcast
        lines = from_root(group, lambda: _asked(workload, group.size, machine))  # noqa: B023
        model = Still(group.size, workload.layout)  # Still: a problem with a constant gradient
        # seconds per step and seconds waited, (repetitions, methods, 2); None except on rank 0
        taken = trained(group, [job(model, line, seconds) for line in lines], REPETITIONS)
        if taken is None:
            continue
        steps = taken[:, :, 0]
        best = int(np.median(steps, axis=0).argmin())
        what = f"advised: {lines[0].rpartition(' / ')[0]}"
        if best:
            what += f"; fastest: {lines[best].rpartition(' / ')[0]}"
        yield of_repetitions(what, "x the fastest", steps[:, 0] / steps[:, best], SLOWER)


def _asked(workload: Workload, nodes: int, machine: Machine) -> list[str]:
    """Return the variant strings of the recommendation, then of the best of other kinds."""
    cluster = Cluster("links", machine.preset.network, nodes=nodes)
    pace = parse(f"constant:{workload.seconds!r}", 0).model  # gradient times, without stragglers
    # words: the candidate compressors
    advice = Advice(Setting(workload, cluster, tuple(words(workload.layout)), pace))
    # line: the variant string
    lines = [one.method.line for one in advice.shown if not one.method.servers]
    return [advice.best.method.line, *lines[1 : 1 + KINDS]]
