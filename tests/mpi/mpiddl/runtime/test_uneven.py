"""Uneven and empty shards, and the equivalence of data-parallel and serial SGD."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.event_log import replay_order_of
from mpiddl.problems.logistic import LogisticRegression
from mpiddl.problems.sampling import Batch
from mpiddl.train import Run, run, simulate
from mpiddl.variant import Variant
from tests.mpi.comparison import compare

pytestmark = [pytest.mark.mpi, pytest.mark.enough(5)]

SYNCHRONOUS = [
    "bsp / allreduce / identity / layerwise / sgd:0.5",
    "bsp / allreduce:ring / ef+topk:0.3 / whole / sgd:0.5",
    "local:3 / allreduce / identity / whole / sgd:0.5",
    "bsp / gossip:ring / identity / layerwise / sgd:0.5",
    "bsp / gossip:ring / diff+topk:0.3 / whole / sgd:0.5",
    "bsp / ps / identity / layerwise / sgd:0.5",
    "local:2 / ps:servers=1 / ef+sign / whole / sgd:0.5",
]
ASYNCHRONOUS = [
    "asp / ps / identity / whole / sgd:0.5",
    "ssp:1 / ps:servers=1 / ef+topk:0.3 / layerwise / sgd:0.5",
]


def shards(workers, rows, batch=2):
    """Return a problem with `rows` samples in disjoint shards, which may be empty."""
    rng = np.random.default_rng(3)
    features, labels = rng.normal(size=(rows, 5)), np.arange(rows) % 2
    options = {"sharding": "disjoint", "batch": batch}
    return LogisticRegression.from_arrays(features, labels, workers, 7, **options)


def job(line, ranks, rows_of, batch=2, rounds=9):
    variant = Variant.parse(line)
    workers = ranks - variant.architecture.servers
    if workers < 1:
        pytest.skip("no rank is left to work")
    return Run(variant, shards(workers, rows_of(workers), batch), rounds, eval_every=3)


UNEVEN = {
    "one row more for some": lambda n: 3 * n + 2,
    "one worker without rows": lambda n: max(2, n - 1),
    "most workers without rows": lambda n: 2,
}


@pytest.mark.sampled
@pytest.mark.parametrize("rows", UNEVEN)
@pytest.mark.parametrize("line", SYNCHRONOUS)
def test_synchronous_runs_support_uneven_shards(comm, line, rows):
    compare(comm, job(line, comm.size, UNEVEN[rows]))


@pytest.mark.sampled
@pytest.mark.parametrize("rows", UNEVEN)
@pytest.mark.parametrize("line", ASYNCHRONOUS)
def test_asynchronous_runs_support_uneven_shards(comm, line, rows):
    this = job(line, comm.size, UNEVEN[rows])
    result = run(this, comm)
    if comm.rank == 0:
        workers = this.problem.workers
        assert set(result.events[:, 2].tolist()) == set(range(workers))
        again = simulate(replace(this, replay_order=replay_order_of(result.events)))
        assert np.array_equal(result.x, again[0].x)


@pytest.mark.sampled
@pytest.mark.parametrize("rows", UNEVEN)
@pytest.mark.parametrize(
    "line", ["bsp / allreduce / identity / whole", "bsp / ps / identity / whole"]
)
def test_averages_weight_every_row_equally(comm, line, rows):
    """Full-batch steps on uneven shards equal those of one worker with all rows."""
    this = job(f"{line} / sgd:0.5", comm.size, UNEVEN[rows], batch=None)
    alone = replace(this, problem=shards(1, UNEVEN[rows](comm.size), batch=None))
    serial = simulate(
        replace(alone, variant=Variant.parse("bsp / allreduce / identity / whole / sgd:0.5"))
    )
    assert np.allclose(run(this, comm).x, serial[0].x, rtol=1e-12, atol=1e-14)


@pytest.mark.parametrize("line", ["bsp / allreduce:ring", "bsp / ps", "bsp / gossip:complete"])
def test_data_parallel_sgd_equals_large_batch_sgd(comm, line):
    """n workers with b rows each make the steps of one worker with n b rows."""
    variant = Variant.parse(f"{line} / identity / whole / sgd:0.5")
    rng = np.random.default_rng(3)
    features, labels = rng.normal(size=(40, 5)), np.arange(40) % 2
    many, one = (
        LogisticRegression.from_arrays(features, labels, n, 7, batch=4) for n in (comm.size, 1)
    )
    rounds, x = 12, one.start()
    g = np.empty_like(x)
    for step in range(rounds):
        rows = np.concatenate([many.batch(worker, step).rows for worker in range(comm.size)])
        assert rows.size == 4 * comm.size
        for _ in one.gradient(x, Batch(rows, 1 / rows.size), g):
            pass
        x -= 0.5 * g
    result = run(Run(variant, many, rounds), comm)
    assert np.allclose(result.x, x, rtol=1e-12, atol=1e-14)
    assert not np.allclose(result.x, x - 0.5 * g / (comm.size + 1), rtol=1e-6)
