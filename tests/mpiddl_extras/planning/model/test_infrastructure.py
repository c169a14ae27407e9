"""Cluster files, and closed forms for the time of collectives."""

from dataclasses import replace

import numpy as np
import pytest

from bench.perfmodel.cluster import (
    BUS_LATENCY,
    BUSES,
    BCube,
    Cluster,
    FatTree,
    Torus,
    bundled_clusters,
    named_network,
    read,
)
from bench.perfmodel.models import workload
from bench.perfmodel.step import predict_step
from mpiddl.comm.collectives import allgathers, parse_allreduce
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.errors import ConfigurationError
from mpiddl.schedule import schedules
from mpiddl_extras.planning.model.collectives import allgather_cost, allreduce_costs, server_cost
from mpiddl_extras.planning.model.transfers import SerialTransfers
from mpiddl_extras.planning.survey.table import CALIBRATION
from mpiddl_extras.planning.survey.table import read as calibration
from theory.communication.cost import parameter_server

NET = Network(2e-5, 8e-10, 1e-10)
ENTRIES = 20160  # whole blocks for up to 10 ranks, and halves of halves
A_STEP = 1.2 * (NET.alpha + NET.beta * 2 * ENTRIES)  # time to send and add half a vector


def simulated(name: str, ranks: int, net: Network = NET, entries: int = ENTRIES) -> float:
    world = Simulator(ranks, net)
    if name == "gathered":
        ways = [np.zeros((ranks, 4 * entries), np.uint8) for _ in range(ranks)]
        world.run(lambda comm, _: allgathers["ring"](comm, ways[comm.rank][0], ways[comm.rank]))
    else:
        vectors = [np.zeros(entries, np.float32) for _ in range(ranks)]
        world.run(lambda comm, _: parse_allreduce(name)(comm, vectors[comm.rank]))
    return world.now


@pytest.mark.parametrize("ranks", [1, 2, 3, 5, 8, 10])
def test_collective_times_match_the_simulator(ranks):
    cluster = Cluster("flat", NET, nodes=ranks)
    for name, seconds in allreduce_costs(cluster).items():
        known = simulated(name, ranks)
        about = A_STEP if name == "double_tree" else 1e-12
        assert float(seconds(np.array(4.0 * ENTRIES))) == pytest.approx(known, abs=about), name
    predicted = allgather_cost(cluster)
    slope = (simulated("gathered", ranks) - simulated("gathered", ranks, entries=0)) / ENTRIES / 4
    assert predicted.per_byte == pytest.approx(slope)
    assert predicted.latency <= simulated("gathered", ranks, entries=0) + 1e-12


def test_hierarchical_times_match_the_simulator():
    """The simulator covers only identical links and one NIC per GPU."""
    net = Network(BUS_LATENCY, 1e-9 / BUSES["pcie3"].pcie, 1e-10)
    for nodes in (2, 3, 4):
        cluster = Cluster("", net, nodes=nodes, gpus=4, bus="pcie3", nics=4, gpudirect=True)
        for name, seconds in allreduce_costs(cluster).items():
            if ":" in name:
                known = simulated(name, 4 * nodes, net, 4 * ENTRIES)
                assert float(seconds(np.array(16.0 * ENTRIES))) == pytest.approx(known), name


def test_server_times_match_the_theory():
    for servers in (0, 4):
        cost = parameter_server(servers or None).at(
            n=8, b=ENTRIES, w=4, latency=NET.alpha, byte_time=NET.beta
        )
        predicted = server_cost(Cluster("", NET), servers)(np.array(4.0 * ENTRIES))
        assert float(predicted) == pytest.approx(cost.time)


def test_only_distant_nodes_contend_for_the_fabric():
    narrow, torus = FatTree(8, 4), Torus(2)
    assert [narrow.pairwise_congestion(d, 64) for d in (1, 4, 8, 32)] == [1, 1, 4, 4]
    assert [torus.pairwise_congestion(d, 256) for d in (1, 2, 4, 8, 16, 128)] == [1, 2, 4, 4, 1, 4]
    assert (
        narrow.all_to_all_congestion(8),
        narrow.all_to_all_congestion(64),
        torus.all_to_all_congestion(16),
        torus.all_to_all_congestion(1024),
    ) == (*(1, 3.5, 1, 4),)
    assert (
        BCube().all_to_all_congestion(1024)
        == FatTree().all_to_all_congestion(1024)
        == BCube().pairwise_congestion(512, 1024)
        == 1
    )
    wide = Cluster("", NET, nodes=64)
    slopes = {
        name: line.per_byte / allreduce_costs(wide)[name].per_byte
        for name, line in allreduce_costs(replace(wide, fabric=narrow)).items()
        if name != "double_tree"
    }
    assert slopes["ring"] == slopes["torus"] == 1 < slopes["halving_doubling"] < 2
    assert slopes["recursive_doubling"] > 2


