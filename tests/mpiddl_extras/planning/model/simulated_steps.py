"""Random questions on scale models, and the step time of a method in the library's simulator."""

import warnings
from dataclasses import replace
from functools import partial
from math import isqrt
from unittest.mock import patch

import numpy as np

from bench.perfmodel.cluster import Cluster
from bench.perfmodel.models import MODELS, workload
from bench.perfmodel.workload import Layer
from bench.schedules.scale_model import TimedQuadratic, scale_model
from mpiddl.comm.fabric import ZERO_COST_NETWORK, Fabric
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.stragglers import parse
from mpiddl.train import Run, rank_program
from mpiddl.variant import Variant
from mpiddl_extras.planning.model.methods import Scenario, candidate_compressors

LAYERS = 24  # at most, to keep the simulations short
ENTRIES = 200_000  # enough that the headers of compressed messages do not matter
WARM_UP_ROUNDS = 3  # priority finds its order; the two dense rounds of `powersgd` end on all ranks


def random_setting(rng):
    """Return a scale model with square layers, on a link that needs 0.3 to 100 steps for it."""
    real = workload(rng.choice(list(MODELS)))
    nodes = rng.choice([2, 3, 4, 5, 6, 8])
    model = scale_model(real, 4 * ENTRIES / real.bytes, shards=nodes)
    layers = []
    for group in np.array_split(np.arange(len(model.layers)), min(LAYERS, len(model.layers))):
        side = isqrt(int(model.layer_sizes[group].sum())) + 1
        layers.append(Layer(str(group[0]), (side, side), model.time_fractions[group].sum()))
    model = replace(model, layers=layers)

    alpha = 10 ** rng.uniform(-6, -3.3)
    beta = 10 ** rng.uniform(-0.5, 2) * model.seconds / (2 * model.bytes)
    cluster = Cluster(
        "", Network(alpha, beta, 0.0), nodes=nodes
    )  # encoding takes no simulated time
    compressors = tuple(candidate_compressors(model.layout))
    workers = rng.choice(["constant:{}", "constant:{}", "slow:{},factor=3"]).format(model.seconds)
    return Scenario(model, cluster, compressors, parse(workers, 0).model)


class NodeFabric(Fabric):
    """A network in which each rank has ports on its node's bus, and each node has one link."""

    def __init__(self, cluster, size, *options):
        super().__init__(size + cluster.nodes, *options)
        self.cluster = cluster

    def post(self, envelope, operation, network):
        source, dest, tag, bucket = envelope
        links = [self.cluster.workers + rank // self.cluster.gpus for rank in (source, dest)]
        if links[0] != links[1]:
            envelope = (*links, tag, f"{bucket}, {source} to {dest}")
        elif network is not ZERO_COST_NETWORK:
            network = self.cluster.intra_node
        super().post(envelope, operation, network)


def simulated_seconds(setting, method):
    """Return the workers' mean time per step after the warm-up."""
    model = setting.workload
    workers = setting.cluster.workers
    warm_up = WARM_UP_ROUNDS if method.period == 1 else 1
    fabric = partial(NodeFabric, setting.cluster) if setting.cluster.gpus > 1 else Fabric
    with patch("mpiddl.comm.simulated.Fabric", fabric):
        simulator = Simulator(workers + method.servers, setting.cluster.link, batched=False)
    problem = TimedQuadratic(workers, model.layout, lambda: simulator.now)
    job = Run(
        Variant.parse(f"{method.text} / sgd:0.01"),
        problem,
        rounds=warm_up + 2,  # a round is timed until the same point of the next
        curve=False,
        compute_seconds=parse(str(setting.stragglers), 0),
        layer_costs=tuple(model.time_fractions.tolist()),
    )
    with warnings.catch_warnings(action="ignore"):  # some methods converge badly or save no bytes
        simulator.run(partial(rank_program, job))
    round_ends = np.array(problem.backward_ends)[:, method.period - 1 :: method.period]
    return float(np.diff(round_ends[:, warm_up:]).mean()) / method.period
