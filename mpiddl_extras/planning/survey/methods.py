"""Step-time models of the survey's seven methods on its cluster.

A2A stands for all-reduce, PS for parameter server, WFBP for wait-free backpropagation, and MG for
merged gradients. `mpiddl_extras.planning.survey` cites the survey.

| method            | schedule                                                  | architecture    |
|-------------------|-----------------------------------------------------------|-----------------|
| BSP-A2A           | one message after the backward pass                       | ring all-reduce |
| WFBP-A2A          | each layer as soon as it is ready                         | ring all-reduce |
| MG-WFBP           | layers merged by the published rule                       | ring all-reduce |
| ByteScheduler-A2A | partitions, earliest layer first; the next forward pass   | ring all-reduce |
|                   | waits layer by layer                                      |                 |
| BSP-PS            | partitions, after the backward pass                       | servers         |
| WFBP-PS           | partitions, as soon as they are ready                     | servers         |
| ByteScheduler-PS  | as WFBP-PS; server-side priorities have no effect here    | servers         |

ByteScheduler-A2A also negotiates each layer before sending it. This gives a lower bound on the step
time that grows with the number of layers and with log2 of the number of GPUs.

Cluster Up to eight hosts with four V100 on PCIe. "10GbE" is TCP on a 10 Gbit/s link. "100GbE" is
        TCP over InfiniBand, limited by kernel copies to far below the link rate. "100GbIB" is
        RDMA, limited by the host buses.
Ring    An all-reduce of b bytes on N GPUs takes  a + 2 (N - 1) h + 2 (N - 1) / N b c,  with startup
        time a, hop latency h, and c the time per byte of the slowest of bus, wire and kernel.
Servers n worker hosts each have one connection to each of n server hosts. A byte costs the longer
        of the wire and connection times, plus the TCP copy. The NIC also uses the host bus.
Overlap The backward pass slows bus and startup, but not the network, by a factor 1 + contention.

MG-WFBP is modelled as it was measured: with the published greedy rule rather than the optimal plan
of `mpiddl.schedule.merged`, and with the cost constants in its authors' code rather than those of
the network it ran on.

Source  Shi, Chu & Li, "MG-WFBP: efficient data communication for distributed synchronous SGD
        algorithms", INFOCOM 2019.  arXiv:1811.11141
Paper   for l = L .. 2:  merge layers l and l-1 if l-1 is ready less than a seconds after the
                         message of layer l would start
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise
from math import log2
from typing import NamedTuple

from bench.perfmodel.step import Step, predict_step
from bench.perfmodel.workload import ITEMSIZE, Workload
from mpiddl.comm.simulated import Network
from mpiddl.layout import BucketPlan
from mpiddl.schedule import schedules
from mpiddl_extras.planning.model.collectives import ring_cost
from mpiddl_extras.planning.model.transfers import SerialTransfers, ServerPipeline

AllreduceCosts = Mapping[int, tuple[float, float]]  # GPU count -> seconds per message and per byte
# The all-reduce costs with which MG-WFBP plans its messages.
ETHERNET: AllreduceCosts = {
    4: (0.042e-3, 0.206e-9),
    8: (0.523e-3, 0.857e-9),
    16: (0.908e-3, 0.740e-9),
    32: (4.04e-3, 0.864e-9),
}
INFINIBAND: AllreduceCosts = {
    4: (0.042e-3, 0.206e-9),
    8: (0.098e-3, 0.306e-9),
    16: (0.708e-3, 0.406e-9),
    32: (0.406e-3, 0.491e-9),
}


def mg_wfbp_plan(
    nbytes: Sequence[float], ready: Sequence[float], alpha: float, beta: float
) -> tuple[range, ...]:
    """Return the layers of each message under the published MG-WFBP rule, in forward order.

    The arguments are those of `mpiddl.schedule.merged.merge`.
    """
    # Walk from the last layer to the first. `start` and `size` are those of the open message.
    bounds = [len(nbytes)]
    start = ready[-1]
    size = nbytes[-1]
    for layer in reversed(range(len(nbytes) - 1)):
        if ready[layer] - start < alpha:
            # Waiting for this layer costs less than a message of its own: merge it.
            start = max(start, ready[layer])
            size = size + nbytes[layer]
        else:
            start = max(start + alpha + beta * size, ready[layer])
            bounds.append(layer + 1)
            size = nbytes[layer]

    bounds.append(0)
    return tuple(range(first, end) for first, end in pairwise(reversed(bounds)))


NIC_BYTE_SECONDS = 0.5 / 12.5e9  # seconds per byte at 100 Gbit/s, full duplex
FAST_LINK_BETA = 1e-10  # 80 Gbit/s; on slower links, MG-WFBP plans with `ETHERNET`


class RingCosts(NamedTuple):
    """All-reduce latency and time per byte, when idle and during the backward pass (`busy_`)."""

    latency: float
    per_byte: float
    busy_latency: float
    busy_per_byte: float

    @property
    def costs(self) -> SerialTransfers:
        """These times as a communication model for `predict_step`."""
        return SerialTransfers(
            lambda size: self.latency + self.per_byte * size,
            lambda size: self.busy_latency + self.busy_per_byte * size,
        )


@dataclass(frozen=True)
class ClusterCosts:
    """The costs of identical hosts on one network, in seconds; betas are per byte."""

    gpus: int  # per host
    startup: float  # of an all-reduce
    local_latency: float  # of a ring hop within a host
    hop_latency: float  # the mean in a ring of several hosts
    bus_beta: float  # in a ring of GPUs
    host_bus_beta: float  # to or from host memory
    link_beta: float
    copy_beta: float  # of the kernel; 0 with RDMA
    connection_beta: float  # of a single TCP connection; 0 with RDMA
    server_overhead: float  # transfer time, with headers and waiting / the payload's link time
    contention: float  # relative slowdown of buses and startup during the backward pass

    def hosts(self, workers: int) -> int:
        """Return the number of hosts needed for `workers` GPUs."""
        return -(-workers // self.gpus)

    def latency(self, workers: int) -> float:
        """Return the mean latency of a hop."""
        return self.hop_latency if self.hosts(workers) > 1 else self.local_latency

    def ring(self, workers: int) -> RingCosts:
        """Return the cost of a ring all-reduce."""
        multi_host = self.hosts(workers) > 1
        latency = self.latency(workers)
        slowdown = 1 + self.contention
        network = max(self.link_beta, self.copy_beta) if multi_host else 0.0

        # A byte takes as long as on the slower of network and bus.
        idle, busy = (
            ring_cost(workers, Network(latency, max(network, bus_beta), 0.0))
            for bus_beta in (self.bus_beta, slowdown * self.bus_beta)
        )
        start = self.startup + idle.latency if workers > 1 else 0.0
        return RingCosts(start, idle.per_byte, slowdown * start, busy.per_byte)

    def servers(self, workers: int) -> ServerPipeline:
        """Return the parameter-server costs, with one server per worker host."""
        hosts = self.hosts(workers)
        if hosts == 1:  # a single host needs no server
            return ServerPipeline(self.host_bus_beta if workers > 1 else 0.0, 0.0, self.contention)
        beta = max(self.server_overhead * self.link_beta, self.connection_beta / hosts)
        beta += self.copy_beta
        return ServerPipeline(self.host_bus_beta + NIC_BYTE_SECONDS, beta, self.contention)


SMOOTH_MAX_P = 6  # order of the p-norm used as a smooth maximum of two bottlenecks
# Schedules of ByteScheduler-A2A (4 M entries per partition) and, below, of the server methods.
# `credit` limits the bytes in flight.
RING_PARTITIONS = f"partitioned:{ITEMSIZE * 4_000_000}B,credit={ITEMSIZE * 16_000_000}B"
SERVER_PARTITIONS = "partitioned:4096000B,credit=1GB"


class SurveyMethod(NamedTuple):
    """A schedule (None for MG-WFBP), whether servers are used, and options for `predict_step`."""

    schedule: str | None
    has_servers: bool = False
    options: Mapping[str, bool] = {}


METHODS = {
    "BSP-A2A": SurveyMethod("whole"),
    "WFBP-A2A": SurveyMethod("layerwise"),
    "MG-WFBP": SurveyMethod(None),
    "ByteScheduler-A2A": SurveyMethod(
        RING_PARTITIONS, options={"priority": True, "overlap_forward": True}
    ),
    "BSP-PS": SurveyMethod(SERVER_PARTITIONS, has_servers=True, options={"after_backward": True}),
    "WFBP-PS": SurveyMethod(SERVER_PARTITIONS, has_servers=True),
    "ByteScheduler-PS": SurveyMethod(SERVER_PARTITIONS, has_servers=True),
}


class Negotiation(NamedTuple):
    """Minimum negotiation time between hosts, in seconds."""

    per_step: float
    per_layer: float


@lru_cache(maxsize=256)
def _plan(workload: Workload, method: str, planning_costs: tuple[float, float]) -> BucketPlan:
    schedule = METHODS[method].schedule
    layout = workload.layout
    if schedule is not None:
        plan: BucketPlan = schedules.parse(schedule).plan(layout, ITEMSIZE)
        return plan
    sizes = (ITEMSIZE * workload.layer_sizes).tolist()
    ready = workload.ready_times.tolist()
    alpha, beta = planning_costs
    return BucketPlan.from_groups(layout, mg_wfbp_plan(sizes, ready, alpha, beta))


@lru_cache(maxsize=4096)
def _cached_step(
    workload: Workload,
    method: str,
    planning_costs: tuple[float, float],
    transport: RingCosts | ServerPipeline,
) -> Step:
    """Predict a step; cached because the fit repeats most evaluations."""
    plan = _plan(workload, method, planning_costs)
    options = METHODS[method].options
    model = transport.costs if isinstance(transport, RingCosts) else transport
    return predict_step(workload, plan, model, **options)


def simulate(workload: Workload, method: str, cluster: ClusterCosts, workers: int) -> Step:
    """Predict a step of one of `METHODS` on `workers` GPUs, excluding negotiation."""
    # MG-WFBP plans with its authors' costs, for the nearest number of GPUs that they list.
    assumed_costs = ETHERNET if cluster.link_beta > FAST_LINK_BETA else INFINIBAND
    count = min(assumed_costs, key=lambda known: abs(known - workers))
    planning_costs = assumed_costs[count] if METHODS[method].schedule is None else (0.0, 0.0)

    transport = cluster.servers(workers) if METHODS[method].has_servers else cluster.ring(workers)
    return _cached_step(workload, method, planning_costs, transport)


def step_seconds(
    workload: Workload, method: str, cluster: ClusterCosts, workers: int, overhead: Negotiation
) -> float:
    """Return the step time, including negotiation."""
    step_time = simulate(workload, method, cluster, workers).seconds
    if method != "ByteScheduler-A2A" or workers == 1:
        return step_time

    per_layer = overhead.per_layer + 2 * cluster.latency(workers) * log2(workers)
    negotiation = overhead.per_step + per_layer * len(workload.layers)

    # The smooth maximum (step^p + negotiation^p)^(1/p), computed relative to the larger one.
    larger = max(step_time, negotiation)
    powers = (step_time / larger) ** SMOOTH_MAX_P + (negotiation / larger) ** SMOOTH_MAX_P
    return float(larger * powers ** (1 / SMOOTH_MAX_P))
