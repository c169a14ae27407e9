"""Stale gossip and pairwise averaging: MPI and the simulator replay each other's runs."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.errors import Diverged
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.problems import problem
from mpiddl.train import Run, run, simulate
from mpiddl.variant import Variant
from tests.mpi.comparison import curves_agree, duration, follow

pytestmark = pytest.mark.mpi

VARIANTS = [
    "ssp:1 / gossip:ring / identity / layerwise",
    "asp / gossip:complete,gamma=0.5 / diff+topk:0.3 / whole",
    "asp:period=2 / gossip:exponential,order=cta,gamma=1 / qsgd:4 / whole",
    "asp / pairwise:ring / identity / layerwise",
    "asp:period=2 / pairwise:complete / fp16 / whole",
]
every_variant = pytest.mark.parametrize("line", VARIANTS)
NOT_MODEL = ("seconds", "bytes", "messages")


def job(line, ranks, rounds=12, **options):
    made = problem("nc", ranks, seed=11, d=31, layers=4, zeta2=0.5)
    return Run(Variant.parse(f"{line} / sgd:0.25"), made, rounds, eval_every=4, **options)


@pytest.mark.sampled
@every_variant
@pytest.mark.parametrize("early", [False, True])
def test_the_simulator_replays_an_mpi_run(comm, line, early):
    ends = (*[12] * (comm.size - 1), 5) if early and comm.size > 1 else None
    this = job(line, comm.size, rounds_per_worker=ends)
    real = run(this, comm)
    everyone = comm.gather(real.x)
    if comm.rank == 0:
        replay_order = replay_order_of(real.events)
        again = simulate(replace(this, replay_order=replay_order), Network(1e-5, 1e-9), shuffle=3)
        assert curves_agree(real.curve, again[0].curve, NOT_MODEL)
        assert all(np.array_equal(x, other.x) for x, other in zip(everyone, again, strict=True))
        assert real.curve["bytes"][-1] == again[0].curve["bytes"][-1]
        assert real.curve["messages"][-1] == again[0].curve["messages"][-1]


@pytest.mark.enough(5)
@every_variant
def test_mpi_replays_a_simulated_run(comm, line):
    follow(comm, job(line, comm.size), NOT_MODEL)


@pytest.mark.parametrize("s", [0, 1, 3])
def test_staleness_is_bounded_with_a_straggler(comm, s):
    this = job(f"ssp:{s} / gossip:complete / identity / whole", comm.size, rounds=8)
    delay = max(0.05, duration(comm, this))
    this = replace(this, compute_seconds=lambda worker, step: delay if worker == 1 else 1e-3)
    result = run(this, comm)
    if comm.rank == 0 and s:
        ages = result.events[:, EVENT_FIELDS.index("staleness")]
        assert ages.max(initial=0) <= s
        assert comm.size == 1 or ages.max() == s


@pytest.mark.enough(3)
@every_variant
def test_divergence_is_raised_on_all_ranks(comm, line):
    this = job(line, comm.size)
    variant = Variant.parse(str(this.variant).replace("0.25", "1e200"))
    with pytest.raises(Diverged):
        run(replace(this, variant=variant, problem=problem("iso", comm.size, seed=1)), comm)
