"""The predicted steps of all-reduce in groups."""

import random
from dataclasses import replace

import pytest

from bench.perfmodel.cluster import BUSES, Bus
from mpiddl.comm.placement import group_by_host
from mpiddl.comm.simulated import SimulatedCommunicator
from mpiddl_extras import ladder
from mpiddl_extras.planning.advise.answer import launch_variant
from mpiddl_extras.planning.model import collectives, half_sum
from mpiddl_extras.planning.model.methods import ROUGH_ERROR, methods
from mpiddl_extras.planning.model.ranking import Goal, rank_methods
from mpiddl_extras.planning.model.rungs import rank_rungs
from tests.mpiddl_extras.planning.model.simulated_steps import random_setting, simulated_seconds
from tests.sampling import sweep


@pytest.fixture
def on_nodes(monkeypatch):
    def setting_of(seed, nodes, gpus, bus_over_link=20):
        setting = random_setting(random.Random(seed))
        speed = bus_over_link * 1e-9 / setting.cluster.link.beta
        monkeypatch.setitem(BUSES, "scaled", Bus(1e6, speed, "as slow as the scale model needs"))
        cluster = replace(setting.cluster, nodes=nodes, gpus=gpus, bus="scaled")
        return replace(setting, cluster=cluster)

    return setting_of


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(sweep(quick=2, full=10)))
def test_a_grouped_step_takes_its_predicted_time(on_nodes, seed):
    rng = random.Random(f"groups {seed}")
    setting = on_nodes(seed, rng.randint(2, 4), rng.choice([2, 3, 4, 8]), 10 ** rng.uniform(0, 2))
    grouped = [one for one in methods(setting) if one.group > 1 and one.period <= 4]
    other = rng.choice([one for one in grouped if not one.rough])

    for method in next(rank_rungs(setting)).method, other:
        simulated = simulated_seconds(setting, method)
        assert method.seconds == pytest.approx(simulated, rel=ROUGH_ERROR), method.text


@pytest.mark.slow
def test_a_model_without_the_messages_within_groups_is_noticed(on_nodes, monkeypatch):
    setting = on_nodes(0, nodes=2, gpus=4, bus_over_link=1)
    right = next(rank_rungs(setting)).method
    monkeypatch.setattr(collectives, "tree_levels", lambda ranks: 0)
    wrong = next(rank_rungs(setting)).method

    simulated = pytest.approx(simulated_seconds(setting, right), rel=ROUGH_ERROR)
    assert right.seconds == simulated
    assert wrong.seconds != simulated


@pytest.mark.slow
def test_the_dense_rival_also_uses_bus_and_link_at_once(on_nodes):
    setting = on_nodes(2, nodes=2, gpus=4, bus_over_link=3)
    dense = methods(setting, {("allreduce", "identity")})
    method = next(one for one in dense if "torus" in one.text and one.schedule.endswith("KB"))
    assert method.seconds == pytest.approx(simulated_seconds(setting, method), rel=ROUGH_ERROR)


def test_a_group_has_the_bound_of_one_worker_with_less_noise(on_nodes):
    only = {("allreduce", "ef+sign")}
    rows = rank_methods(on_nodes(0, nodes=3, gpus=4), Goal(0.01, noise=8), only)
    single = rank_methods(on_nodes(0, nodes=3, gpus=1), Goal(0.01, noise=2), only)

    grouped = {row.method.sync: row.steps for row in rows if row.method.group == 4}
    assert grouped == {row.method.sync: row.steps for row in single if row.method.period == 1}
    assert grouped.keys() == {"bsp", "ssp:1"}


@pytest.mark.parametrize(("nodes", "gpus"), [(2, 8), (5, 3), (4, 1)])
def test_a_short_name_runs_the_form_that_was_timed(on_nodes, nodes, gpus):
    group = group_by_host([rank // gpus for rank in range(nodes * gpus)])
    rungs = {launch_variant(row): row.method for row in rank_rungs(on_nodes(0, nodes, gpus))}

    int8 = rungs.pop("int8")
    assert int8.text.startswith(ladder.in_groups(group))
    assert int8.group == group
    assert {method.group for method in rungs.values()} == {1}


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "gpus"), [(4, 1), (3, 1), (2, 4), (3, 2), (1, 4), (1, 3)])
def test_a_sum_in_16_bits_takes_its_predicted_time(on_nodes, nodes, gpus, monkeypatch):
    hosts = [rank // gpus for rank in range(nodes * gpus)]
    monkeypatch.setattr(SimulatedCommunicator, "hosts", hosts, raising=False)
    setting = on_nodes(0, nodes, gpus, bus_over_link=4)
    method = half_sum.half_sum_method(setting)
    assert method.group == group_by_host(hosts)

    simulated = pytest.approx(simulated_seconds(setting, method), rel=ROUGH_ERROR)
    assert method.seconds == simulated
    monkeypatch.setattr(half_sum, "FP16", replace(half_sum.FP16, ratio=1.0))
    assert half_sum.half_sum_method(setting).seconds != simulated
