"""Step time is compute time plus exposed (non-overlapped) communication."""

import pytest

from mpiddl.comm.simulated import Network
from mpiddl.problems import problem
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant

CLOCKS, GRADIENT = 6, 2.0**-6
SLOW = Network(2.0**-16, 2.0**-21)  # digits_mlp, 2410 numbers, takes about as long as a gradient


def results(line, n=3, compute=GRADIENT, network=SLOW):
    job = Run(
        Variant.parse(f"{line} / sgd:0.1"), problem("digits_mlp", n, 0), CLOCKS, CLOCKS, compute
    )
    return simulate(job, network)


def test_run_time_is_compute_plus_exposed_communication():
    exposed = {}
    for order in ("whole", "layerwise", "fused:10KB"):
        first = results(f"bsp / allreduce:ring / identity / {order}")[0]
        exposed[order] = first.exposed_seconds
        assert first.exposed_seconds + CLOCKS * GRADIENT == pytest.approx(first.train_seconds)
        assert first.train_seconds == first.curve["seconds"][-1]
    assert 0 < exposed["layerwise"] < exposed["whole"]  # overlap hides communication


@pytest.mark.parametrize(("n", "network"), [(1, SLOW), (3, Network(0.0, 0.0))])
def test_zero_cost_network_exposes_no_communication(n, network):
    found = results("bsp / allreduce / identity / whole", n, network=network)
    assert [one.exposed_seconds for one in found] == pytest.approx([0.0] * n)


def test_fast_workers_wait_for_stragglers_except_under_asp():
    def pace(worker, step):
        return GRADIENT * (1 + 3 * (worker == 0))

    free, lost = Network(0.0, 0.0), 3 * CLOCKS * GRADIENT
    waited = results("bsp / allreduce / identity / whole", compute=pace, network=free)
    assert [one.exposed_seconds for one in waited] == pytest.approx([0.0, lost, lost])
    eager = results("asp / ps:servers=1 / identity / whole", compute=pace, network=free)
    assert eager[1].exposed_seconds < lost / 2
