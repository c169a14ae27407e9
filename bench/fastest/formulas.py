"""The time of a synchronous row's round on equal workers, from `theory.communication`."""

import numpy as np

from bench.fastest.setting import PROBLEM, Cluster, Trial
from bench.harness.predict import formula_parameters, payload_size
from mpiddl.architecture.allreduce import AllReduce
from theory.communication.cost import ALLGATHER, ALLREDUCE, Cost, gossip, scatter_allgather
from theory.communication.shards import shards_of
from theory.communication.wire import factor_entries


def predicted_round_time(trial: Trial, cluster: Cluster) -> float | None:
    """Return the time of a round's gradients and of its exchange, for a row with equal rounds.

    Returns None for a user's problem, which may be so small that headers and empty shards matter.
    """
    if trial.setting.source != PROBLEM:
        return None

    run = trial.run_on(cluster)
    network = cluster.network(run.problem)
    architecture = run.variant.architecture
    compressor = run.variant.channel.compressor
    kind = str(compressor).partition(":")[0]
    workers = run.problem.workers
    entries = run.problem.layout.size
    shapes = run.problem.layout.layer_shapes(slice(0, entries))
    itemsize = np.dtype(run.problem.dtype).itemsize

    def time(formula: Cost, size: int, width: int = itemsize) -> float:
        cost = formula.at(n=workers, b=size, w=width, latency=network.alpha, byte_time=network.beta)
        return cost.time

    if not isinstance(architecture, AllReduce):
        exchange = time(gossip(degree=1), entries)
    elif kind == "identity":
        exchange = time(ALLREDUCE[architecture.collective], entries)
    elif kind == "powersgd":
        rank = formula_parameters(compressor, itemsize)["rank"]
        factors = factor_entries(entries, rank, shapes)
        exchange = sum(time(ALLREDUCE[architecture.collective], size) for size in factors)
    elif architecture.reduce == "auto":  # which takes shards for this problem
        size_of = payload_size(compressor, itemsize)
        sizes = [size_of(shard.size) for shard in shards_of(entries, workers, shapes)]
        cost = scatter_allgather(architecture.gather, workers, sizes, network.alpha, network.beta)
        exchange = cost.time
    else:
        payload_bytes = payload_size(compressor, itemsize)(entries)
        exchange = time(ALLGATHER[architecture.gather], payload_bytes, width=1)
    return run.variant.sync.period + exchange
