"""An all-reduce with the caller's own operation, along trees that follow the hosts.

Idea    On one host this is `halving_doubling`. On several, each host reduces to its first rank,
        those ranks all-reduce, and each broadcasts within its host. Folding to a power of two would
        overload some hosts' links, so any other number of hosts reduces a long vector by blocks.
Cost    2 (n-1) m bytes in total, of which 2 (h-1) m cross between h hosts, on any placement.
Sums    In a binary tree of depth about log2 n, which depends on the placement. One rank finishes
        each entry, so all ranks get the same bits.
"""

from collections.abc import Callable, Sequence
from typing import cast

from mpiddl.arrays import Array, ceil_div, namespace
from mpiddl.comm import Communicator, Request
from mpiddl.comm.collectives import halving_doubling, ring, tree
from mpiddl.comm.collectives.auto import RING_MIN_BYTES
from mpiddl.comm.collectives.blocks import block
from mpiddl.comm.collectives.broadcast import broadcast
from mpiddl.comm.collectives.subgroup import subgroup
from mpiddl.comm.engine import Task

Operation = Callable[[Array, Array], None]  # combines its second argument into its first


class _WithOperation:
    """A communicator whose `add` is `operation`; like decoding, that takes no simulated time."""

    def __init__(self, comm: Communicator, operation: Operation) -> None:
        self._comm = comm
        self._operation = operation

    def __getattr__(self, name: str) -> object:
        return getattr(self._comm, name)

    def add(self, target: Array, other: Array) -> Request:
        self._operation(target, other)
        return Request(done=True)


def allreduce(
    comm: Communicator, x: Array, tag: int, operation: Operation, hosts: Sequence[int]
) -> Task[None]:
    """Reduce x (b,) over all ranks, in place; `hosts` names each rank's host, or is empty."""
    comm = cast(Communicator, _WithOperation(comm, operation))
    ranks_by_host: dict[int, list[int]] = {}
    for rank, host in enumerate(hosts):
        ranks_by_host.setdefault(host, []).append(rank)
    if len(ranks_by_host) <= 1:
        yield from halving_doubling.allreduce(comm, x, tag)
        return

    within_host = subgroup(comm, ranks_by_host[hosts[comm.rank]])
    yield from tree.reduce(within_host, x, tag)

    if within_host.rank == 0:
        leaders = subgroup(comm, [ranks[0] for ranks in ranks_by_host.values()])
        if leaders.size.bit_count() > 1 and x.nbytes >= RING_MIN_BYTES * leaders.size:
            yield from _reduce_scatter(leaders, x, tag)
            yield from ring.allgather_blocks(leaders, x, tag)
        else:
            yield from halving_doubling.allreduce(leaders, x, tag)

    yield from broadcast(within_host, x, 0, tag)


def _reduce_scatter(comm: Communicator, x: Array, tag: int) -> Task[None]:
    """Like `ring.reduce_scatter` and with as many messages, but each block follows a tree.

    A rank holds partial sums of the blocks from its own one on. In each round it passes the second
    half of them to the rank for which they are the first.
    """
    n = comm.size
    own = comm.rank + 1
    scratch = namespace(x).empty(ceil_div(x.size, n), x.dtype)

    held = n
    while held > 1:
        kept = ceil_div(held, 2)
        dest = (comm.rank + kept) % n
        source = (comm.rank - kept) % n
        for index in range(own, own + held - kept):
            outgoing = block(x, index + kept, n)
            target = block(x, index, n)
            buffer = scratch[: target.size]
            yield [comm.isend(outgoing, dest, tag), comm.irecv(buffer, source, tag)]
            yield comm.add(target, buffer)
        held = kept
