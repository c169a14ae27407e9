"""Predictions from the survey fit, their accuracy, and the conclusions they support.

`score` compares predicted and measured throughput and method rankings. `findings` re-derives the
survey's conclusions from the predictions for 32 GPUs. `published_results` predicts Horovod's and
BytePS's results with the same fitted parameters, as follows.

Sources  Sergeev & Del Balso, "Horovod", 2018 (arXiv:1802.05799); the benchmarks in Horovod's
         documentation; the performance and gradient compression pages of BytePS's documentation.
Devices  A P100 trains Inception V3, ResNet-101 and VGG-16 at 142, 132 and 154 samples/s. NVLink
         makes GPU-to-GPU transfers free and leaves the bandwidth to host memory unchanged.
Assumed  Horovod's fusion buffer is 64 MB, and BytePS ran on 8 hosts. Its compression runs use
         batches of 32 and send negligible data. The compression time is unknown, so these
         predictions subtract the largest possible saving from the measured baseline.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import product
from pathlib import Path

import numpy as np
lazy from scipy.stats import spearmanr

from bench.perfmodel.models import bias_layer, memory_bound_layer, weight_layer, workload
from bench.perfmodel.step import predict_step
from bench.perfmodel.workload import ITEMSIZE, Layer, Workload
from mpiddl.arrays import Array
from mpiddl.errors import ConfigurationError
from mpiddl.schedule import schedules
from mpiddl_extras.planning.survey.fit import INFINIBAND, MODELS, NETWORKS, TCP_100G, Fit, fit
from mpiddl_extras.planning.survey.methods import METHODS, ClusterCosts, simulate
from mpiddl_extras.planning.survey.table import (
    BASELINE_GPUS,
    RowKey,
    Throughput,
    calibration_table,
    read,
)

NEAR_BEST_FRACTION = 0.97  # of the best throughput


@dataclass(frozen=True)
class Score:
    """Prediction accuracy; the error of a row is |predicted / measured - 1|.

    A setting is a model, a network and a GPU count. It counts as `correct` if the method predicted
    to be fastest is within 3% of the fastest measured.
    """

    median: float
    mean: float
    p90: float
    max_error: float
    correct: int
    settings: int
    rank_correlation: float  # Spearman's, of predicted and measured throughput; mean over settings


def score(measured: Mapping[RowKey, Throughput], predicted: Mapping[RowKey, float]) -> Score:
    """Score the `predicted` throughputs against all `measured` rows."""
    errors = np.array([abs(predicted[key] / row.throughput - 1) for key, row in measured.items()])

    settings: dict[tuple[str, str, int], list[RowKey]] = {}
    for key, row in measured.items():
        settings.setdefault((row.model, row.network, row.gpus), []).append(key)

    correct = 0
    correlations = []
    for keys in settings.values():
        rates = np.array([measured[key].throughput for key in keys])
        predictions = np.array([predicted[key] for key in keys])
        correct += bool(rates[predictions.argmax()] >= NEAR_BEST_FRACTION * rates.max())
        correlations.append(_spearman(rates, predictions))

    return Score(
        median=float(np.median(errors)),
        mean=float(errors.mean()),
        p90=float(np.percentile(errors, 90)),
        max_error=float(errors.max()),
        correct=correct,
        settings=len(settings),
        rank_correlation=float(np.mean(correlations)),
    )


def _spearman(x: Array, y: Array) -> float:
    return float(spearmanr(x, y).statistic) if np.ptp(x) and np.ptp(y) else 0.0


def linear_scaling(rows: Mapping[RowKey, Throughput], key: RowKey) -> float:
    """Return the baseline prediction: throughput scaled linearly from 8 GPUs."""
    model, network, method, gpus = key
    return rows[model, network, method, BASELINE_GPUS].throughput * gpus / BASELINE_GPUS


def held_out(
    rows: Mapping[RowKey, Throughput], fitted: Mapping[RowKey, Throughput]
) -> dict[RowKey, Throughput]:
    """Return the `rows` not in `fitted` or, if there are none, all multi-GPU rows."""
    new = {key: row for key, row in rows.items() if key not in fitted}
    return new or {key: row for key, row in rows.items() if row.gpus > 1}


GPUS = (4, 8, 16, 32)


def read_measurements(path: Path | None) -> Mapping[RowKey, Throughput]:
    """Read the measurements to score against from `path`; None gives an empty table."""
    if path is None:
        return {}
    rows = read(path, {"model": MODELS, "network": NETWORKS, "method": METHODS})
    batches = {model: workload(name).batch for model, name in MODELS.items()}
    for row in rows.values():
        if row.batch != (batch := batches[row.model]):
            raise ConfigurationError(
                f"--table {path}: {row.model} is predicted for batches of {batch} samples, not "
                f"{row.batch}: remove these rows"
            )
    if rows and all(gpus == 1 for *_, gpus in rows):
        raise ConfigurationError(f"--table {path} has results of one GPU only: add multi-GPU rows")
    return rows


class SurveyResults:
    """The fit, its predictions and their scores against `table`, or else the calibration table."""

    def __init__(self, table: Mapping[RowKey, Throughput]) -> None:
        self.calibration = calibration_table()
        self.measured = {**self.calibration, **table}
        self.scored = held_out(table or self.calibration, self.calibration)
        self.fit: Fit = fit(self.calibration)

    @property
    def keys(self) -> Iterator[RowKey]:
        """Yield the keys of all predictions in the survey's order."""
        yield from product(MODELS, NETWORKS, METHODS, GPUS)

    @cached_property
    def scores(self) -> Mapping[str, Score]:
        """Scores of the predictions and their baselines, by label."""
        rows = self.scored
        rate = self.fit.throughput
        if rows.keys() <= self.calibration.keys():  # no held-out rows: cross-validate as well
            others = self._cross_validated()
            return {
                "fitted to them": score(rows, {key: rate(key) for key in rows}),
                "fitted to the other two models": score(rows, {key: others[key] for key in rows}),
            }
        predictions = {
            "predicted": {key: rate(key) for key in rows},
            "predicted, anchored at 8 GPUs": {key: self.anchored(key) for key in rows},
            "linear from 8 GPUs": {key: linear_scaling(self.calibration, key) for key in rows},
        }
        return {name: score(rows, predicted) for name, predicted in predictions.items()}

    def _cross_validated(self) -> Mapping[RowKey, float]:
        """Predict each model from a fit to the other two."""
        predictions: dict[RowKey, float] = {}
        for model in MODELS:
            others = fit({key: row for key, row in self.calibration.items() if row.model != model})
            others = replace(others, mislabelled=self.fit.mislabelled)  # a property of the data
            left_out = [key for key, row in self.calibration.items() if row.model == model]
            predictions |= {key: others.throughput(key) for key in left_out}
        return predictions

    def anchored(self, key: RowKey) -> float:
        """Return the measured 8-GPU throughput times the predicted speedup over 8 GPUs."""
        model, network, method, _ = key
        known = (model, network, method, BASELINE_GPUS)
        predicted = self.fit.throughput
        return self.calibration[known].throughput * predicted(key) / predicted(known)

    def lines(self) -> Iterator[str]:
        """Yield the lines of predictions.csv."""
        yield "model,network,method,gpus,predicted,anchored"
        for key in self.keys:
            rates = self.fit.throughput(key), self.anchored(key)
            yield ",".join([*map(str, key), *(f"{rate:.2f}" for rate in rates)])


