"""Predict the step of `launch --variant fp16`, which sums in 16 bits; `bf16` sends the same bytes.

On several nodes, each is a group that averages in float32. Its leader takes part in two
all-reduces: one of a common exponent, and one of half the gradient's bytes.
"""

from dataclasses import replace

import numpy as np

from bench.perfmodel.cluster import Cluster
from bench.perfmodel.step import CostFunction
from mpiddl_extras.planning.model.collectives import (
    auto_cost,
    grouped_cost,
    halving_doubling_cost,
    leaders_of,
)
from mpiddl_extras.planning.model.methods import (
    CompressorCost,
    ExchangeCost,
    Method,
    Scenario,
    predict_methods,
)
from mpiddl_extras.planning.model.schedules import DEFAULT_SCHEDULE

# Encoding finds the largest entry, scales and converts. The times are with PyTorch's conversions.
FP16 = CompressorCost("fp16", ratio=0.5, encode=2.0, decode=1.4)


def half_sum_method(setting: Scenario) -> Method:
    """Return the variant that the name `fp16` stands for, with its step time."""
    cluster = setting.cluster
    group = cluster.gpus if cluster.nodes > 1 else 1
    option = f",group={group}" if group > 1 else ""
    exchange = ExchangeCost(
        architecture_name="allreduce",
        text=f"allreduce:auto,reduce=sum{option}",
        channel=FP16.text,
        idle_cost=_exchange_cost(cluster),
        busy_cost=_exchange_cost(replace(cluster, gpus_busy=True)),
        group=group,
    )
    return next(predict_methods(setting, exchange, FP16, DEFAULT_SCHEDULE))


def _exchange_cost(cluster: Cluster) -> CostFunction:
    """Return the time of an exchange by the size of the float32 vector."""
    if cluster.nodes == 1:
        on_bus = Cluster(cluster.name, cluster.intra_node, nodes=cluster.gpus)
        return _two_allreduces(halving_doubling_cost(on_bus))
    if cluster.gpus == 1:
        return _two_allreduces(auto_cost(cluster))
    return grouped_cost(cluster, _two_allreduces(auto_cost(leaders_of(cluster))))


def _two_allreduces(allreduce: CostFunction) -> CostFunction:
    return lambda size: allreduce(np.zeros_like(size)) + allreduce(FP16.ratio * size)
