"""Pipelined, dynamic and partial all-reduce: MPI is bitwise identical to the simulator."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.errors import Diverged
from mpiddl.event_log import SNAPSHOT_LOG, replay_order_of
from mpiddl.problems import problem
from mpiddl.train import Run, run, simulate
from mpiddl.variant import Variant
from tests.mpi.comparison import compare, curves_agree, follow

pytestmark = pytest.mark.mpi

TIMED = ("seconds", "bytes", "messages")  # messages may be in flight during a snapshot
EAGER = [
    "ssp:1 / allreduce:quorum=majority / ef+topk:0.3 / layerwise",
    "asp / allreduce:ring,quorum=solo / identity / layerwise",
]


def job(line, n, rounds=12, **options):
    made = problem("nc", n, seed=11, d=12, layers=4, zeta2=0.5)
    return Run(Variant.parse(f"{line} / sgd:0.125"), made, rounds, eval_every=3, **options)


def same_traffic(one, other):
    return all(one.curve[name][-1] == other.curve[name][-1] for name in ("bytes", "messages"))


@pytest.mark.parametrize(
    "line",
    [
        "ssp:1 / allreduce / identity / layerwise",
        "ssp:3,period=2 / allreduce:ring / identity / whole",
        "ssp:2 / allreduce / diff+topk:0.3 / layerwise",
        "ssp:2 / allreduce / randk:0.4,mask=shared / whole",
        "bsp / dynamic:0.05 / identity / layerwise",
        "local:2 / dynamic:0.2 / ef+sign / whole",
    ],
)
def test_models_and_curves_match_the_simulator(comm, line):
    compare(comm, job(line, comm.size), without=("seconds",))


def test_native_allreduces_may_overlap(comm):
    native, ours = (
        run(job(f"ssp:2 / allreduce:{name} / identity / layerwise", comm.size), comm)
        for name in ("native", "naive")
    )
    assert np.allclose(native.x, ours.x, rtol=0, atol=1e-14)


@pytest.mark.sampled
@pytest.mark.parametrize("line", EAGER)
@pytest.mark.parametrize("ended", [False, True])
def test_the_simulator_replays_an_mpi_run(comm, line, ended):
    ends = (*[12] * (comm.size - 1), 5) if ended and comm.size > 1 else None
    this = job(
        line,
        comm.size,
        rounds_per_worker=ends,
        compute_seconds=lambda worker, step: 2e-3 * (worker == 1),
    )
    real = run(this, comm)
    everyone = comm.gather(real.x)
    if comm.rank == 0:
        assert all(np.array_equal(x, real.x) for x in everyone)
        again = simulate(
            replace(this, replay_order=replay_order_of(real.events)), Network(1e-5, 1e-9), shuffle=3
        )
        assert np.array_equal(again[0].x, real.x)
        assert curves_agree(real.curve, again[0].curve, without=TIMED)
        assert same_traffic(real, again[0])
        read = real.events[real.events[:, 0] != SNAPSHOT_LOG]
        assert read[:, 6].max() <= this.variant.sync.staleness


@pytest.mark.enough(5)
@pytest.mark.parametrize("line", EAGER)
def test_mpi_replays_a_simulated_run(comm, line):
    pair = follow(comm, job(line, comm.size), without=TIMED)
    assert pair is None or same_traffic(*pair)


@pytest.mark.enough(3)
@pytest.mark.parametrize(
    "line", ["ssp:2 / allreduce / identity / layerwise", "bsp / dynamic:1 / sign / whole", *EAGER]
)
def test_divergence_is_raised_on_all_ranks(comm, line):
    divergent = Variant.parse(f"{line} / sgd:1e200")
    with pytest.raises(Diverged):
        run(Run(divergent, problem("iso", comm.size, seed=1, layers=4), 12), comm)
