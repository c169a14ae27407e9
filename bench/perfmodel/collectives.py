"""Closed-form times of collectives as functions of the vector size, for any number of workers.

The workers of a synchronous method are symmetric, so it suffices to model one.

The GPUs of a node first reduce-scatter over a ring, and all-gather at the end. Their slices share
the node's NICs, so inter-node cost depends on the size of the whole vector. Fabric congestion slows
transfers between distant nodes (see cluster.py).

With one GPU per node, no congestion and equal blocks, the times equal those of `theory.cost`. The
double tree is accurate to one or two pipeline steps.

A `Network` costs alpha seconds per message, beta per byte sent and gamma per byte added. A cluster
has two: `between` its nodes, and `inside` each.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from math import isqrt

import numpy as np

from bench.perfmodel.cluster import Cluster
from mpiddl.arrays import Array
from mpiddl.comm.simulated import Network

Seconds = Callable[[Array], Array]  # maps vector sizes in bytes to times
PIECE = 2**18  # maximum chunk size of the double tree, in bytes


@dataclass(frozen=True)
class Line:
    """An affine cost: a latency of `start` seconds plus `slope` seconds per byte."""

    start: float = 0.0
    slope: float = 0.0

    def __call__(self, size: Array) -> Array:
        """Return the time in seconds for vectors of `size` bytes."""
        return self.start + self.slope * size

    def __add__(self, other: Line) -> Line:
        return Line(self.start + other.start, self.slope + other.slope)

    def saying(self, share: float) -> Line:
        """Return the cost when messages are compressed to the fraction `share` of their size."""
        return Line(self.start, share * self.slope)


def ring(n: int, net: Network) -> Line:
    """Return the cost of a ring all-reduce among `n` participants."""
    return Line(2 * (n - 1) * net.alpha, (n - 1) / n * (2 * net.beta + net.gamma))


def within(cluster: Cluster) -> Line:
    """Return the cost of the intra-node ring all-reduce."""
    return ring(cluster.gpus, cluster.inside)


def _halving_doubling(cluster: Cluster) -> Line:
    """Return the cost of halving-doubling; nodes beyond a power of two add two messages."""
    n, net = cluster.nodes, cluster.between
    levels = n.bit_length() - 1
    cost = Line(2 * levels * net.alpha)
    for level in range(levels):
        congestion = cluster.fabric.swap(2**level, n)
        cost += Line(0.0, (2 * congestion * net.beta + net.gamma) / 2 ** (level + 1))
    return cost + Line(2 * net.alpha, 2 * net.beta + net.gamma) if n > 2**levels else cost


def _recursive_doubling(cluster: Cluster) -> Line:
    """Return the cost of recursive doubling: few full-size messages, best for short vectors."""
    n, net = cluster.nodes, cluster.between
    levels = n.bit_length() - 1
    congestion = sum(cluster.fabric.swap(2**level, n) for level in range(levels))
    cost = Line(levels * net.alpha, congestion * net.beta + levels * net.gamma)
    return cost + Line(2 * net.alpha, 2 * net.beta + net.gamma) if n > 2**levels else cost


def _torus(cluster: Cluster) -> Line:
    """Return the cost of ring all-reduces along the rows and columns of a grid."""
    n, net = cluster.nodes, cluster.between
    side = next(one for one in range(isqrt(n), 0, -1) if n % one == 0)
    column = ring(n // side, net)
    return ring(side, net) + Line(column.start, column.slope / side)


def _double_tree(cluster: Cluster, ratio: float) -> Seconds:
    """Return the cost of a pipelined double binary tree; each tree carries half the vector."""
    n, net = cluster.nodes, cluster.between
    steps = 4 * n.bit_length() - 9 if n > 2 else 2 * n - 4

    def seconds(size: Array) -> Array:
        half = ratio * size / 2
        chunks = np.maximum(1, np.ceil(half / PIECE))
        chunk_bytes = half / chunks
        return (2 * min(n - 1, 2) * chunks + steps) * (
            net.alpha + (net.beta + net.gamma / 2) * chunk_bytes
        )

    return seconds


def summed(cluster: Cluster, share: float = 1.0) -> dict[str, Seconds]:
    """Return the costs of the candidate all-reduce algorithms, keyed by their variant names.

    Inter-node messages are compressed to the fraction `share`. A flat ring over all GPUs is limited
    by its slowest link and ignores node boundaries, so it is offered only without compression.
    """
    inside, group = within(cluster), cluster.gpus
    if cluster.nodes == 1:
        return {"ring": inside}
    between = {
        "halving_doubling": _halving_doubling(cluster),
        "ring": ring(cluster.nodes, cluster.between),
        "recursive_doubling": _recursive_doubling(cluster),
        "torus": _torus(cluster),
    }
    if group == 1:
        costs: dict[str, Seconds] = {name: one.saying(share) for name, one in between.items()}
        return costs | {"double_tree": _double_tree(cluster, share)}
    slow = cluster.between if cluster.between.beta > cluster.inside.beta else cluster.inside
    flat_ring = ring(cluster.workers, replace(slow, gamma=cluster.link.gamma))
    two_level: dict[str, Seconds] = {
        f"hierarchical:{group}": inside + between["halving_doubling"].saying(share),
        f"torus:{group}": inside + between["ring"].saying(share),
    }
    return two_level | ({"ring": flat_ring} if share == 1 else {})


def gathered(cluster: Cluster) -> Line:
    """Return the cost of an inter-node all-gather as a function of one payload's size."""
    n, net = cluster.nodes, cluster.between
    return Line((n - 1).bit_length() * net.alpha, (n - 1) * net.beta)


def served(cluster: Cluster, servers: int) -> Line:
    """Return the cost of a parameter-server push and pull; `servers` = 0 shards over the workers.

    Each server receives from all nodes sequentially, which limits scaling. This is a lower bound:
    with little computation, contention at the servers adds about 25%.
    """
    n, net = cluster.nodes, cluster.between
    senders, shards = (n, servers) if servers else (n - 1, n)
    congestion = cluster.fabric.scatter(n)
    return Line(2 * senders * net.alpha, 2 * senders * congestion * net.beta / shards)


def neighbours(cluster: Cluster, degree: int) -> Line:
    """Return the cost of sending to `degree` neighbours sequentially."""
    net, peers = cluster.between, min(degree, cluster.nodes - 1)
    return Line(peers * net.alpha, peers * net.beta)
