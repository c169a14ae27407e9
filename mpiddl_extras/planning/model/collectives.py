"""Closed-form times of collectives as functions of the vector size, for any number of workers.

The workers of a synchronous method are symmetric, so it suffices to model one.

In an all-reduce, the GPUs of a node first reduce-scatter over a ring, and all-gather at the end.
Their slices share the node's NICs, so inter-node cost depends on the size of the whole vector.
Payloads that cannot be summed leave the node once for each of its GPUs, unless these form a group.
Fabric congestion slows transfers between distant nodes (see `bench.perfmodel.cluster`, which also
defines alpha, beta and gamma).

With one GPU per node, no congestion and equal blocks, the times equal those of
`theory.communication.cost`. The double tree is accurate to one or two pipeline steps.
"""

from dataclasses import dataclass, replace
from math import isqrt

import numpy as np

from bench.perfmodel.cluster import BUSES, Cluster
from bench.perfmodel.step import CostFunction
from mpiddl.arrays import Array
from mpiddl.comm.collectives.auto import RING_MIN_BYTES
from mpiddl.comm.simulated import Network

MAX_CHUNK = 2**18  # bytes, in the double tree


@dataclass(frozen=True)
class AffineCost:
    """A time in seconds that is affine in the vector size."""

    latency: float = 0.0
    per_byte: float = 0.0

    def __call__(self, size: Array) -> Array:
        """Return the time in seconds for vectors of `size` bytes."""
        return self.latency + self.per_byte * size

    def __add__(self, other: AffineCost) -> AffineCost:
        return AffineCost(self.latency + other.latency, self.per_byte + other.per_byte)

    def compressed(self, ratio: float) -> AffineCost:
        """Return the cost when messages are compressed to the fraction `ratio` of their size."""
        return AffineCost(self.latency, ratio * self.per_byte)


@dataclass(frozen=True)
class PipelinedCost:
    """An exchange whose `stages` use different ports, so that consecutive buckets overlap."""

    stages: tuple[CostFunction, ...]

    def __call__(self, size: Array) -> Array:
        """Return the time in seconds for vectors of `size` bytes, each sent alone."""
        return self.by_stage(size).sum(axis=0)

    def by_stage(self, size: Array) -> Array:
        """Return the time of each stage along a new first axis."""
        return np.array([stage(size) for stage in self.stages])

    def bottleneck(self, size: Array) -> Array:
        """Return the time of the slowest stage."""
        return self.by_stage(size).max(axis=0)


def ring_cost(n: int, net: Network) -> AffineCost:
    """Return the cost of a ring all-reduce among `n` participants."""
    return AffineCost(2 * (n - 1) * net.alpha, (n - 1) / n * (2 * net.beta + net.gamma))


def intra_node_cost(cluster: Cluster) -> AffineCost:
    """Return the cost of the intra-node ring all-reduce."""
    return ring_cost(cluster.gpus, cluster.intra_node)


def tree_levels(ranks: int) -> int:
    """Return the number of messages that the root of a binomial tree sends, or receives."""
    return (ranks - 1).bit_length()


def leaders_of(cluster: Cluster) -> Cluster:
    """Return the cluster of the nodes' leaders."""
    # A leader may use all NICs of its node, but reaches them through one PCIe slot.
    link = replace(cluster.link, beta=cluster.link.beta / cluster.nics)
    return replace(cluster, link=link, gpus=1, nics=1)


def grouped_cost(cluster: Cluster, between_leaders: CostFunction) -> PipelinedCost:
    """Return the cost of a dense reduce to each node's leader, their exchange, and a broadcast."""
    net = cluster.intra_node
    levels = tree_levels(cluster.gpus)
    broadcast = AffineCost(levels * net.alpha, levels * net.beta)
    additions = AffineCost(per_byte=levels * net.gamma)
    return PipelinedCost((broadcast + additions, between_leaders, broadcast))


def halving_doubling_cost(cluster: Cluster) -> AffineCost:
    """Return the cost of halving-doubling; nodes beyond a power of two add two messages."""
    n = cluster.nodes
    net = cluster.inter_node
    levels = n.bit_length() - 1
    cost = AffineCost(2 * levels * net.alpha)
    # Level k sends 1 / 2^(k + 1) of the vector twice, and adds it once.
    for level in range(levels):
        congestion = cluster.fabric.pairwise_congestion(2**level, n)
        cost += AffineCost(0.0, (2 * congestion * net.beta + net.gamma) / 2 ** (level + 1))
    return cost + AffineCost(2 * net.alpha, 2 * net.beta + net.gamma) if n > 2**levels else cost


def _recursive_doubling(cluster: Cluster) -> AffineCost:
    """Return the cost of recursive doubling: few full-size messages, best for short vectors."""
    n = cluster.nodes
    net = cluster.inter_node
    levels = n.bit_length() - 1
    congestion = sum(cluster.fabric.pairwise_congestion(2**level, n) for level in range(levels))
    cost = AffineCost(levels * net.alpha, congestion * net.beta + levels * net.gamma)
    return cost + AffineCost(2 * net.alpha, 2 * net.beta + net.gamma) if n > 2**levels else cost


