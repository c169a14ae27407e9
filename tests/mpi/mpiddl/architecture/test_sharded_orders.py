"""The constants that counting gives for several servers, against the arrivals of real runs."""

import numpy as np
import pytest

from bench.predictions.adapters import order_of
from bench.predictions.translate import algorithm_of
from mpiddl.problems import problem
from mpiddl.train import Run, run
from mpiddl.variant import Variant
from theory.curves.guarantees import WITH_SHARDS
from theory.curves.orders import largest_lead
from theory.curves.weights import gradient_weights
from theory.symbols import s

pytestmark = pytest.mark.mpi

ROUNDS = 40


def uneven_times(worker, step):
    return 1e-3 * np.random.default_rng([worker, step]).lognormal(0, 1)


@pytest.mark.parametrize("servers", [2, 3])
@pytest.mark.parametrize("sync", ["ssp:1", "ssp:3", "asp"])
def test_the_count_bounds_the_constants_of_the_recorded_arrivals(comm, sync, servers):
    """Without ranks to spare for the servers, each worker is also a server."""
    is_dedicated = comm.size >= servers + 2
    if not is_dedicated and comm.size != servers:
        pytest.skip(f"needs {servers} ranks, or at least {servers + 2}")
    workers = comm.size - servers if is_dedicated else comm.size
    variant = Variant.parse(f"{sync} / ps:servers={servers if is_dedicated else 0} / sgd:0.05")
    losses = problem("iso", workers, 0, d=6)
    this = Run(variant, losses, ROUNDS, eval_every=ROUNDS, compute_seconds=uneven_times)

    result = run(this, comm)
    if comm.rank:
        return
    algorithm = algorithm_of(this)
    order = order_of(algorithm, result.events, ROUNDS)
    lead = largest_lead(algorithm, order) if sync == "asp" else algorithm.staleness
    found = gradient_weights(algorithm, order, ROUNDS).constants
    print(f"\n{variant}, {workers} workers: s = {lead}, Rw = {found['Rw']:.2f}")

    assert len(order.events) == servers
    assert found["pi1"] == pytest.approx(1)
    for constant, bound in WITH_SHARDS.items():
        assert found[constant.name] <= bound.subs(s, lead) + 1e-9, constant
