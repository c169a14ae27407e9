"""Check that schedules overlap as much communication with computation as the simulator predicts.

One rank per host trains a model of `LAYERS` equal layers. Its all-reduce and its gradient each take
`SECONDS`, so that Python's per-message overhead is small, as in most training.

The achievable overlap is the fraction of the exposed communication of `whole` that the best other
schedule hides in the simulator, on the measured network. In addition, `planned` must not be slower
than `whole`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import numpy as np

from bench.commands.links.hosts import Site
from bench.commands.machine import in_runs, made_for
from bench.commands.speed.measure import Measure, of_repetitions
from bench.harness.timing_model import Still, job, trained
from bench.perfmodel.machine import Machine
from mpiddl.layout import Layout
from mpiddl.train import simulate

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


SECONDS, LAYERS, REPETITIONS = 0.12, 8, 3
PLAIN, UNIT = "whole", "x achievable"
SHARE = 0.9  # fraction of the achievable overlap that the best schedule must reach
SLACK = 1.05  # limit on the step time of `planned`, relative to `whole`


def side(ranks: int, machine: Machine) -> int:
    """Return the side of a square layer such that all-reducing the model takes `SECONDS`."""
    entries = SECONDS / (2 * (ranks - 1) / ranks * 4 * machine.beta.value)
    return max(1, int((entries / LAYERS) ** 0.5))


def schedules(ranks: int, machine: Machine) -> tuple[str, ...]:
    """Return the schedules to compare, configured with the measured times."""
    layer = 4 * side(ranks, machine) ** 2
    times = made_for(f"{2 * SECONDS / 3:.1e}", ranks, machine)
    cut = f"partitioned:{layer}B,credit={2 * layer}B"
    return (PLAIN, "layerwise", cut, f"merged:{times}", f"planned:{times}")


def overlap(group: MPICommunicator, place: Site, machine: Machine) -> Iterator[Measure]:
    """Yield, on rank 0, each schedule's fraction of the achievable overlap; collective."""
    edge = side(group.size, machine)
    machine = in_runs(group, machine)
    names = tuple(f"layer {number}" for number in range(LAYERS))
    # Still: a problem with a constant gradient
    model = Still(group.size, Layout(names, ((edge, edge),) * LAYERS))
    texts = schedules(group.size, machine)
    jobs = [job(model, f"bsp / allreduce:ring / identity / {text}", SECONDS) for text in texts]
    taken = trained(group, jobs, REPETITIONS)
    if taken is None:
        return
    exposed = dict(zip(texts, taken[:, :, 1].T, strict=True))
    steps = taken[:, :, 0].T  # `whole` is the first, `planned` the last
    yield of_repetitions("planned, step time", f"x {PLAIN}", steps[-1] / steps[0], SLACK)
    network = machine.preset.network
    simulated = [simulate(one, network)[0].exposed for one in jobs]
    achievable = 1 - min(simulated[1:]) / simulated[0]
    if achievable <= 0:
        yield of_repetitions("nothing to hide: one message is best", UNIT, [0.0])
        return
    shares = {text: (1 - exposed[text] / exposed[PLAIN]) / achievable for text in texts[1:]}
    for text, share in shares.items():
        yield of_repetitions(f"{text.partition(':')[0]}, overlap", UNIT, share)
    best = max(shares.values(), key=np.median)
    yield of_repetitions("best schedule, overlap", UNIT, best, SHARE, at_least=True)
