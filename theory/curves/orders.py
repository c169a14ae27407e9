"""The arrival order of an asynchronous run, read from its event log and checked.

Three kinds of rule are recomputed from the order, without trusting the run's own bookkeeping:
staleness (no read is older than the bound), quorum (a round has enough contributions) and delivery
(every update arrives exactly once, over an edge of the graph).

The log has one row per event. Its columns are `BUCKET`, `NODE`, `OUTCOME`, the worker, its round
(clock), the delay of an update, and the staleness of a read in rounds.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from theory.curves.algorithm import Algorithm, Array, Block

BUCKET = "lane"
NODE = "place"  # the server or worker at which the event happened
OUTCOME = "choice"  # whose update arrived, or which version was read
SNAPSHOTS = -1  # the bucket number of log rows that tell which snapshots a curve shows
SKIPPED = -2  # in place of a version: the worker mixed no model of this neighbour


class RuleViolation(Exception):
    """An event log breaks a rule of its algorithm."""


def require(condition: Any, rule: str) -> None:
    """Raise RuleViolation unless all of `condition` is true."""
    if not np.all(condition):
        raise RuleViolation(rule)


@dataclass(frozen=True)
class ArrivalOrder:
    """The timing-dependent choices of a run of `rounds` rounds. A longer recursion repeats them.

    `events` has one entry per block, in the form of the architecture's reader. `snapshots`
    (points, n) has the round of each worker's model at each point of the curve; None with servers.
    """

    rounds: int
    events: list[Any]
    snapshots: Array | None


def read_order(algorithm: Algorithm, log: Mapping[str, Array], rounds: int) -> ArrivalOrder:
    """Return the order in an event log, given by columns; RuleViolation if it breaks a rule."""
    readers = {"allreduce": _partial_rounds, "gossip": _versions, "pairwise": _pairwise_events}
    reader: Any = _backup if algorithm.options.get("backup") else _pushes
    reader = readers.get(algorithm.architecture, reader)
    events = [reader(algorithm, log, block, rounds) for block in algorithm.blocks]
    age = log["staleness"].max()
    require(age <= algorithm.staleness, f"staleness: the run logged a read {age} rounds old")
    if algorithm.has_servers:
        return ArrivalOrder(rounds, events, None)
    snapshots = [_rows_at(log, SNAPSHOTS, i)[OUTCOME] for i in range(algorithm.n)]
    return ArrivalOrder(rounds, events, np.array(snapshots).T)


def _rows_at(log: Mapping[str, Array], bucket: int, node: int) -> dict[str, list[int]]:
    rows = np.flatnonzero((log[BUCKET] == bucket) & (log[NODE] == node))
    return {name: column[rows].tolist() for name, column in log.items()}


def _pushes(algorithm: Algorithm, log: Mapping[str, Array], block: Block, rounds: int) -> list[int]:
    """Return the workers in the order in which a server applied their updates."""
    order = _rows_at(log, block.bucket, block.server)[OUTCOME]
    counts = [0] * algorithm.n
    expected = dict.fromkeys(range(algorithm.n), rounds)
    require(Counter(order) == expected, "delivery: a server lost or repeated an update")
    for i in order:
        if (ahead := counts[i] - min(counts)) > algorithm.staleness:
            raise RuleViolation(f"staleness: worker {i} ran {ahead} rounds ahead of the slowest")
        counts[i] += 1
    return order


def _backup(algorithm: Algorithm, log: Mapping[str, Array], block: Block, rounds: int) -> list[int]:
    """Return the workers in the order in which their updates, late ones included, arrived."""
    rows = _rows_at(log, block.bucket, block.server)
    quorum = algorithm.n - algorithm.options["backup"]
    on_time = [t for t, delay in zip(rows["clock"], rows["delay"], strict=True) if not delay]
    expected = np.repeat(np.arange(rounds), quorum).tolist()
    require(on_time == expected, f"quorum: a round did not close with exactly {quorum} updates")
    pushes = Counter(zip(rows["worker"], rows["clock"], strict=True))
    require(max(pushes.values()) == 1, "delivery: a server received an update twice")
    return rows["worker"]


def _partial_rounds(
    algorithm: Algorithm, log: Mapping[str, Array], block: Block, rounds: int
) -> list[tuple[Array, Array]]:
    """Return for each all-reduce the workers that contribute, and those that read its result."""
    n = algorithm.n
    quorum = algorithm.options["quorum"]
    quorum = {"majority": n // 2 + 1, "solo": 1}.get(quorum, quorum)

    # counts[k, i] is the number of worker i's updates in the first k all-reduces, and reads[t, i]
    # the number of all-reduces in the model that it read after its round t.
    columns = [_rows_at(log, block.bucket, node)[OUTCOME] for node in range(2 * n)]
    lengths = [len(columns[0])] * n + [rounds] * n
    require([*map(len, columns)] == lengths, "delivery: a rank missed an all-reduce or a read")
    counts = np.array([[0, *column] for column in columns[:n]]).T
    reads = np.array(columns[n:]).T
    new = np.diff(counts, axis=0)
    complete = np.isin(new, (0, 1)).all() and (counts[-1] == rounds).all()
    require(complete and reads.max() <= len(new), "delivery: an update was lost or repeated")

    # A round may start early if too few workers are as far behind as its slowest contributor.
    slowest = np.where(new, counts[1:], rounds + 1).min(axis=1, keepdims=True)
    may_start_early = (counts[:-1] < slowest).sum(axis=1) < quorum
    allowed = (new.sum(axis=1) >= quorum) | may_start_early
    require(allowed, f"quorum: an all-reduce started with fewer than {quorum} updates")

    # A read has all of the worker's own updates, and nobody's lag by more than the bound.
    pushed = np.arange(1, rounds + 1)[:, None]
    require(counts[reads, np.arange(n)] == pushed, "delivery: a worker missed its own update")
    age = (pushed - counts.min(axis=1)[reads]).max()
    require(age <= algorithm.staleness, f"staleness: a worker read a model {age} rounds old")

    readers = np.zeros(new.shape, bool)
    readers[reads - 1, np.arange(n)] = True
    return [(np.flatnonzero(a), np.flatnonzero(b)) for a, b in zip(new, readers, strict=True)]


def _versions(
    algorithm: Algorithm, log: Mapping[str, Array], block: Block, rounds: int
) -> list[tuple[list[int], Array]]:
    """Return each worker's neighbours, and the latest versions (rounds, neighbours) it had."""
    result = []
    for i, weights in enumerate(algorithm.matrices[0]):
        rows = _rows_at(log, block.bucket, i)
        neighbours = [j for j, w in enumerate(weights) if w and j != i]
        complete = rows["worker"] == neighbours * rounds
        require(complete, f"delivery: worker {i} did not mix with every neighbour in every round")

        mixed = np.array(rows[OUTCOME], int).reshape(rounds, len(neighbours))
        versions = np.maximum.accumulate(mixed.clip(min=-1), axis=0)
        age = (np.arange(rounds)[:, None] - versions).max(initial=0)
        require(age <= algorithm.staleness, f"staleness: worker {i} mixed a model {age} rounds old")
        ordered = (mixed == versions)[mixed != SKIPPED].all() and (versions[-1] == rounds - 1).all()
        require(ordered, f"delivery: models reached worker {i} out of order, or not at all")
        result.append((neighbours, versions))
    return result


