"""Step-time models of the survey's seven methods on its cluster.

The survey is Shi et al., "A Quantitative Survey of Communication Optimizations in Distributed Deep
Learning", arXiv:2005.13247.

A2A stands for all-reduce, PS for parameter server, WFBP for wait-free backpropagation, and MG for
merged gradients.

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

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from math import log2
from typing import NamedTuple

from bench.perfmodel.collectives import ring
from bench.perfmodel.step import Costs, Served, Step, step
from bench.perfmodel.workload import WIDTH, Workload
from mpiddl.comm.simulated import Network
from mpiddl.layout import Plan
from mpiddl.schedule import schedules

Times = Mapping[int, tuple[float, float]]  # GPU count -> seconds per message, seconds per byte
# The all-reduce costs with which MG-WFBP plans its messages.
ETHERNET: Times = {
    4: (0.042e-3, 0.206e-9),
    8: (0.523e-3, 0.857e-9),
    16: (0.908e-3, 0.740e-9),
    32: (4.04e-3, 0.864e-9),
}
INFINIBAND: Times = {
    4: (0.042e-3, 0.206e-9),
    8: (0.098e-3, 0.306e-9),
    16: (0.708e-3, 0.406e-9),
    32: (0.406e-3, 0.491e-9),
}


def published(
    nbytes: Sequence[float], ready: Sequence[float], alpha: float, beta: float
) -> tuple[range, ...]:
    """Return the layers of each message under the published MG-WFBP rule, in forward order.

    The arguments are those of `mpiddl.schedule.merged.merge`.
    """
    bounds, start, size = [len(nbytes)], ready[-1], nbytes[-1]
    for layer in reversed(range(len(nbytes) - 1)):
        if ready[layer] - start < alpha:
            start, size = max(start, ready[layer]), size + nbytes[layer]
        else:
            start = max(start + alpha + beta * size, ready[layer])
            bounds.append(layer + 1)
            size = nbytes[layer]
    bounds.append(0)
    return tuple(range(first, end) for end, first in zip(bounds, bounds[1:], strict=False))[::-1]


INTERFACE = 0.5 / 12.5e9  # seconds per byte at 100 Gbit/s, full duplex


class Ring(NamedTuple):
    """All-reduce latency and time per byte, when idle and during the backward pass (`busy_`)."""

    start: float
    byte: float
    busy_start: float
    busy_byte: float

    @property
    def costs(self) -> Costs:
        """These times as a communication model for `step`."""
        return Costs(
            lambda size: self.start + self.byte * size,
            lambda size: self.busy_start + self.busy_byte * size,
        )


@dataclass(frozen=True)
class Site:
    """The communication costs of identical hosts on one network, in seconds.

    Parameters
    ----------
    gpus : int
        GPUs per host.
    start : float
        Startup time of an all-reduce.
    near, hop : float
        Hop latency within a host, and mean hop latency of a multi-host ring.
    bus, served_bus : float
        Bus time per byte: in a ring of GPUs, and to or from host memory.
    wire : float
        Link time per byte.
    copying : float
        Kernel copy time per byte; 0 with RDMA.
    connection : float
        Time per byte on a single TCP connection; 0 with RDMA.
    framing : float
        Server transfer time, including headers and waiting, relative to the payload's link time.
    contention : float
        Relative slowdown of buses and startup during the backward pass.
    """

    gpus: int
    start: float
    near: float
    hop: float
    bus: float
    served_bus: float
    wire: float
    copying: float
    connection: float
    framing: float
    contention: float

    def hosts(self, workers: int) -> int:
        """Return the number of hosts needed for `workers` GPUs."""
        return -(-workers // self.gpus)

    def latency(self, workers: int) -> float:
        """Return the mean latency of a hop."""
        return self.hop if self.hosts(workers) > 1 else self.near

    def ring(self, workers: int) -> Ring:
        """Return the cost of a ring all-reduce."""
        multi_host = self.hosts(workers) > 1
        latency, slower = self.latency(workers), 1 + self.contention
        network = max(self.wire, self.copying) if multi_host else 0.0
        idle, busy = (
            ring(workers, Network(latency, max(network, bus), 0.0))
            for bus in (self.bus, slower * self.bus)
        )
        start = self.start + idle.start if workers > 1 else 0.0
        return Ring(start, idle.slope, slower * start, busy.slope)

    def servers(self, workers: int) -> Served:
        """Return the parameter-server costs, with one server per worker host."""
        hosts = self.hosts(workers)
        if hosts == 1:  # a single host needs no server
            return Served(self.served_bus if workers > 1 else 0.0, 0.0, self.contention)
        wire = max(self.framing * self.wire, self.connection / hosts) + self.copying
        return Served(self.served_bus + INTERFACE, wire, self.contention)


SHARPNESS = 6  # order of the p-norm used as a smooth maximum of two bottlenecks
# Schedules of ByteScheduler-A2A (4 M entries per partition) and, below, of the server methods.
# WIDTH is the bytes per entry, and `credit` limits the bytes in flight.
PIECES = f"partitioned:{WIDTH * 4_000_000}B,credit={WIDTH * 16_000_000}B"
PARTS = "partitioned:4096000B,credit=1GB"


class Method(NamedTuple):
    """A schedule (None for MG-WFBP), whether servers are used, and options for `step`.

    `priority` sends early layers first, `crossing` lets transfers overlap the next forward pass,
    and `patient` sends nothing until the backward pass ends.
    """

    schedule: str | None
    served: bool = False
    options: Mapping[str, bool] = {}


METHODS = {
    "BSP-A2A": Method("whole"),
    "WFBP-A2A": Method("layerwise"),
    "MG-WFBP": Method(None),
    "ByteScheduler-A2A": Method(PIECES, options={"priority": True, "crossing": True}),
    "BSP-PS": Method(PARTS, True, {"patient": True}),
    "WFBP-PS": Method(PARTS, True),
    "ByteScheduler-PS": Method(PARTS, True),
}


class Agreement(NamedTuple):
    """Minimum negotiation time between hosts, in seconds per step and per layer."""

    step: float
    layer: float


@lru_cache(maxsize=256)
def _plan(workload: Workload, method: str, times: tuple[float, float]) -> Plan:
    schedule, layout = METHODS[method].schedule, workload.layout
    if schedule is not None:
        plan: Plan = schedules.parse(schedule).plan(layout, WIDTH)
        return plan
    sizes = (WIDTH * workload.entries).tolist()
    return Plan.of(layout, published(sizes, workload.ready.tolist(), *times))


@lru_cache(maxsize=4096)
def _simulated(
    workload: Workload, method: str, times: tuple[float, float], transport: Ring | Served
) -> Step:
    """Predict a step; cached because the fit repeats most evaluations."""
    plan, options = _plan(workload, method, times), METHODS[method].options
    return step(
        workload, plan, transport.costs if isinstance(transport, Ring) else transport, **options
    )


def simulate(workload: Workload, method: str, site: Site, workers: int) -> Step:
    """Predict a step of one of `METHODS` on `workers` GPUs, excluding negotiation."""
    planned = ETHERNET if site.wire > 1e-10 else INFINIBAND
    count = min(planned, key=lambda known: abs(known - workers))
    times = planned[count] if METHODS[method].schedule is None else (0.0, 0.0)
    transport = site.servers(workers) if METHODS[method].served else site.ring(workers)
    return _simulated(workload, method, times, transport)


def seconds(
    workload: Workload, method: str, site: Site, workers: int, agreement: Agreement
) -> float:
    """Return the step time, including negotiation."""
    step_time = simulate(workload, method, site, workers).seconds
    if method != "ByteScheduler-A2A" or workers == 1:
        return step_time
    per_layer = agreement.layer + 2 * site.latency(workers) * log2(workers)
    negotiation = agreement.step + per_layer * len(workload.layers)
    larger = max(step_time, negotiation)
    return float(
        larger
        * ((step_time / larger) ** SHARPNESS + (negotiation / larger) ** SHARPNESS)
        ** (1 / SHARPNESS)
    )