def _torus(cluster: Cluster) -> AffineCost:
    """Return the cost of ring all-reduces along the rows and columns of a grid."""
    n = cluster.nodes
    net = cluster.inter_node
    side = next(divisor for divisor in range(isqrt(n), 0, -1) if n % divisor == 0)
    column = ring_cost(n // side, net)
    return ring_cost(side, net) + AffineCost(column.latency, column.per_byte / side)


def _double_tree(cluster: Cluster, ratio: float) -> CostFunction:
    """Return the cost of a pipelined double binary tree; each tree carries half the vector."""
    n = cluster.nodes
    net = cluster.inter_node
    steps = 4 * n.bit_length() - 9 if n > 2 else 2 * n - 4

    def seconds(size: Array) -> Array:
        half = ratio * size / 2
        chunks = np.maximum(1, np.ceil(half / MAX_CHUNK))
        per_chunk = net.alpha + (net.beta + net.gamma / 2) * (half / chunks)
        return (2 * min(n - 1, 2) * chunks + steps) * per_chunk

    return seconds


def allreduce_costs(cluster: Cluster, ratio: float = 1.0) -> dict[str, CostFunction]:
    """Return the costs of the candidate all-reduce algorithms, keyed by their variant names.

    Inter-node messages are compressed to the fraction `ratio`. A flat ring over all GPUs is limited
    by its slowest link and ignores node boundaries, so it is offered only without compression.
    """
    intra_node = intra_node_cost(cluster)
    group = cluster.gpus
    if cluster.nodes == 1:
        return {"ring": intra_node}

    inter_node = {
        "halving_doubling": halving_doubling_cost(cluster),
        "ring": ring_cost(cluster.nodes, cluster.inter_node),
        "recursive_doubling": _recursive_doubling(cluster),
        "torus": _torus(cluster),
    }
    if group == 1:
        costs: dict[str, CostFunction] = {
            name: cost.compressed(ratio) for name, cost in inter_node.items()
        }
        return costs | {"double_tree": _double_tree(cluster, ratio)}

    # Several GPUs per node: reduce within the nodes first, or take one ring through all GPUs.
    hops = cluster.intra_node, cluster.inter_node
    alpha = max(hop.alpha for hop in hops)
    beta = max(hop.beta for hop in hops)
    flat_ring = ring_cost(cluster.workers, Network(alpha, beta, cluster.link.gamma))
    two_level: dict[str, CostFunction] = {
        f"hierarchical:{group}": intra_node + inter_node["halving_doubling"].compressed(ratio),
        f"torus:{group}": intra_node + inter_node["ring"].compressed(ratio),
    }
    return two_level | ({"ring": flat_ring} if ratio == 1 else {})


def auto_cost(cluster: Cluster) -> CostFunction:
    """Return the cost of `allreduce:auto`, which takes a ring in place of folding long vectors."""
    intra_node = intra_node_cost(cluster)
    halving_doubling = intra_node + halving_doubling_cost(cluster)
    if cluster.nodes.bit_count() == 1:
        return halving_doubling
    ring = intra_node + ring_cost(cluster.nodes, cluster.inter_node)
    ring_from = RING_MIN_BYTES * cluster.workers
    return lambda size: np.where(size >= ring_from, ring(size), halving_doubling(size))


def two_level_stages(cluster: Cluster, allreduce: CostFunction) -> PipelinedCost:
    """Split a two-level `allreduce`, so that one bucket uses the bus and another the link."""
    intra_node = intra_node_cost(cluster)
    bus = intra_node
    if not BUSES[cluster.bus].nvlink:  # each GPU's slice also leaves the node through its PCIe slot
        slices = 2 * (cluster.nodes - 1) / cluster.workers
        bus += AffineCost(per_byte=slices * cluster.intra_node.beta)
    return PipelinedCost((bus, lambda size: allreduce(size) - intra_node(size)))


def worker_link(cluster: Cluster) -> Network:
    """Return the message costs of one worker while all workers of its node send."""
    if cluster.nodes == 1:
        return cluster.intra_node
    return replace(cluster.link, beta=cluster.gpus * cluster.inter_node.beta)


def scatter_cost(cluster: Cluster) -> AffineCost:
    """Return the cost of an all-to-all of shards among all workers, and of their all-gather."""
    n = cluster.workers
    net = worker_link(cluster)
    remote_peers = n - cluster.gpus if cluster.nodes > 1 else n - 1
    congestion = cluster.fabric.all_to_all_congestion(cluster.nodes)
    all_to_all = AffineCost((n - 1) * net.alpha, remote_peers / n * congestion * net.beta)
    return all_to_all + allgather_cost(cluster).compressed(1 / n)


def allgather_cost(cluster: Cluster) -> AffineCost:
    """Return the cost of an all-gather among all workers as a function of one payload's size."""
    n = cluster.workers
    net = worker_link(cluster)
    return AffineCost((n - 1).bit_length() * net.alpha, (n - 1) * net.beta)


def server_cost(cluster: Cluster, servers: int) -> AffineCost:
    """Return the cost of a parameter-server push and pull; `servers` = 0 shards over the workers.

    Each server receives from all nodes sequentially, which limits scaling. This is a lower bound:
    with little computation, contention at the servers adds about 25%.
    """
    n = cluster.nodes
    net = cluster.inter_node
    senders, shards = (n, servers) if servers else (n - 1, n)
    congestion = cluster.fabric.all_to_all_congestion(n)
    return AffineCost(2 * senders * net.alpha, 2 * senders * congestion * net.beta / shards)


def gossip_cost(cluster: Cluster, degree: int) -> AffineCost:
    """Return the cost of sending to `degree` neighbours sequentially."""
    net = cluster.inter_node
    peers = min(degree, cluster.nodes - 1)
    return AffineCost(peers * net.alpha, peers * net.beta)