def is_mixed(algorithm: Algorithm, versions: Array) -> Array:
    """Return which `versions` (rounds, neighbours) are mixed: all under SSP, new ones under ASP."""
    is_new = np.diff(versions, axis=0, prepend=-1) > 0
    return is_new | np.isfinite(algorithm.staleness)


def _pairwise_events(
    algorithm: Algorithm, log: Mapping[str, Array], block: Block, rounds: int
) -> list[tuple[list[int], list[int]]]:
    """Return each worker's events, and its partner in each round.

    An event is the worker itself (a request and a read in turn) or the neighbour that it answers.
    """
    # Both counters are by (the worker that asks, the one that answers).
    logs = [_rows_at(log, block.bucket, i) for i in range(algorithm.n)]
    answered: Counter[tuple[int, int]] = Counter()
    asked: Counter[tuple[int, int]] = Counter()
    result = []
    for i, rows in enumerate(logs):
        # The log has -1 - j where requests cross. The recursion finds the crossings for itself.
        events = [max(outcome, -1 - outcome) for outcome in rows[OUTCOME]]
        own_events = []  # the partner at each request and each read
        for actor, partner in zip(events, rows["worker"], strict=True):
            if actor == i:
                own_events.append(partner)
            else:
                answered[actor, i] += 1
        require(len(own_events) == 2 * rounds, f"delivery: worker {i} lost or repeated an update")

        partners = own_events[1::2]  # at the reads
        if algorithm.n > 1:
            asked.update((i, partner) for partner in partners)
        result.append((events, partners))

    require(asked == answered, "delivery: a request was not answered exactly once")
    edges = [algorithm.matrices[0][pair] for pair in asked]
    require(edges, "delivery: two workers averaged that are not neighbours")
    return result


def largest_lead(algorithm: Algorithm, order: ArrivalOrder) -> int:
    """Return the least s for which the read for round t has all rounds < t - s and none > t + s."""
    lead = 0
    for events in order.events:
        counts = np.zeros(algorithm.n, int)
        for event in events:
            senders, readers = ([event], [event]) if algorithm.has_servers else event
            counts[senders] += 1
            for t in counts[readers]:
                lead = max(lead, t - counts.min(), counts.max() - 1 - t)
    return int(lead)


def longest_delay(algorithm: Algorithm, order: ArrivalOrder) -> int:
    """Return the most pushes of other workers that one server gets between two of one worker."""
    pushes = np.array(order.events[0] * 2)  # a long run repeats the order
    return int(max(np.diff(np.flatnonzero(pushes == i)).max() - 1 for i in range(algorithm.n)))
