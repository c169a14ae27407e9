"""Check that the method that `advise` picks by step time is within 5% of the fastest.

The advisor is given the model of overlap.py, one worker per host and the measured network, with two
compute times: one hides all communication, the other little of it. The recommendation is timed
against the best methods of other kinds, and any faster one is named. Methods with dedicated servers
are left out, since all hosts are workers.
A kind is a synchronization mode on an architecture, with or without compression.
"""

from collections.abc import Iterator
from functools import partial

import numpy as np

from bench.harness.root import from_root
from bench.harness.timing_model import ConstantGradient
from bench.perfmodel.cluster import Cluster
from bench.perfmodel.machine import MachineCosts
from bench.perfmodel.workload import Layer, Workload
from mpiddl.comm.mpi import MPICommunicator
from mpiddl.stragglers import Constant
from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.links.overlap import LAYERS, PHASE_SECONDS, layer_width, phase_share
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
from mpiddl_extras.measuring.timing_runs import time_runs, timing_run
from mpiddl_extras.planning.advise.advice import Advice
from mpiddl_extras.planning.model.methods import Scenario, candidate_compressors
from mpiddl_extras.planning.model.ranking import best_per_family, recommend

MAX_OVER_FASTEST = 1.05  # limit on the ratio of step times
GRADIENT_SECONDS = (2 * PHASE_SECONDS, PHASE_SECONDS / 4)
ALTERNATIVES = 3
REPETITIONS = 3


def time_advice(
    group: MPICommunicator, placement: Placement, machine: MachineCosts
) -> Iterator[Measurement]:
    """Yield, on rank 0, the recommended method's step time relative to the fastest; collective."""
    width = layer_width(group.size, machine)
    layers = [Layer(f"layer {number}", (width, width), 1.0) for number in range(LAYERS)]

    for full_seconds in GRADIENT_SECONDS:
        seconds = phase_share(group.size, machine) * full_seconds  # shrinks with a limited model
        workload = Workload("constant_gradient", 1, seconds, layers)
        variants = from_root(group, partial(_candidates, workload, group.size, machine))
        model = ConstantGradient(group.size, workload.layout)
        runs = [timing_run(model, variant, seconds) for variant in variants]
        timings = time_runs(group, runs, REPETITIONS)
        if timings is None:
            continue

        steps = timings[:, :, 0]  # seconds per step, (repetitions, methods)
        fastest = int(np.median(steps, axis=0).argmin())
        label = f"advised: {variants[0].rpartition(' / ')[0]}"
        if fastest != 0:  # the recommendation is the first
            label += f"; fastest: {variants[fastest].rpartition(' / ')[0]}"
        yield summarize(label, "x the fastest", steps[:, 0] / steps[:, fastest], MAX_OVER_FASTEST)


def _candidates(workload: Workload, nodes: int, machine: MachineCosts) -> list[str]:
    """Return the variant strings of the recommendation, then of the best of other kinds."""
    cluster = Cluster("links", machine.named_network.network, nodes=nodes)
    compressors = tuple(candidate_compressors(workload.layout))
    advice = Advice(Scenario(workload, cluster, compressors, Constant(workload.seconds)))
    runnable = [row for row in advice.rows if not row.method.servers]

    first = recommend(runnable).method
    kinds = [row.method for row in best_per_family(runnable)]
    others = [method.text for method in kinds if method.short_name != first.short_name]
    return [first.text, *others[:ALTERNATIVES]]
