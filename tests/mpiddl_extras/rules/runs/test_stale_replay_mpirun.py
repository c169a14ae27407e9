"""Stale rules repeat real runs with one server, given their recorded delays.

The rule has one worker. A round is one update of the server, with the batch of its sender.
"""

import json
from dataclasses import replace
from functools import partial
from itertools import islice

import numpy as np
import pytest

import mpiddl
from mpiddl.rules import dc_asgd, stale_sgd
from mpiddl_extras.rules.runs.setting import Setting
from mpiddl_extras.rules.runtime.execution import UserRule, run_directly
from mpiddl_extras.rules.runtime.staleness import repeated_delays
from tests.launcher import launch

pytestmark = pytest.mark.slow

N = 3
LR = 0.3
RULES = {
    "ssp:1 / ps:servers=1": stale_sgd,
    "ssp:3 / ps:servers=1": stale_sgd,
    "asp / ps:servers=1": stale_sgd,
    "asp / dc_asgd:servers=1,lam=0.04": dc_asgd,
}
DRIVER = f"""
import json, sys
from mpi4py import MPI
import mpiddl

problem = mpiddl.problem("breast_cancer", {N}, sharding="replicated", batch=4)
for variant in sys.argv[1:]:
    result = mpiddl.run(mpiddl.Run(variant + " / sgd:{LR}", problem, rounds=20, curve=False))
    models = MPI.COMM_WORLD.gather(None if result.x is None else result.x.tolist())
    if models:
        print(json.dumps([result.events.tolist(), models]))
"""


@pytest.fixture(scope="module")
def runs():
    job = launch(N + 1, ["-m", "mpi4py", "-c", DRIVER, *RULES])
    assert job.code == 0, job.all
    return dict(zip(RULES, map(json.loads, job.out.splitlines()), strict=True))


@pytest.mark.parametrize("variant", RULES)
def test_the_recorded_delays_give_the_servers_model_and_a_constant_one_does_not(runs, variant):
    events, models = runs[variant]
    _, _, _, senders, clocks, delays, *_ = zip(*(row for row in events if row[0] == 0), strict=True)
    problem = mpiddl.problem("breast_cancer", N, sharding="replicated", batch=4)
    real = Setting(problem, LR).workload
    rule = UserRule(partial(RULES[variant], delay=max(delays)), None, None)

    def gradients(rank, update, points):
        return real.gradients(senders[update], clocks[update], points)

    def distance(period):
        workload = replace(real, n=1, gradients=gradients, delays=repeated_delays(period))
        *_, last = islice(run_directly(rule, workload, LR / N), len(delays))
        return np.abs(last.models - models[senders[-1]]).max()  # who has pulled the final model

    assert distance(delays) < 1e-13
    assert distance([0]) > 1e-6
    if variant.startswith("ssp"):
        assert max(delays) <= (N - 1) * (2 * mpiddl.Variant.parse(variant).sync.staleness + 1)
