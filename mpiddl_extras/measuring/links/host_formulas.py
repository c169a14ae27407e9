"""The bytes that leave a host in one round, if several ranks share its link.

Notation h: hosts; r: consecutive ranks on each; n = h r; p: bytes of a rank's payload
Sum      Payloads that can be summed, such as dense vectors, are summed within each host first, as
         by the collective `auto`. The hosts then act as h ranks, and each sends 2 (h - 1) p / h.
Gather   Other payloads travel in cyclic shifts. If all ranks send over the distance d, then
         min(r, d, n - d) messages leave each host. The ring takes n - 1 shifts by 1. Bruck's
         all-gather shifts by d = 1, 2, 4, .., with min(d, n - d) payloads in a message.
Scatter  Each of a host's r ranks sends a shard of p / n bytes to the n - r owners on other hosts.
         The owners' shards are then gathered. This is exact if all shards have the same size.
Servers  On the workers' ranks, each of a host's r ranks pushes a shard to the n - r servers on
         other hosts, and each of its r servers replies to the n - r workers there. If the servers
         have hosts of their own, a workers' host sends r whole pushes, and no reply.
Gossip   Each edge of the graph between two hosts carries one payload.
Groups   One rank of every G sends a payload, so r / G takes the place of r. The dense messages
         within a group stay on its host.
"""

from collections.abc import Sequence
from fractions import Fraction
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from theory.communication.cost.exchanges import HEADER

Form = Literal["sum", "gather", "scatter"]


def bytes_leaving_host(
    form: Form, payload: int, *, hosts: int, per_host: int, group: int = 1, gather: str = "bruck"
) -> Fraction:
    """Return the mean over the hosts. With "scatter", `payload` is the bytes of all shards."""
    r = _senders_per_host(hosts, per_host, group)
    n = hosts * r
    match form:
        case "sum":
            return Fraction(2 * (hosts - 1) * payload, hosts)
        case "gather":
            return _gathered(gather, Fraction(payload), n, r)
        case "scatter":
            shard = Fraction(payload, n)
            return r * (n - r) * shard + _gathered(gather, shard, n, r)
    raise ValueError(f"the form must be sum, gather or scatter, got {form!r}")


def server_bytes_leaving_host(
    push: int, reply: int, *, hosts: int, per_host: int, group: int = 1, dedicated: bool = False
) -> Fraction:
    """Return the mean over the workers' hosts. `push` and `reply` are the bytes of all shards.

    `dedicated` servers are on further hosts, from which each of these receives r replies.
    """
    r = _senders_per_host(hosts, per_host, group)
    n = hosts * r
    if dedicated:
        return Fraction(r * push)
    return Fraction(r * (n - r) * (push + reply), n)


def gossip_bytes_leaving_host(
    payload: int, matrices: Sequence[NDArray[np.float64]], *, hosts: int
) -> Fraction:
    """Return the mean over the hosts, and over the mixing `matrices` of all their senders."""
    senders = len(matrices[0])
    host_of = np.arange(senders) * hosts // senders
    is_between_hosts = host_of[:, None] != host_of
    edges = sum(int(np.count_nonzero(matrix[is_between_hosts])) for matrix in matrices)
    return Fraction(edges * payload, hosts * len(matrices))


def _senders_per_host(hosts: int, per_host: int, group: int) -> int:
    if min(hosts, per_host, group) < 1 or per_host % group:
        raise ValueError(
            f"the formula needs hosts that hold whole groups, got {hosts} hosts of {per_host} "
            f"ranks and groups of {group}"
        )
    return per_host // group


def _gathered(name: str, payload: Fraction, n: int, r: int) -> Fraction:
    """Return the bytes that leave a host of r senders in the all-gather `name` among n."""
    if name not in ("ring", "bruck"):
        raise ValueError(f"the all-gather must be ring or bruck, got {name!r}")
    if n == r:  # a single host
        return Fraction(0)
    if name == "ring":
        return (n - 1) * payload

    distances = (2**step for step in range((n - 1).bit_length()))
    records = sum(min(r, d, n - d) * min(d, n - d) for d in distances)
    return records * (payload + HEADER)