def test_bandwidth_depends_on_bus_gpudirect_and_nics():
    plain = Cluster("", Network(1e-6, 8e-11), gpus=4, bus="pcie3")
    once = 1e-9 / BUSES["pcie3"].pcie
    assert plain.inter_node.beta == plain.intra_node.beta == pytest.approx(2 * once)
    direct = replace(plain, gpudirect=True)
    assert direct.inter_node.beta == pytest.approx(once)
    assert replace(direct, nics=2).inter_node.beta == pytest.approx(once / 2)
    assert replace(direct, gpus_busy=True).inter_node.beta == pytest.approx(2 * once)
    linked = replace(plain, bus="nvlink2")
    assert linked.intra_node.beta < once / 10
    assert replace(linked, gpus_busy=True).intra_node == linked.intra_node


def test_shipped_clusters_are_valid_network_presets():
    assert len(bundled_clusters()) >= 5
    for name, path in bundled_clusters().items():
        assert path.read_text().startswith("# "), "the first line is what list prints"
        cluster = read(path)
        assert cluster.name == name
        assert named_network(name).network == cluster.inter_node
        assert cluster.workers == cluster.nodes * cluster.gpus


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("gbit = 10", 'set protocol = "tcp" and gbit = 10'),
        ('alpha = 1\nprotocol = "tcp"\ngbit = 1', "or alpha = SECONDS"),
        ('protocol = "tpc"\ngbit = 10', "did you mean 'tcp'"),
        ('protocol = "tcp"\ngbit = 0', "must be positive"),
        ("alpha = 1\nbeta = 1\ngpu = 4", "did you mean 'gpus'"),
        ("alpha = 1\nbeta = 1\ngpus = 4", 'set bus = "pcie3"'),
        ("alpha = 1\nbeta = 1\nnodes = 0", "at least 1"),
        ("alpha = 1\nbeta = 1\nnics = 1.5", "an integer"),
        ("alpha = 1\nbeta = 1\ngpudirect = 1", "true or false"),
        ('alpha = 1\nbeta = 1\nbus = "pcie9"', "did you mean 'pcie"),
        ("alpha = 1\nbeta = 1\ndimensions = 3", 'fabric = "torus"'),
        ('alpha = 1\nbeta = 1\nfabric = "torus"\ndimensions = 0', "dimensions = 2"),
        ("alpha = 1\nbeta = 1\nrack = 4\noversubscription = 8", "between 1 and the rack size"),
    ],
)
def test_a_wrong_file_is_refused_with_a_remedy(text, remedy, tmp_path):
    path = tmp_path / "odd.toml"
    path.write_text(text)
    with pytest.raises(ConfigurationError, match="odd.toml") as refused:
        read(path)
    assert remedy in str(refused.value)


def test_the_survey_clusters_match_its_measurements():
    """Rings of 4 and 8 GPUs, whole and layerwise, predicted from hardware types alone."""
    errors = []
    for row in calibration(CALIBRATION).values():
        name = {"10GbE-TCP": "v100-10gbe", "100GbIB-RDMA": "v100-ib100"}.get(row.network)
        schedule = {"BSP-A2A": "whole", "WFBP-A2A": "layerwise"}.get(row.method)
        if name is None or schedule is None or row.gpus == 1:
            continue
        cluster = replace(read(bundled_clusters()[name]), nodes=row.gpus // 4)
        idle, busy = (
            allreduce_costs(replace(cluster, gpus_busy=computing))["ring"]
            for computing in (False, True)
        )
        model = workload(row.model.lower().replace("-5", "5").replace("-", "_"))
        plan = schedules.parse(schedule).plan(model.layout, 4)
        errors.append(
            predict_step(model, plan, SerialTransfers(idle, busy)).seconds / row.seconds - 1
        )
    assert len(errors) == 24
    assert np.median(np.abs(errors)) < 0.05
    assert np.max(np.abs(errors)) < 0.15
