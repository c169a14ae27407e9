"""Distributed training of layered models matches a single worker under any schedule."""

import numpy as np
import pytest

from mpiddl.problems import problem
from mpiddl.problems.placement import OnDevice
from mpiddl.problems.sampling import Batch
from mpiddl.train import Run, simulate
from mpiddl.variant import Variant
from tests.fake_device import FakeArray, FakeDevice

CLOCKS, WORKERS = 4, 3


def trained(objective, schedule="layerwise"):
    line = f"bsp / allreduce:naive / identity / {schedule} / sgd:0.5"
    return simulate(Run(Variant.parse(line), objective, CLOCKS, eval_every=CLOCKS))[0].x


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "dtype"),
    [("digits_mlp", np.float32), ("digits_cnn", np.float64), ("digits_resnet", np.float32)],
)
def test_workers_match_one_worker_with_all_samples(name, dtype):
    objective = problem(name, WORKERS, seed=1, dtype=dtype, batch=4)
    x, out = objective.start(), objective.start()
    for clock in range(CLOCKS):
        batches = [objective.batch(worker, clock) for worker in range(WORKERS)]
        joined = Batch(np.concatenate([each.rows for each in batches]), 1 / (4 * WORKERS))
        for _ in objective.gradient(x, joined, out):
            pass
        x -= dtype(0.5) * out
    found = trained(objective)
    assert np.allclose(found, x, rtol=0, atol=1e-13 if dtype == np.float64 else 1e-5)
    assert np.array_equal(found, trained(objective, "whole")), "a schedule changes no number"


@pytest.mark.slow
def test_model_trains_on_a_device():
    objective = problem("digits_resnet", 2, zeta2=1.0, lam=0.1)
    there = trained(OnDevice(objective, FakeDevice()))
    assert isinstance(there, FakeArray)
    assert np.array_equal(there.get(), trained(objective))
