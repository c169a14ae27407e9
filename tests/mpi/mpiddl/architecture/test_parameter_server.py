"""Parameter servers under MPI are bitwise identical to the simulator, given the arrival order."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.comm.simulated import Network
from mpiddl.errors import Diverged
from mpiddl.event_log import replay_order_of
from mpiddl.problems import problem
from mpiddl.train import run, simulate
from mpiddl.variant import Variant
from tests.absences import pushes_of
from tests.mpi.comparison import compare, curves_agree, follow
from tests.mpi.server_jobs import NOT_MODEL, job

pytestmark = pytest.mark.mpi

SERVERS = ["ps", "ps:servers=1", "ps:servers=2", "ps:servers=3", "ps:servers=5"]


@pytest.mark.sampled
@pytest.mark.parametrize("servers", SERVERS)
@pytest.mark.parametrize("d", [pytest.param(4, marks=pytest.mark.enough(3)), 31])
@pytest.mark.parametrize(
    "template", ["bsp / {} / identity", "local:3 / {} / ef+topk:0.2", "ssp:0 / {} / diff+sign"]
)
def test_synchronous_runs_match_the_simulator(comm, servers, d, template):
    this = job(f"{template.format(servers)} / layerwise", comm.size, d=d)
    if pair := compare(comm, this):
        assert len(pair[0].events) == len(pair[1].events)


@pytest.mark.sampled
@pytest.mark.parametrize("servers", ["ps", "ps:servers=1", "ps:servers=2,down=diff+topk:0.3"])
@pytest.mark.parametrize("sync", ["asp", "ssp:1"])
def test_the_simulator_replays_an_mpi_run(comm, servers, sync):
    this = job(f"{sync} / {servers} / ef+sign / layerwise", comm.size)
    real = run(this, comm)
    everyone = comm.gather(real.x)
    if comm.rank == 0:
        replay_order = replay_order_of(real.events)
        again = simulate(replace(this, replay_order=replay_order), Network(1e-5, 1e-9), shuffle=3)
        assert curves_agree(real.curve, again[0].curve, NOT_MODEL)
        assert all(np.array_equal(x, other.x) for x, other in zip(everyone, again, strict=True))
        assert real.curve["bytes"][-1] == again[0].curve["bytes"][-1]
        assert len(real.events) == len(again[0].events)


@pytest.mark.enough(5)
@pytest.mark.parametrize("servers", ["ps", "ps:servers=1"])
def test_mpi_replays_a_simulated_run(comm, servers):
    follow(comm, job(f"asp / {servers} / identity / whole", comm.size), NOT_MODEL)


@pytest.mark.sampled
@pytest.mark.parametrize("s", [0, 1, 3])
@pytest.mark.parametrize("servers", ["ps", "ps:servers=1"])
def test_ssp_waits_for_stragglers_but_not_for_finished_workers(comm, s, servers):
    this = job(
        f"ssp:{s} / {servers} / identity / whole",
        comm.size,
        rounds=8,
        compute_seconds=lambda worker, step: 0.05 if worker == 2 else 1e-3,
    )
    n = this.problem.workers
    if n > 1:
        this = replace(this, rounds_per_worker=(8, 4, *[8] * (n - 2)))
    result = run(this, comm)
    if comm.rank == 0:
        event_log, received = pushes_of(result), {}
        for _, server, _, worker, clock, delay, missing, *_ in event_log.tolist():
            counts = received.setdefault(server, [0] * n)
            behind = [h for h, end in zip(counts, this.worker_rounds, strict=True) if h < end]
            assert clock - min(behind) <= s
            assert 0 <= missing <= s
            assert delay <= (2 * s + 1) * (n - 1) * (s > 0)
            counts[worker] += 1
        assert all(counts == list(this.worker_rounds) for counts in received.values())
        if n > 2:
            assert result.curve["seconds"][-1] >= 0.4


@pytest.mark.enough(3)
@pytest.mark.parametrize("line", ["bsp / ps", "ssp:1 / ps:servers=1", "asp / ps:down=diff+sign"])
def test_divergence_is_raised_on_all_ranks(comm, line):
    this = job(f"{line} / identity / layerwise", comm.size)
    variant = Variant.parse(str(this.variant).replace("0.25", "1e200"))
    divergent = replace(this, variant=variant, problem=problem("iso", this.problem.workers, seed=1))
    with pytest.raises(Diverged):
        run(divergent, comm)
