"""Fit twelve host and network parameters to the survey's calibration table.

No parameter is specific to a model, or to a method on one network. The residuals are the logarithms
of predicted over measured step time. Priors constrain the parameters that 4 and 8 GPUs determine
poorly. Those of a ring hop, 3 us with RDMA and 8 us with TCP, are means over three hops of 2 us
within a host (PCIe) and one between hosts, of 6 us or 25 us. Only these two means are fitted, and a
ring within one host uses that of RDMA.

SciPy's `least_squares` minimizes the soft L1 loss  sum 2 (sqrt(1 + r_i^2) - 1),  which is quadratic
for residuals below 1 and linear beyond, so that a few outliers do not dominate. Standard errors are
the square roots of the diagonal of (J'WJ)^-1, with Jacobian J and weights 1 / sqrt(1 + r_i^2).
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from functools import cache
from typing import NamedTuple

import numpy as np
lazy from scipy.optimize import approx_fprime, least_squares

from bench.perfmodel.models import workload
from bench.perfmodel.workload import Workload
from mpiddl.arrays import Array
from mpiddl_extras.planning.survey.methods import ClusterCosts, Negotiation, step_seconds
from mpiddl_extras.planning.survey.table import RowKey, Throughput, find_mislabelled

TOLERANCE = 1e-4  # relative decrease of the loss at which the fit stops
JACOBIAN_STEP = 1e-2  # finite-difference step: spans the small jumps where messages change order


def robust_least_squares(residuals: Callable[[Array], Array], x: Array) -> tuple[Array, Array]:
    """Return the estimate (d,) and its standard errors (d,), from the initial guess `x`.

    `residuals` maps parameters of order 1 to residuals (m,), in units of their standard deviation.
    """

    def jacobian(point: Array) -> Array:
        return np.atleast_2d(approx_fprime(point, residuals, JACOBIAN_STEP))

    result = least_squares(residuals, x, jacobian, loss="soft_l1", ftol=TOLERANCE)
    j = jacobian(result.x)  # result.jac is rescaled by the loss
    weights = 1 / np.hypot(1, result.fun)
    return result.x, np.sqrt(np.diag(np.linalg.inv(j.T * weights @ j)))


MODELS = {"ResNet-50": "resnet50", "BERT-Base": "bert_base", "BERT-Large": "bert_large"}
NETWORKS = TCP_10G, TCP_100G, INFINIBAND = ("10GbE-TCP", "100GbE-TCP", "100GbIB-RDMA")
GPUS_PER_HOST = 4


class Parameter(NamedTuple):
    """A parameter's initial value and prior mean, and the prior's std on a log scale."""

    initial: float
    log_std: float
    unit: str
    description: str


STARTUP = "start"
HOST_BUS = "served_bus"
SERVER_OVERHEAD = "framing"
NEGOTIATION = "agreement"
# The initial values, apart from the hops, are the rounded result of an earlier fit. They are also
# the priors' means, so the priors pull towards that fit and are no independent evidence. Changing
# them by up to a third changes the predictions for 32 GPUs by less than 2%.
PARAMETERS = {
    STARTUP: Parameter(6e-5, 1.0, "us", "all-reduce startup time"),
    "hop_rdma": Parameter(3e-6, 0.5, "us", "ring hop latency, intra-host or RDMA"),
    "hop_tcp": Parameter(8e-6, 0.5, "us", "ring hop latency, TCP"),
    "bus": Parameter(4.8e9, 1.0, "GB/s", "bus bandwidth in a ring"),
    HOST_BUS: Parameter(5.9e9, 1.0, "GB/s", "bus bandwidth to host memory"),
    "copying_10g": Parameter(1.15e9, 1.0, "GB/s", "kernel TCP throughput, 10GbE"),
    "copying_100g": Parameter(2.4e9, 1.0, "GB/s", "kernel TCP throughput, 100GbE"),
    "connection": Parameter(1.1e9, 1.0, "GB/s", "throughput of one TCP connection to a server"),
    SERVER_OVERHEAD: Parameter(0.85, 1.0, "", "server transfer time relative to wire time"),
    "contention": Parameter(1.5, 1.0, "", "relative extra bus and startup time during backward"),
    NEGOTIATION: Parameter(0.2, 1.0, "ms", "negotiation time per step, ByteScheduler-A2A"),
    "per_layer": Parameter(1e-3, 1.0, "ms", "negotiation time per layer, ByteScheduler-A2A"),
}
LOG_PRIOR_MEAN = np.log([parameter.initial for parameter in PARAMETERS.values()])
LOG_PRIOR_STD = np.array([parameter.log_std for parameter in PARAMETERS.values()])
NOISE = 0.03  # expected relative error of a prediction; larger errors are down-weighted


@dataclass(frozen=True)
class Fit:
    """Host and network parameters fitted to a table of results."""

    values: Mapping[str, float]  # the estimate of each of `PARAMETERS`
    errors: Mapping[str, float]  # relative standard errors
    mislabelled: Collection[tuple[str, str]]  # (model, method): 100GbE rows that look like 10GbE

    def cluster_costs(self, network: str) -> ClusterCosts:
        """Return the communication costs on one of `NETWORKS`."""
        values = self.values
        tcp = network.endswith("TCP")
        speed = "10g" if network == TCP_10G else "100g"

        # A beta is in seconds per byte: 8e-10 is 10 Gbit/s.
        return ClusterCosts(
            gpus=GPUS_PER_HOST,
            startup=values[STARTUP],
            local_latency=values["hop_rdma"],
            hop_latency=values["hop_tcp" if tcp else "hop_rdma"],
            bus_beta=1 / values["bus"],
            host_bus_beta=1 / values[HOST_BUS],
            link_beta=8e-10 if speed == "10g" else 8e-11,
            copy_beta=1 / values[f"copying_{speed}"] if tcp else 0.0,
            connection_beta=1 / values["connection"] if tcp else 0.0,
            server_overhead=values[SERVER_OVERHEAD],
            contention=values["contention"],
        )

    def seconds(self, model: str, network: str, method: str, gpus: int) -> float:
        """Return the predicted step time; the arguments use the table's names."""
        ran_on_10gbe = network == TCP_100G and (model, method) in self.mislabelled
        cluster = self.cluster_costs(TCP_10G if ran_on_10gbe else network)
        negotiation = Negotiation(self.values[NEGOTIATION], self.values["per_layer"])
        return step_seconds(_workload(model), method, cluster, gpus, negotiation)

    def throughput(self, key: RowKey) -> float:
        """Return the predicted samples per second."""
        model, _, _, gpus = key
        return _workload(model).batch * gpus / self.seconds(*key)


