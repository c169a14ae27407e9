"""Validation of replay orders, the event orders of earlier runs; see `mpiddl.event_log`."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from math import inf

from mpiddl.errors import ConfigurationError
from mpiddl.event_log import ReplayOrder

REMEDY = "record it from a run with the same variant, workers and number of rounds"


def require_choices(replay_order: ReplayOrder, expected: Mapping[tuple[int, int], int]) -> None:
    """Raise ConfigurationError unless each (bucket, location) has `expected` entries."""
    for bucket, location in sorted({*replay_order, *expected}):
        found = len(replay_order.get((bucket, location), ()))
        required = expected.get((bucket, location), 0)
        if found != required:
            raise ConfigurationError(
                f"the replay order has {found} entries for location {location} of bucket "
                f"{bucket}, but this run needs {required}: {REMEDY}"
            )


def require_orders(
    replay_order: ReplayOrder,
    servers: Mapping[tuple[int, int], int],
    clocks: Sequence[int],
    at_least: Callable[[int], int],
) -> None:
    """Raise ConfigurationError unless the servers can process pushes in `replay_order`.

    `servers` holds the rank of each (bucket, server); see `can_be_followed` for `at_least`.
    """
    orders = [replay_order.get(location, ()) for location in servers]
    for ((bucket, server), rank), order in zip(servers.items(), orders, strict=True):
        if Counter(order) != Counter(dict(enumerate(clocks))):
            raise ConfigurationError(
                f"the replay order of bucket {bucket} on server {server} (rank {rank}) does "
                f"not match the round counts {tuple(clocks)}: {REMEDY}"
            )
    if not can_be_followed(orders, clocks, at_least):
        raise ConfigurationError(f"the replay order would deadlock workers and servers: {REMEDY}")


def can_be_followed(
    orders: Sequence[Sequence[int]], clocks: Sequence[int], at_least: Callable[[int], int]
) -> bool:
    """Return whether every worker finishes if the servers process pushes in these `orders`.

    `orders` holds the order of the workers for each bucket and server; each appears once per round.
    `at_least` maps a round to the round all workers must have pushed before the server replies.
    """
    sent = [1] * len(clocks)  # pushes per worker; the first never waits
    received = [[0] * len(clocks) for _ in orders]
    remaining = [list(reversed(order)) for order in orders]
    progressed = True
    while progressed:
        progressed, slowest = False, []
        for order, counts in zip(remaining, received, strict=True):
            while order and counts[order[-1]] < sent[order[-1]]:
                counts[order.pop()] += 1
                progressed = True
            unfinished = (count for count, end in zip(counts, clocks, strict=True) if count < end)
            slowest.append(min(unfinished, default=inf))
        for worker, end in enumerate(clocks):
            required = at_least(sent[worker] - 1)
            processed = (counts[worker] == sent[worker] for counts in received)
            if sent[worker] < end and all(processed) and required < min(slowest, default=inf):
                sent[worker] += 1
                progressed = True
    return not any(remaining)
