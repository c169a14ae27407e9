"""Check the library's byte counts and the theory's formula against the kernel's counters.

The bytes that a host's ranks record as sent to other hosts should equal the bytes that its
interfaces transmit in the same period, excluding packet headers. Where
host_formulas.py covers an exchange, it should give the mean of these over hosts.
"""

import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

import numpy as np

from mpiddl.architecture.excess import TrafficWarning
from mpiddl_extras.measuring.links.hosts import Placement
from mpiddl_extras.measuring.speed.bucket import BucketExchange
from mpiddl_extras.measuring.speed.measure import Measurement, summarize
lazy from mpiddl.variant import Variant
lazy from mpiddl_extras.measuring.links.host_bytes import bytes_between_hosts

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


HEADER_BYTES = 66  # Ethernet 14, IP 20, TCP 32
MAX_DEVIATION = 5.0  # percent, on any host
ENTRIES = 1 << 20
ENTRY_BYTES = 4  # float32
ROUNDS = 2
EXCHANGES = (
    "allreduce:ring / identity",
    "allreduce / topk:0.01",
    "allreduce:auto / identity",
    "ps / sign",
    "gossip:ring / qsgd:4",
    "allreduce:auto / fp16",
)
GROUPED_EXCHANGES = (  # with each host as a group, if it has several ranks
    "allreduce:auto,group={} / fp16",
    "allreduce:auto,group={} / sign",
    "ps:group={} / identity",
    "gossip:ring,group={} / identity",
)


class TxCounters(NamedTuple):
    """The transmit counters of this host."""

    bytes: int
    packets: int


def parse_counters(text: str) -> TxCounters:
    """Sum the counters of all non-loopback interfaces in `text`, the content of /proc/net/dev."""
    sent_bytes = 0
    sent_packets = 0
    for line in text.splitlines():
        interface, colon, rest = line.partition(":")
        if colon and interface.strip() != "lo":
            counters = rest.split()  # eight of what was received come first
            sent_bytes += int(counters[8])
            sent_packets += int(counters[9])
    return TxCounters(sent_bytes, sent_packets)


def _read_counters() -> TxCounters:
    return parse_counters(Path("/proc/self/net/dev").read_text("utf-8"))


def _exchanges(placement: Placement) -> Iterator[str]:
    yield from EXCHANGES
    if placement.per_host > 1:
        for text in GROUPED_EXCHANGES:
            yield text.format(placement.per_host)


def compare_byte_counts(comm: MPICommunicator, placement: Placement) -> Iterator[Measurement]:
    """Yield, on rank 0, how far the kernel's counts are from the others; collective."""
    update = np.random.default_rng(comm.rank).standard_normal(ENTRIES, np.float32)
    host = comm.rank // placement.per_host
    for text in _exchanges(placement):
        exchange = BucketExchange(comm, text, update, ROUNDS)

        # Barriers keep every rank's exchange between the two readings.
        comm.rendezvous()
        before = _read_counters()
        counted_before = _off_host_bytes(comm, host, placement)
        comm.rendezvous()
        with warnings.catch_warnings(action="ignore", category=TrafficWarning):
            exchange.run_rounds(ROUNDS)  # some are here because they send more than a dense one
        comm.rendezvous()
        after = _read_counters()
        counted = _off_host_bytes(comm, host, placement) - counted_before
        exchange.close()

        payload = after.bytes - before.bytes - HEADER_BYTES * (after.packets - before.packets)
        per_rank = comm.gather((payload, counted))
        if per_rank is not None:
            # Both are (ranks per host, hosts). Each rank reads the counters of its whole host.
            payloads, recorded = np.reshape(per_rank, (*placement, 2)).T
            deviation = 100 * np.abs(payloads[0] / recorded.sum(axis=0) - 1)
            yield summarize(f"bytes: {text}", "% off counters", [deviation.max()], MAX_DEVIATION)

            per_round = payloads[0].mean() / ROUNDS
            yield from compare_with_formula(text, exchange.variant, placement, per_round)


def compare_with_formula(
    text: str, variant: Variant, placement: Placement, measured: float
) -> Iterator[Measurement]:
    """Yield the bytes that left a host in a round and, if there is a formula, its deviation."""
    label = f"host bytes: {text}"
    yield summarize(label, "vectors per host", [measured / (ENTRIES * ENTRY_BYTES)])

    predicted = bytes_between_hosts(variant, ENTRIES, ENTRY_BYTES, *placement)
    if predicted is not None:
        deviation = 100 * abs(measured / float(predicted) - 1)
        yield summarize(label, "% off formula", [deviation], MAX_DEVIATION)


def _off_host_bytes(comm: MPICommunicator, host: int, placement: Placement) -> int:
    peers = comm.traffic.sent_to.items()
    return sum(count.bytes for peer, count in peers if peer // placement.per_host != host)