# The fraction of linear speedup, by model, network and method.
Efficiencies = Mapping[tuple[str, str, str], float]
MAX_GPUS = 32
GOOD_SCALING = 0.9  # as a fraction of linear speedup
POOR_SCALING = 0.8  # likewise
SIGNIFICANT_GAIN = 1.1  # speedup from a single design choice that counts as significant


@dataclass(frozen=True)
class Finding:
    """A claim, the supporting numbers, and whether they confirm it."""

    claim: str
    numbers: str
    holds: bool


def intensity(fit: Fit, model: str) -> float:
    """Return the backward time of `model` divided by its all-reduce time on InfiniBand.

    Below 1, no schedule can hide the all-reduce.
    """
    model_workload = workload(MODELS[model])
    ring = fit.cluster_costs(INFINIBAND).ring(MAX_GPUS)
    allreduce_seconds = ring.busy_latency + ring.busy_per_byte * model_workload.bytes
    return float(model_workload.ready_times[0]) / allreduce_seconds


def findings(fit: Fit) -> Iterator[Finding]:
    """Yield the survey's two main conclusions, checked against the predictions."""
    keys = product(MODELS, NETWORKS, METHODS)
    efficiency = {key: fit.seconds(*key, 1) / fit.seconds(*key, MAX_GPUS) for key in keys}
    yield _intensity_finding(fit, efficiency)
    yield _design_finding(efficiency)


