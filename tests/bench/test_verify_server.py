"""Parameter-server trials as mpiddl runs: stages, delays and the predicted arrival order."""

from __future__ import annotations

from dataclasses import replace
from math import inf

import numpy as np
import pytest

from bench.commands.verify import _judge, _specs
from bench.commands.verify.runs import build, to_trajectory
from bench.harness.jobs import Job
from mpiddl.errors import ConfigurationError
from mpiddl.event_log import EVENT_FIELDS
from tests.bench.test_verify import covering_trials
from theory.dynamics.delayed import arrival_schedules
from theory.empirical.suite import TRIALS

SPECS = {index: spec for index, (spec, _) in _specs().items() if spec.staleness is not None}
SEEDS = 4


def make(simulated, spec, seeds=SEEDS):
    jobs = [Job((0, seed), build(spec, seed), traced=True) for seed in range(seeds)]
    found = simulated(jobs)
    return [found[0, seed] for seed in range(seeds)]


@pytest.mark.sampled(most=5)
@pytest.mark.parametrize(
    "index", [*covering_trials(SPECS)], ids=lambda i: f"{TRIALS[i].theorem}-{i}"
)
def test_a_trial_passes_all_stages_and_a_control_fails_its_own(simulated, index):
    spec = SPECS[index]
    found = dict(zip(((index, seed) for seed in range(SEEDS)), make(simulated, spec), strict=True))
    (tried,) = _judge({index: (spec, SEEDS)}, found)
    assert tried.ok, tried.checks
    names = [stage.name for stage in tried.checks]
    assert names[:3] == ["conditions", "identity", "views" if spec.sqrt_schedule else "reads"]


@pytest.mark.sampled(most=2)
@pytest.mark.parametrize("staleness", [1, 3, inf])
@pytest.mark.parametrize("pace", ["random", "slow"])
def test_the_arrival_order_matches_the_theory(simulated, staleness, pace):
    """Compared until the first worker finishes, since in the theory it would continue."""
    trial = replace(
        TRIALS[next(iter(SPECS))].with_fault(), staleness=staleness, speeds=pace, seeds=1
    )
    spec = replace(SPECS[next(iter(SPECS))], n=trial.n, staleness=staleness, speeds=pace)
    (run,), (plan,) = make(simulated, spec, seeds=1), arrival_schedules(trial)
    worker, clock, delay = (
        run.event_log[:, EVENT_FIELDS.index(x)] for x in ("worker", "clock", "delay")
    )
    known = int(np.argmax(clock == clock.max()))
    assert known > spec.T / 10
    np.testing.assert_array_equal(worker[:known], plan.worker[:known])
    np.testing.assert_array_equal(delay[:known], plan.delays[:known])


def test_workers_read_delayed_server_models(simulated):
    index, spec = next(iter(SPECS.items()))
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
