"""Every algorithm of the twelve cells runs under MPI, and the simulator replays it bitwise."""

from dataclasses import replace

import numpy as np
import pytest

from bench.compare.cells import CELLS
from mpiddl.event_log import replay_order_of
from mpiddl.problems import problem
from mpiddl.train import Run, run, simulate
from mpiddl.variant import Variant

pytestmark = pytest.mark.mpi

ALGORITHMS = [line for algorithms in CELLS.values() for line in algorithms.values()]


def job(line, ranks, step_size):
    variant = Variant.parse(f"{line} / identity / layerwise / sgd:{step_size}")
    workers = ranks - variant.architecture.servers
    if workers < 2:
        pytest.skip("needs two workers")
    return Run(variant, problem("nc", workers, seed=11, d=12, layers=2, zeta2=0.5), rounds=6)


@pytest.mark.parametrize("line", ALGORITHMS)
def test_the_simulator_replays_a_run_but_not_with_another_step_size(comm, line):
    original = job(line, comm.size, step_size=0.125)
    result = run(original, comm)
    models = comm.gather(result.x)
    if comm.rank == 0:
        order = replay_order_of(result.events) if original.variant.timing_dependent else None
        for step_size, expected in ((0.125, True), (0.126, False)):
            replay = simulate(replace(job(line, comm.size, step_size), replay_order=order))
            assert np.array_equal(models, [replayed.x for replayed in replay]) is expected
    comm.rendezvous()