def _intensity_finding(fit: Fit, efficiency: Efficiencies) -> Finding:
    """Check that a model scales well if its intensity is above 1, and otherwise poorly."""
    best = {}
    intensities = {}
    holds = True
    for model in MODELS:
        best[model] = max(efficiency[model, INFINIBAND, method] for method in METHODS)
        intensities[model] = intensity(fit, model)
        if intensities[model] > 1:
            holds = holds and best[model] > GOOD_SCALING
        else:
            holds = holds and best[model] < POOR_SCALING

    scaling = ", ".join(f"{model} {best[model]:.0%}" for model in MODELS)
    ratios = ", ".join(f"{intensities[model]:.2g}" for model in MODELS)
    return Finding(
        "low-intensity models do not scale, even with the best lossless method on InfiniBand",
        f"{scaling}; backward time / all-reduce time: {ratios}",
        bool(holds),
    )


def _design_finding(efficiency: Efficiencies) -> Finding:
    """Find the largest gain from changing only the architecture, and only the schedule."""
    server_methods = [method for method in METHODS if method.endswith("-PS")]
    ring_methods = [method for method in METHODS if method not in server_methods]

    architecture_gain = 1.0
    schedule_gain = 1.0
    for setting in product(MODELS, NETWORKS):
        for method in server_methods:
            counterpart = method.replace("-PS", "-A2A")
            ratio = efficiency[*setting, method] / efficiency[*setting, counterpart]
            architecture_gain = max(architecture_gain, ratio, 1 / ratio)
        for family in (server_methods, ring_methods):
            rates = [efficiency[*setting, method] for method in family]
            schedule_gain = max(schedule_gain, max(rates) / min(rates))

    return Finding(
        "both the architecture and the schedule affect scaling",
        f"speedup of up to {architecture_gain:.1f}x from the architecture alone, "
        f"{schedule_gain:.1f}x from the schedule alone",
        min(architecture_gain, schedule_gain) > SIGNIFICANT_GAIN,
    )


P100_THROUGHPUT = {"inception3": 142.0, "resnet101": 132.0, "vgg16": 154.0}  # samples per second
HOROVOD_EFFICIENCY = {  # percent of linear speedup, by GPU count
    "inception3": {128: 90.0, 512: 90.0},
    "resnet101": {128: 90.0, 512: 90.0},
    "vgg16": {128: 79.0, 512: 68.0},
}
BYTEPS_MODELS = ("resnet50", "vgg16")
BYTEPS_ON_TCP = (144.0, 200.0)  # percent of Horovod's speed, by model
BYTEPS_ON_ROCE = (107.0, 117.0)
GBIT = 8e-9  # seconds per byte at 1 Gbit/s
HOSTS = 8


@dataclass(frozen=True)
class PublishedResult:
    """A published result and its prediction, both in `unit`."""

    label: str
    unit: str
    published: float
    predicted: float


