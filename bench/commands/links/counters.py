"""Check the library's byte counts against the kernel's network interface counters.

The bytes that a host's ranks record as sent to other hosts should equal the bytes that its
interfaces transmit in the same period, excluding packet headers.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from bench.commands.links.hosts import Site
from bench.commands.speed.bucket import Exchange
from bench.commands.speed.measure import Measure, of_repetitions

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


HEADERS = 66  # bytes: Ethernet 14, IP 20, TCP 32
APART = 5.0  # maximum deviation on any host, in percent
ENTRIES, CLOCKS = 1 << 20, 2
EXCHANGES = (
    "allreduce:ring / identity",
    "allreduce / topk:0.01",
    "allreduce:auto / identity",
    "ps / sign",
    "gossip:ring / qsgd:4",
)


class Sent(NamedTuple):
    """The transmit counters of this host."""

    bytes: int
    packets: int


def sent(text: str) -> Sent:
    """Sum the counters of all non-loopback interfaces in `text`, the content of /proc/net/dev."""
    rows = (line.partition(":") for line in text.splitlines() if ":" in line)
    numbers = [rest.split() for name, _, rest in rows if name.strip() != "lo"]
    return Sent(sum(int(row[8]) for row in numbers), sum(int(row[9]) for row in numbers))


def _now() -> Sent:
    return sent(Path("/proc/self/net/dev").read_text("utf-8"))


def certified(comm: MPICommunicator, place: Site) -> Iterator[Measure]:
    """Yield, on rank 0, the deviation between kernel and library byte counts; collective."""
    step = np.random.default_rng(comm.rank).standard_normal(ENTRIES, np.float32)
    host = comm.rank // place.ranks
    for text in EXCHANGES:
        exchange = Exchange(comm, text, step, CLOCKS)
        comm.rendezvous()
        before, counted = _now(), -_remote_bytes(comm, host, place)
        comm.rendezvous()
        exchange.clocks(CLOCKS)  # run this many rounds
        comm.rendezvous()
        after, counted = _now(), counted + _remote_bytes(comm, host, place)
        exchange.close()
        payload = after.bytes - before.bytes - HEADERS * (after.packets - before.packets)
        per_rank = comm.gather((payload, counted))
        if per_rank is not None:
            payloads, ours = np.array(per_rank).reshape(place.hosts, place.ranks, 2).T
            deviation = 100 * np.abs(payloads[0] / ours.sum(axis=0) - 1)
            yield of_repetitions(f"bytes: {text}", "% off counters", [deviation.max()], APART)


def _remote_bytes(comm: MPICommunicator, host: int, place: Site) -> int:
    """Return the bytes that this rank has sent to other hosts so far."""
    peers = comm.traffic.to.items()
    return sum(count.bytes for peer, count in peers if peer // place.ranks != host)