@cache
def _workload(model: str) -> Workload:
    return workload(MODELS[model])


def _by_name(values: Array) -> dict[str, float]:
    return dict(zip(PARAMETERS, values.tolist(), strict=True))


def fit(rows: Mapping[RowKey, Throughput]) -> Fit:
    """Fit the parameters to `rows`; the result is deterministic."""
    mislabelled = find_mislabelled(rows, TCP_10G, TCP_100G)
    keys, measured, weights = _fit_targets(rows.values())

    def residuals(log_values: Array) -> Array:
        candidate = Fit(_by_name(np.exp(log_values)), {}, mislabelled)
        predicted = np.log([candidate.seconds(*key) for key in keys])
        prior = (log_values - LOG_PRIOR_MEAN) / LOG_PRIOR_STD
        return np.append(weights * (predicted - measured) / NOISE, prior)

    log_values, standard_errors = robust_least_squares(residuals, LOG_PRIOR_MEAN)
    return Fit(_by_name(np.exp(log_values)), _by_name(standard_errors), mislabelled)


def _fit_targets(rows: Iterable[Throughput]) -> tuple[list[RowKey], Array, Array]:
    """Return the keys, log step times and weights; noisy measurements get less weight.

    Single-host rows do not depend on the network and are averaged over networks.
    """
    groups: dict[RowKey, list[Throughput]] = {}
    for row in rows:
        if row.gpus > 1:
            network = row.network if row.gpus > GPUS_PER_HOST else TCP_10G
            groups.setdefault((row.model, network, row.method, row.gpus), []).append(row)

    logs = [np.mean([np.log(row.seconds) for row in group]) for group in groups.values()]
    relative_std = [np.mean([row.relative_std for row in group]) for group in groups.values()]
    return list(groups), np.array(logs), NOISE / np.hypot(NOISE, relative_std)
