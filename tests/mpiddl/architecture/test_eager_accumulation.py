"""Eager-SGD with accumulate=yes: late workers continue, and every update still counts once."""

from dataclasses import replace

import numpy as np
import pytest

from mpiddl.architecture.eager import RoundStarter
from mpiddl.comm.simulated import Network
from mpiddl.errors import ConfigurationError, Deadlock
from mpiddl.event_log import replay_order_of
from mpiddl.train import simulate
from tests.mpiddl.architecture.test_stale_allreduce import (
    choices,
    early,
    job,
    local_update,
    models,
    same,
)
from tests.mpiddl.delivery_orders import note_order
from tests.sampling import sweep

SLOW_LINK = Network(alpha=0.05, beta=0)
CLOCKS = 8


def accumulating(quorum, n, seed, rest="identity / whole"):
    line = f"asp / allreduce:quorum={quorum},accumulate=yes / {rest}"
    return job(line, n, CLOCKS, seed, rounds_per_worker=early(n, CLOCKS) if seed % 2 else None)


@pytest.mark.parametrize("quorum", ["solo", "majority"])
def test_each_update_is_applied_once_from_the_model_that_its_worker_read(quorum):
    n = 5
    run = accumulating(quorum, n, seed=3)
    results = simulate(run, SLOW_LINK)
    ((sent, read),) = choices(results[0].events, run)

    x = [run.problem.start()]
    for before, after in zip(sent, sent[1:], strict=False):
        updates = [
            local_update(run.problem, x[[0, *read[i]][clock]], i, clock, 1)
            for i in range(n)
            for clock in range(before[i], after[i])
        ]
        x.append(x[-1] - sum(updates) / n)

    assert np.diff(sent, axis=0).max() > 1  # some round took a sum
    assert tuple(sent[-1]) == run.worker_rounds
    assert np.allclose(models(results), x[-1], rtol=0, atol=1e-14)


@pytest.mark.slow
def test_any_delivery_order_ends_with_equal_models_and_replays():
    for seed in range(sweep(quick=8, full=200)):
        rng = np.random.default_rng(seed)
        n = int(rng.integers(1, 7))
        channel = rng.choice(["identity", "ef+topk:0.4"])
        schedule = rng.choice(["whole", "layerwise"])
        run = accumulating(rng.integers(1, n + 1), n, seed, f"{channel} / {schedule}")
        with note_order(n, seed):
            results = simulate(run, SLOW_LINK, shuffle=seed)
            assert (models(results) == results[0].x).all()
            same(results, simulate(replace(run, replay_order=replay_order_of(results[0].events))))


def test_it_deadlocks_if_a_late_last_update_starts_no_round(monkeypatch):
    def is_on_time(self, worker):
        return self.pushes[worker] > self.counts[worker] and self.rounds_read[worker] == self.rounds

    monkeypatch.setattr(RoundStarter, "_needs_round", is_on_time)
    run = job("asp / allreduce:quorum=solo,accumulate=yes / identity / whole", 3, clocks=1)
    with pytest.raises(Deadlock):
        simulate(run, SLOW_LINK)


@pytest.mark.parametrize("cell", ["bsp / allreduce:", "ssp:2 / allreduce:quorum=solo,"])
def test_a_staleness_bound_is_refused(cell):
    with pytest.raises(ConfigurationError, match="holds late updates back"):
        simulate(job(f"{cell}accumulate=yes / identity / whole", 3))
