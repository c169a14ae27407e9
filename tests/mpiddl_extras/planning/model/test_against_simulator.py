"""The step times of `advise` are those of the library, unless they are marked as rough."""

import random
import re
from dataclasses import replace

import pytest

from bench.perfmodel.cluster import Cluster
from mpiddl.comm.simulated import Network
from mpiddl_extras.planning.model import methods as cost_model
from mpiddl_extras.planning.model.collectives import AffineCost
from mpiddl_extras.planning.model.methods import ROUGH_ERROR, methods
from mpiddl_extras.planning.model.rungs import rank_rungs
from tests.mpiddl_extras.planning.model.simulated_steps import random_setting, simulated_seconds
from tests.sampling import sweep

pytestmark = pytest.mark.slow

KINDS = [
    *(
        rf"{sync} / {architecture} / {channel}"
        for sync in ("bsp", "local:4")
        for architecture in (r"allreduce\S*", r"ps\S*", r"gossip\S*")
        for channel in ("identity", "(?!identity)")
    ),
    "bsp / ps:servers.* identity .*split",
    "bsp / allreduce.*partitioned",
    r"bsp .*ef\+powersgd.*KB",
    "bsp / allreduce:auto / int8",
    "bsp .*after:2",
    "local:8",
]


def error(setting, method):
    return abs(method.seconds / simulated_seconds(setting, method) - 1)


@pytest.mark.parametrize("seed", range(sweep(quick=1, full=8)))
@pytest.mark.parametrize("kind", KINDS)
def test_a_step_takes_its_predicted_time(kind, seed):
    rng = random.Random(f"{kind} {seed}")
    for _ in range(10):  # in some settings, a whole kind is rough
        setting = random_setting(rng)
        rows = [*methods(setting), *(row.method for row in rank_rungs(setting))]
        if rows := [row for row in rows if re.match(kind, row.text) and not row.rough]:
            break
    method = rng.choice(rows)
    assert error(setting, method) <= ROUGH_ERROR == 0.15, method.text


def test_servers_that_do_not_overlap_pushes_and_pulls_are_noticed(monkeypatch):
    cluster = Cluster("", Network(1e-5, 1e-5, 0.0), nodes=2)
    setting = replace(random_setting(random.Random(0)), cluster=cluster)

    def served():
        rows = methods(setting, {("ps", "identity")})
        return next(row for row in rows if row.servers and "split" in row.schedule)

    assert error(setting, served()) <= ROUGH_ERROR
    monkeypatch.setattr(cost_model, "PipelinedCost", lambda stages: sum(stages, AffineCost()))
    assert error(setting, served()) > ROUGH_ERROR
