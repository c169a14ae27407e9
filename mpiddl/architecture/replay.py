"""Validation of replay orders, the event orders of earlier runs; see `mpiddl.event_log`."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from math import inf

from mpiddl.errors import ConfigurationError
from mpiddl.event_log import ReplayOrder

REMEDY = "record it from a run with the same variant, workers and number of rounds"
RoundBound = Callable[[int], int]  # a round -> the round all must have pushed before its pull ends


def slowest_count(counts: Sequence[int], clocks: Sequence[int]) -> float:
    """Return the smallest count among unfinished workers, or inf if all have finished."""
    unfinished = (count for count, total in zip(counts, clocks, strict=True) if count < total)
    return min(unfinished, default=inf)


def senders(order: Sequence[int]) -> list[int]:
    """Return the worker of each choice, which is either the worker or -1 - worker."""
    return [int(choice if choice >= 0 else -1 - choice) for choice in order]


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


def require_server_replay(
    replay_order: ReplayOrder,
    servers: Mapping[tuple[int, int], int],
    clocks: Sequence[int],
    required_round: RoundBound,
) -> None:
    """Raise ConfigurationError unless the servers can process pushes in `replay_order`.

    `servers` holds the rank of each (bucket, server).
    """
    orders = [replay_order.get(location, ()) for location in servers]
    for ((bucket, server), rank), order in zip(servers.items(), orders, strict=True):
        if Counter(order) != Counter(dict(enumerate(clocks))):
            raise ConfigurationError(
                f"the replay order of bucket {bucket} on server {server} (rank {rank}) does "
                f"not match the round counts {tuple(clocks)}: {REMEDY}"
            )

    if not is_replayable(orders, clocks, required_round):
        raise ConfigurationError(f"the replay order would deadlock workers and servers: {REMEDY}")


def is_replayable(
    orders: Sequence[Sequence[int]], clocks: Sequence[int], required_round: RoundBound
) -> bool:
    """Return whether every worker finishes if the servers process pushes in these `orders`.

    `orders` holds the order of the workers for each bucket and server; each appears once per round.
    """
    sent = [1] * len(clocks)  # pushes per worker; the first never waits
    received = [[0] * len(clocks) for _ in orders]
    remaining = [list(reversed(order)) for order in orders]

    progressed = True
    while progressed:
        progressed = False
        for order, counts in zip(remaining, received, strict=True):
            while order and counts[order[-1]] < sent[order[-1]]:
                counts[order.pop()] += 1
                progressed = True

        slowest = min((slowest_count(counts, clocks) for counts in received), default=inf)
        for worker, total in enumerate(clocks):
            required = required_round(sent[worker] - 1)
            processed = (counts[worker] == sent[worker] for counts in received)
            if sent[worker] < total and all(processed) and required < slowest:
                sent[worker] += 1
                progressed = True

    return not any(remaining)
