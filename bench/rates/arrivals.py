"""Arrival orders that are designed to show what asynchrony costs.

Random delays mostly cancel, so runs with them are faster than the theorems. In these orders all
workers take equally many steps, and none is more than `lead` rounds ahead of another.
"""

from collections import defaultdict
from math import isfinite
from typing import Any, NamedTuple

import numpy as np

from mpiddl.architecture import replay
from mpiddl.architecture.gossip import Gossip
from mpiddl.architecture.pairwise import Pairwise, partners
from mpiddl.architecture.stale_gossip import SKIPPED
from mpiddl.arrays import Array
from mpiddl.event_log import ReplayOrder
from mpiddl.train import Run

type Choices = defaultdict[tuple[int, int], list[int]]  # by bucket and rank


class Arrivals(NamedTuple):
    """One order, as the `ArrivalOrder.events` of a block and as the library's replay order."""

    events: list[Any]
    replay_order: ReplayOrder


def design(run: Run, *, rounds: int, lead: int, requests_cross: bool = True) -> Arrivals:
    """Return an order of `rounds` rounds for an asynchronous run that has one bucket.

    In AD-PSGD, either the `requests_cross` or the workers take turns of `lead` steps.
    """
    architecture = run.variant.architecture
    n = run.problem.workers
    if isinstance(architecture, Gossip):
        (matrix,) = architecture.matrices(n)
        return _bursts(matrix, rounds, lead, mixes_again=isfinite(run.variant.sync.staleness))

    # Each worker in turn sends `lead` updates, which pull the model towards its own optimum.
    turns = sorted((t // lead, worker) for t in range(rounds) for worker in range(n))
    senders = [worker for _, worker in turns]
    if isinstance(architecture, Pairwise):
        drawn = partners(architecture.adjacency(n), run.problem.seed, [rounds] * n)
        chosen = [sequence.tolist() for sequence in drawn]
        choices = _alternating_halves(chosen) if requests_cross else _single_pairs(chosen, senders)
        events = [(replay.senders(choices[0, worker]), chosen[worker]) for worker in range(n)]
        return Arrivals(events, dict(choices))
    if architecture.has_servers:
        return Arrivals(senders, {(0, 0): senders})
    return _solo_rounds(senders, n)


def _solo_rounds(senders: list[int], workers: int) -> Arrivals:
    """Eager-SGD: each all-reduce has the update of one worker, who then reads the result."""
    replay_order = {}
    for worker in range(workers):
        contributes = np.equal(senders, worker)
        replay_order[0, worker] = contributes.cumsum().tolist()
        reads = np.flatnonzero(contributes) + 1
        reads[-1] = len(senders)  # the last read waits for all updates
        replay_order[0, workers + worker] = reads.tolist()
    return Arrivals([(sender, sender) for sender in np.array(senders)[:, None]], replay_order)


def _bursts(matrix: Array, rounds: int, lead: int, mixes_again: bool) -> Arrivals:
    """Gossip: nothing arrives for `lead` rounds, and then the newest models of all neighbours."""
    latest = np.arange(1, rounds + 1) // (lead + 1) * (lead + 1) - 1
    latest[-1] = rounds - 1  # the last round waits for all models
    is_new = np.diff(latest, prepend=-1) > 0
    choices = np.where(is_new | mixes_again, latest, SKIPPED)  # ASP mixes a model only once

    events = []
    replay_order = {}
    for worker, weights in enumerate(matrix):
        neighbours = [other for other, weight in enumerate(weights) if weight and other != worker]
        versions = np.tile(latest[:, None], len(neighbours))
        events.append((neighbours, versions))
        replay_order[0, worker] = choices.repeat(len(neighbours)).tolist()
    return Arrivals(events, replay_order)


def _single_pairs(chosen: list[list[int]], senders: list[int]) -> Choices:
    """AD-PSGD: each sender averages with its next `chosen` partner before anyone else acts."""
    next_partners = [iter(sequence) for sequence in chosen]
    choices: Choices = defaultdict(list)
    for worker in senders:
        for rank in worker, next(next_partners[worker]), worker:  # the request, reply and read
            choices[0, rank].append(worker)
    return choices


def _alternating_halves(chosen: list[list[int]]) -> Choices:
    """AD-PSGD: half of the workers send their requests at once, and then the other half.

    So requests cross, and models are averaged while their gradients are computed.
    """
    n = len(chosen)
    choices: Choices = defaultdict(list)
    for t in range(len(chosen[0])):
        for half in (range(n // 2), range(n // 2, n)):
            for worker in half:  # the requests
                choices[0, worker].append(worker)
            for worker in half:  # the replies
                partner = chosen[worker][t]
                is_crossing = partner in half and chosen[partner][t] == worker
                choices[0, partner].append(-1 - worker if is_crossing else worker)
            for worker in half:  # the reads
                choices[0, worker].append(worker)
    return choices
