"""Backup workers, EASGD and staleness compensation: MPI is bitwise identical to the simulator."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl import stragglers
from mpiddl.comm.simulated import Network
from mpiddl.errors import Diverged
from mpiddl.event_log import EVENT_FIELDS, replay_order_of
from mpiddl.problems import problem
from mpiddl.train import run, simulate
from mpiddl.variant import Variant
from tests.mpi.comparison import compare, curves_agree, duration, follow
from tests.mpi.server_jobs import NOT_MODEL, job

pytestmark = pytest.mark.mpi

DELAY = EVENT_FIELDS.index("delay")
TIMING_DEPENDENT = [
    "bsp / ps:backup=1 / identity / layerwise",
    "local:2 / ps:servers=1,backup=1,down=diff+topk:0.3 / ef+sign / whole",
    "asp / easgd:0.9 / identity / layerwise",
    "ssp:1,period=2 / easgd:0.5,servers=1 / diff+sign / whole",
    "asp / staleness_aware:servers=1 / identity / layerwise",
    "ssp:2 / dc_asgd:1 / identity / whole",
    "asp:period=2 / buffered:7 / identity / layerwise",
    "asp:period=3 / ps / ef+topk:0.2 / layerwise",
]


def with_stragglers(line, ranks, **options):
    """Return a run with intermittent stragglers; skip if there are too few workers."""
    this = job(line, ranks, **options)
    if getattr(this.variant.architecture, "backup", 0) >= this.problem.workers:
        pytest.skip("a round needs a worker")
    return replace(
        this, compute_seconds=stragglers.parse("intermittent:5e-4,chance=0.3,factor=8", 1)
    )


@pytest.mark.sampled
@pytest.mark.parametrize("servers", ["servers=0", "servers=1", "servers=2"])
@pytest.mark.parametrize(
    "template",
    ["bsp / {} / identity / layerwise", "local:3 / {},down=diff+sign / diff+topk:0.2 / whole"],
)
def test_synchronous_easgd_matches_the_simulator(comm, servers, template):
    compare(comm, job(template.format(f"easgd:0.8,{servers}"), comm.size))


@pytest.mark.parametrize("line", TIMING_DEPENDENT)
def test_the_simulator_replays_an_mpi_run(comm, line):
    this = with_stragglers(line, comm.size)
    real = run(this, comm)
    everyone = comm.gather(real.x)
    if comm.rank == 0:
        again = simulate(
            replace(this, replay_order=replay_order_of(real.events)), Network(1e-5, 1e-9), shuffle=3
        )
        assert curves_agree(real.curve, again[0].curve, NOT_MODEL)
        assert all(np.array_equal(x, other.x) for x, other in zip(everyone, again, strict=True))
        assert real.curve["bytes"][-1] == again[0].curve["bytes"][-1]
        assert len(real.events) == len(again[0].events)


@pytest.mark.enough(5)
@pytest.mark.parametrize("line", TIMING_DEPENDENT)
def test_mpi_replays_a_simulated_run(comm, line):
    follow(comm, with_stragglers(line, comm.size), NOT_MODEL)


@pytest.mark.parametrize("servers", ["servers=1,", ""])
def test_a_round_does_not_wait_for_a_slow_worker(comm, servers):
    this = with_stragglers(f"bsp / ps:{servers}backup=1 / identity / whole", comm.size, rounds=8)
    slow = this.problem.workers - 1
    delay = max(1.0, 10 * duration(comm, this))
    this = replace(this, compute_seconds=lambda worker, step: delay if worker == slow else 1e-3)
    result = run(this, comm)
    if comm.rank == 0:
        late = result.events[result.events[:, DELAY] > 0]
        assert late[:, EVENT_FIELDS.index("worker")].tolist() == [slow] * len(late)
        assert len(late)
        assert result.curve["seconds"][-1] < 0.9 * delay


@pytest.mark.enough(3)
@pytest.mark.parametrize("line", TIMING_DEPENDENT)
def test_divergence_is_raised_on_all_ranks(comm, line):
    this = with_stragglers(line, comm.size)
    variant = Variant.parse(str(this.variant).replace("sgd:0.25", "sgd:1e200"))
    with pytest.raises(Diverged):
        run(replace(this, variant=variant, problem=problem("iso", this.problem.workers, 1)), comm)
