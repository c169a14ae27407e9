"""Published measurements beside the predictions of the cost model of `advise`; nothing is fitted.

survey/results.py has the sources of Horovod's and BytePS's figures, and what is assumed for them.

The survey gives 126 throughputs on 4 and 8 GPUs. The model takes the V100's step times, the speed
of PCIe and the cap on TCP from it, so only Horovod's and BytePS's figures test the model. Three of
the survey's series with servers seem mislabelled, and are predicted for 10 Gbit/s. With their
published labels, the servers' error reaches +203 %.

advice.json has the ranges of predicted / published - 1 as `prediction_error`. Its `model_error` is
the error of the model that `survey` fits, on the figures of Horovod and BytePS.
"""

from collections.abc import Iterator

import numpy as np

from bench.perfmodel.cluster import GPU_GAMMA, Cluster, link_costs
from bench.perfmodel.models import workload
from bench.perfmodel.workload import Workload
from mpiddl.stragglers import Constant
from mpiddl_extras.planning.model.collectives import allreduce_costs
from mpiddl_extras.planning.model.methods import IDENTITY, Scenario, exchanges, predict_methods
from mpiddl_extras.planning.survey import results
from mpiddl_extras.planning.survey.fit import INFINIBAND, MODELS, TCP_10G, TCP_100G
from mpiddl_extras.planning.survey.results import PublishedResult
from mpiddl_extras.planning.survey.table import calibration_table, find_mislabelled

HOROVOD_SCHEDULE = "fused:64MB"
BYTEPS_SCHEDULE = "fused:4MB,split=yes"
SURVEY_SCHEDULES = {
    "BSP-A2A": "whole",
    "BSP-PS": "whole",
    "WFBP-A2A": "layerwise",
    "WFBP-PS": BYTEPS_SCHEDULE,
    "ByteScheduler-A2A": "partitioned:4MB,credit=16MB",
    "ByteScheduler-PS": "partitioned:4MB,credit=16MB",
}
SURVEY_LINKS = {TCP_10G: ("tcp", 10), TCP_100G: ("tcp", 100), INFINIBAND: ("infiniband", 100)}


def published_figures() -> list[PublishedResult]:
    """Return every figure with its prediction."""
    return [*_survey(), *_horovod(), *_byteps()]


def _cluster(
    protocol: str, gbit: float, workers: int, gpus: int = 4, bus: str = "pcie3"
) -> Cluster:
    link = link_costs(protocol, gbit, GPU_GAMMA)
    return Cluster("", link, protocol, gbit, nodes=workers // gpus, gpus=gpus, bus=bus)


def _step_seconds(model: Workload, cluster: Cluster, schedule: str, servers: bool = False) -> float:
    """Return the time of a BSP step on a ring, or with a server for each of several nodes."""
    text = f"ps:servers={cluster.nodes}" if servers and cluster.nodes > 1 else "allreduce:ring"
    exchange = next(one for one in exchanges(cluster, IDENTITY) if one.text == text)
    setting = Scenario(model, cluster, (IDENTITY,), Constant(model.seconds))
    return next(predict_methods(setting, exchange, IDENTITY, schedule)).seconds


def _merged_schedule(model: Workload, cluster: Cluster) -> str:
    empty, full = allreduce_costs(cluster)["ring"](np.array([0.0, model.bytes]))
    return f"merged:{model.backward.sum()},alpha={empty},beta={(full - empty) / model.bytes}"


def _survey() -> Iterator[PublishedResult]:
    models = {title: workload(name) for title, name in MODELS.items()}
    table = calibration_table()
    mislabelled = find_mislabelled(table, TCP_10G, TCP_100G)

    for row in table.values():
        if row.gpus == 1:  # these give the models' compute times
            continue
        model = models[row.model]
        ran_on_10gbe = row.network == TCP_100G and (row.model, row.method) in mislabelled
        cluster = _cluster(*SURVEY_LINKS[TCP_10G if ran_on_10gbe else row.network], row.gpus)
        servers = row.method.endswith("-PS")
        schedule = SURVEY_SCHEDULES.get(row.method) or _merged_schedule(model, cluster)
        predicted = row.gpus * row.batch / _step_seconds(model, cluster, schedule, servers)

        system = "the survey's servers" if servers else "the survey's all-reduce"
        label = f"{system}, {row.model}, {row.network}, {row.method}, {row.gpus} GPUs"
        yield PublishedResult(label, "samples/s", row.throughput, predicted)


def _horovod() -> Iterator[PublishedResult]:
    for name, efficiencies in results.HOROVOD_EFFICIENCY.items():
        model = workload(name)
        model = model.with_seconds(model.batch / results.P100_THROUGHPUT[name])
        for gpus, percent in efficiencies.items():
            seconds = _step_seconds(model, _cluster("roce", 25, gpus), HOROVOD_SCHEDULE)
            label = f"Horovod, {name}, {gpus} GPUs"
            yield PublishedResult(label, "% of linear", percent, 100 * model.seconds / seconds)


def _byteps() -> Iterator[PublishedResult]:
    workers = 8 * results.HOSTS
    for cluster, speeds in (
        (_cluster("tcp", 20, workers, gpus=8, bus="nvlink2"), results.BYTEPS_ON_TCP),
        (_cluster("roce", 100, workers, gpus=8), results.BYTEPS_ON_ROCE),
    ):
        for model, percent in zip(map(workload, results.BYTEPS_MODELS), speeds, strict=True):
            horovod = _step_seconds(model, cluster, HOROVOD_SCHEDULE)
            byteps = _step_seconds(model, cluster, BYTEPS_SCHEDULE, servers=True)
            label = f"BytePS, {cluster.protocol}, {model.name}"
            yield PublishedResult(label, "% of Horovod", percent, 100 * horovod / byteps)

    cloud = _cluster("tcp", 25, workers=32, gpus=8, bus="nvlink2")
    yield from results.byteps_compression(
        lambda model: _step_seconds(model, cloud, BYTEPS_SCHEDULE, servers=True)
    )