def published_results(fit: Fit) -> Iterator[PublishedResult]:
    """Yield the published Horovod and BytePS results with their predictions."""
    rdma = fit.cluster_costs(INFINIBAND)
    tcp = fit.cluster_costs(TCP_100G)
    yield from _horovod(replace(rdma, link_beta=GBIT / 25))
    slow_tcp = replace(_with_nvlink(tcp), link_beta=GBIT / 20)
    yield from _byteps_against_horovod(slow_tcp, "20 Gbit/s TCP", BYTEPS_ON_TCP)
    yield from _byteps_against_horovod(replace(rdma, gpus=8), "100 Gbit/s RoCE", BYTEPS_ON_ROCE)
    cloud = replace(_with_nvlink(tcp), link_beta=GBIT / 25)
    yield from byteps_compression(lambda model: simulate(model, "WFBP-PS", cloud, 32).seconds)


def _with_nvlink(cluster: ClusterCosts) -> ClusterCosts:
    return replace(cluster, gpus=8, bus_beta=0.0)


def _horovod_step_time(model: Workload, cluster: ClusterCosts, workers: int) -> float:
    plan = schedules.parse("fused:64MB").plan(model.layout, ITEMSIZE)
    return predict_step(model, plan, cluster.ring(workers).costs).seconds


def _horovod(cluster: ClusterCosts) -> Iterator[PublishedResult]:
    for name, published in HOROVOD_EFFICIENCY.items():
        model = workload(name).with_seconds(workload(name).batch / P100_THROUGHPUT[name])
        for gpus, percent in published.items():
            predicted = 100 * model.seconds / _horovod_step_time(model, cluster, gpus)
            label = f"Horovod, 25 Gbit/s RoCE, {name}, {gpus} GPUs"
            yield PublishedResult(label, "% of linear", percent, predicted)


def _byteps_against_horovod(
    cluster: ClusterCosts, network: str, published: tuple[float, float]
) -> Iterator[PublishedResult]:
    workers = HOSTS * cluster.gpus
    for name, percent in zip(BYTEPS_MODELS, published, strict=True):
        model = workload(name)
        ps_seconds = simulate(model, "WFBP-PS", cluster, workers).seconds
        speed = 100 * _horovod_step_time(model, cluster, workers) / ps_seconds
        yield PublishedResult(f"BytePS, {network}, {name}", "% of Horovod", percent, speed)


def _resnet18() -> Iterator[Layer]:
    """Yield the layers of ResNet-18 for 32 x 32 images."""
    yield weight_layer("stem", (64, 3, 3, 3), 32 * 32)
    channels = 64
    for stage in range(4):
        width = 64 << stage
        side = 32 >> stage
        for number in range(4):
            name = f"stage{stage + 1}.{number + 1}"
            yield memory_bound_layer(f"{name}.scale", channels, 5 * channels * side * side)
            yield bias_layer(f"{name}.shift", channels)
            yield weight_layer(f"{name}.conv", (width, channels, 3, 3), side * side)
            channels = width
    yield weight_layer("classes", (100, channels), 1)


def byteps_compression(step_seconds: Callable[[Workload], float]) -> Iterator[PublishedResult]:
    """Yield the time of 200 epochs on 32 GPUs, with and without compression."""
    steps = 200 * 50_000 / (32 * 32)  # epochs times samples, over GPUs times the batch
    layers = tuple(_resnet18())
    rate = 6.2e12 / sum(3 * layer.work for layer in layers)  # as ResNet-50
    model = Workload("resnet18", 32, 32 / rate, layers)
    exposed = steps * (step_seconds(model) - model.seconds)

    label = "BytePS, 25 Gbit/s, ResNet-18, 200 epochs"
    baseline = 703.2
    yield PublishedResult(label, "s", baseline, steps * model.seconds + exposed)
    for compressor, seconds in (("one-bit", 629.4), ("random-k", 502.0), ("top-k", 507.9)):
        yield PublishedResult(f"{label}, {compressor}", "s", seconds, baseline - exposed)
