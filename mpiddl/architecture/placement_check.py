"""A warning that the order of the ranks on their hosts, such as round-robin, costs traffic.

Idea    Most algorithms send most to nearby ranks, but some do not, and `allreduce:auto` adapts. So
        the messages are measured. In its first rounds, each worker counts its bytes between hosts,
        and those that the same messages would make if each host had consecutive ranks.
Cost    one short, uncounted message from each worker to rank 0, for which no step waits. A job
        whose hosts have consecutive ranks has no such check.
"""

import warnings
from collections.abc import Sequence

import numpy as np

from mpiddl.architecture.excess import HOW_TO_PLACE, TrafficWarning, has_advised_placement
from mpiddl.arrays import Array
from mpiddl.comm import Communicator, Request
from mpiddl.comm.engine import Engine, Task

TAG = 17  # on the uncounted communicator
ROUNDS = 32  # that are measured; a shorter run is judged when it ends
MIN_RATIO = 1.1  # of the bytes; less can come from headers and from shards of unequal size
MIN_SHARE_OF_ROUNDS = 0.8  # that must cost more; with random partners, some do so by chance


class PlacementCheck:
    """One worker's part of the check; `hosts` has an entry for each rank of `comm`."""

    def __init__(
        self, comm: Communicator, engine: Engine, hosts: Sequence[int], workers: int
    ) -> None:
        self.comm = comm
        self.engine = engine
        self.workers = workers
        self.placements = hosts, sorted(hosts)  # the actual one, and the consecutive one
        self.totals = [self._bytes_between_hosts()]  # at the start, and after each round

        # The bytes by worker, round and placement. Only rank 0 has rows for the other workers.
        self.counts = np.zeros((workers if comm.rank == 0 else 1, ROUNDS, 2), np.int64)
        self.requests: list[Request] = []
        self.is_measuring = True
        self.is_to_judge = comm.rank == 0

    def after_round(self) -> None:
        """Count a round; on rank 0, judge once all workers have reported."""
        if self.is_measuring:
            self.totals.append(self._bytes_between_hosts())
            if len(self.totals) > ROUNDS:
                self._report()
        elif self.is_to_judge and all(request.done for request in self.requests):
            self._judge()

    def close(self) -> Task[None]:
        """Complete the check, if the run was too short for that; all workers call this."""
        if self.is_measuring:
            self.totals.append(self._bytes_between_hosts())
            self._report()
        yield self.requests
        if self.is_to_judge:
            self._judge()

    def _bytes_between_hosts(self) -> list[int]:
        """Return this worker's bytes under each placement, with dedicated servers' replies."""
        traffic = self.comm.traffic
        counts = list(traffic.sent_to.items())
        for peer, count in traffic.received_from.items():
            if peer >= self.workers:
                counts.append((peer, count))
        return [
            sum(count.bytes for peer, count in counts if hosts[peer] != hosts[self.comm.rank])
            for hosts in self.placements
        ]

    def _report(self) -> None:
        self.is_measuring = False
        by_round = np.diff(self.totals, axis=0)
        self.counts[0, : len(by_round)] = by_round

        comm = self.comm.uncounted()
        rows = self.counts.reshape(len(self.counts), -1)
        if comm.rank == 0:
            self.requests = [comm.irecv(rows[peer], peer, TAG) for peer in range(1, self.workers)]
        else:
            self.requests = [comm.isend(rows[0], 0, TAG)]

    def _judge(self) -> None:
        self.is_to_judge = False
        actual, consecutive = self.counts.sum(axis=0).T
        if costs_more(actual, consecutive) and not has_advised_placement(self.engine):
            warnings.warn(
                "the ranks of a host are not consecutive, so the first rounds sent "
                f"{actual.sum():,} bytes between hosts instead of {consecutive.sum():,}: "
                f"{HOW_TO_PLACE}",
                TrafficWarning,
                stacklevel=1,
            )


def costs_more(actual: Array, consecutive: Array) -> bool:
    """Return whether the `actual` bytes (rounds,) are the larger, in all and in most rounds."""
    costlier_rounds = np.count_nonzero(actual > consecutive)
    active_rounds = np.count_nonzero(actual + consecutive)
    is_steady = costlier_rounds >= MIN_SHARE_OF_ROUNDS * active_rounds
    return bool(is_steady and actual.sum() > MIN_RATIO * consecutive.sum())
