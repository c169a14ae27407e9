"""The time of a synchronous row's round on equal workers, from `theory.communication`."""

import numpy as np

from bench.commands.run.fastest.setting import Cluster, Trial
from bench.harness.predict import formula_parameters, payload_size
from mpiddl.architecture.neighbours import GraphArchitecture
from theory.communication.cost import ALLREDUCE, Cost, gossip, scatter_allgather
from theory.communication.shards import shards_of
from theory.communication.wire import factor_entries


def predicted_round_time(trial: Trial, cluster: Cluster) -> float:
    """Return the time of a round's gradients and of its exchange; only for the table's rows."""
    run = trial.run_on(cluster)
    network = cluster.network(run.problem)
    compressor = run.variant.channel.compressor
    kind = str(compressor).partition(":")[0]
    workers = run.problem.workers
    entries = run.problem.layout.size
    shapes = run.problem.layout.layer_shapes(slice(0, entries))
    itemsize = np.dtype(run.problem.dtype).itemsize
    allreduce = ALLREDUCE["halving_doubling"]

    def time(formula: Cost, size: int) -> float:
        cost = formula.at(
            n=workers, b=size, w=itemsize, latency=network.alpha, byte_time=network.beta
        )
        return cost.time

    if isinstance(run.variant.architecture, GraphArchitecture):
        exchange = time(gossip(degree=1), entries)
    elif kind == "identity":
        exchange = time(allreduce, entries)
    elif kind == "powersgd":
        rank = formula_parameters(compressor, itemsize)["rank"]
        exchange = sum(time(allreduce, size) for size in factor_entries(entries, rank, shapes))
    else:
        size_of = payload_size(compressor, itemsize)
        sizes = [size_of(shard.size) for shard in shards_of(entries, workers, shapes)]
        exchange = scatter_allgather("bruck", workers, sizes, network.alpha, network.beta).time
    return run.variant.sync.period + exchange
