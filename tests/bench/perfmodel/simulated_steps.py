"""Random questions on scale models, and the step time of a method in the library's simulator."""

import warnings
from dataclasses import replace
from functools import partial
from math import isqrt

import numpy as np

from bench.harness.schedules.scale_model import TimedQuadratic, scale_model
from bench.perfmodel.cluster import Cluster
from bench.perfmodel.methods import Scenario, candidate_compressors
from bench.perfmodel.models import MODELS, workload
from bench.perfmodel.workload import Layer
from mpiddl.comm.simulated import Network, Simulator
from mpiddl.stragglers import parse
from mpiddl.train import Run, rank_program
from mpiddl.variant import Variant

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


def simulated_seconds(setting, method):
    """Return the workers' mean time per step after the warm-up."""
    model = setting.workload
    workers = setting.cluster.workers
    warm_up = WARM_UP_ROUNDS if method.period == 1 else 1
    simulator = Simulator(workers + method.servers, setting.cluster.link)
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
