"""Parameter-server trials as mpiddl runs: forced arrival orders, and the delays they imply."""

from dataclasses import replace
from math import inf

import numpy as np
import pytest

from bench.harness.jobs import Job
from bench.verify import server
from bench.verify.runs import build, to_trajectory
from bench.verify.selection import library_trials, shortened
from mpiddl.architecture.server_update import AsyncServer
from mpiddl.errors import ConfigurationError
from tests.bench.verify.simulated_trials import failed, first, library_result
from theory.testbed import algorithms
from theory.testbed.recursions.events import SPEED_MODELS

SPECS = {
    i: shortened(spec)
    for i, spec in library_trials().items()
    if spec.algorithm == algorithms.Server()
}


def make(simulated, spec, seeds):
    jobs = [Job((0, seed), build(spec, seed), traced=True) for seed in range(seeds)]
    found = simulated(jobs)
    return [found[0, seed] for seed in range(seeds)]


@pytest.mark.parametrize(("rounds_early", "check"), [(1, "schedule"), (-1, "finished")])
@pytest.mark.parametrize(
    "index", [first(staleness=1), first(algorithm=algorithms.SSPRounds(), staleness=1)]
)
def test_a_server_that_replies_early_or_late_is_detected(monkeypatch, index, rounds_early, check):
    """The forced order hides neither. A late reply deadlocks, which the simulator reports."""
    release = AsyncServer._release_workers

    def release_at_the_wrong_time(self, candidates):
        self.slowest_count += rounds_early
        release(self, candidates)
        self.slowest_count -= rounds_early

    assert library_result(index).ok
    monkeypatch.setattr(AsyncServer, "_release_workers", release_at_the_wrong_time)
    assert failed(library_result(index))[0] == check


@pytest.mark.sampled
@pytest.mark.parametrize("staleness", [1, 3, inf])
@pytest.mark.parametrize("speeds", ["random", "slow"])
def test_the_forced_order_is_the_one_that_the_speeds_produce(simulated, staleness, speeds):
    spec = replace(next(iter(SPECS.values())), staleness=staleness, speeds=speeds)
    durations = SPEED_MODELS[speeds](spec.n, 0)
    run = replace(
        build(spec, 0),
        replay_order=None,
        compute_seconds=lambda worker, step: server.TIME_UNIT * durations(worker, step),
    )
    (outcome,) = simulated([Job(0, run)]).values()
    assert server.wrong_pushes(server.arrivals(spec, 0), outcome) == 0


def test_workers_read_delayed_server_models(simulated):
    spec = next(iter(SPECS.values()))
    recorded = to_trajectory(spec, make(simulated, spec, seeds=2))
    assert recorded.query_points.shape == recorded.gradients.shape == (2, spec.T, 1, 10)
    assert recorded.virtual_iterates.shape == (2, spec.T + 1, 10)
    read = np.arange(spec.T) - recorded.delays
    then = np.take_along_axis(recorded.virtual_iterates, read[:, :, None], axis=1)
    np.testing.assert_array_equal(recorded.query_points[:, :, 0], then)
    assert not np.array_equal(recorded.query_points[:, :, 0], recorded.virtual_iterates[:, :-1]), (
        "delays are not all 0"
    )


def test_steps_must_divide_evenly_among_workers():
    spec = replace(next(iter(SPECS.values())), n=7)
    with pytest.raises(ConfigurationError, match="divided evenly"):
        build(spec, 0)


def test_a_server_trial_needs_staleness():
    with pytest.raises(ConfigurationError, match="at least 1"):
        build(replace(next(iter(SPECS.values())), staleness=0), 0)
