"""How late a row's gradients are applied, in rounds: n updates by n workers make one round.

This is the delay of the theorems. A run's *staleness* is the lead over the slowest worker instead,
which can be large while all gradients are nearly fresh.
"""

import numpy as np

from mpiddl.architecture.allreduce import AllReduce
from mpiddl.architecture.parameter_server import ServerArchitecture
from mpiddl.arrays import Array
from mpiddl.event_log import EventRecord
from mpiddl.train import Run


def rounds_late(run: Run, event_log: Array | None) -> dict[str, float] | None:
    """Return the mean and the longest delay; None if there is no staleness or no global model."""
    staleness = run.variant.sync.staleness
    architecture = run.variant.architecture
    n = run.problem.workers
    if not staleness or not isinstance(architecture, AllReduce | ServerArchitecture):
        return None

    if not run.variant.timing_dependent:  # a pipeline, which has to fill first
        delays = np.minimum(np.arange(run.rounds), staleness)
    elif event_log is None:
        return None
    elif isinstance(architecture, AllReduce):
        if architecture.accumulate:  # the log has one delay for a sum of updates
            return None
        delays = _missed_with_quorum(event_log, n) / n
    else:
        delays = _column(event_log, "delay") / n
    return {"mean": float(delays.mean()), "max": float(delays.max())} if delays.size else None


def _column(event_log: Array, name: str) -> Array:
    """Return one field of the first bucket's events."""
    fields = EventRecord._fields
    return event_log[event_log[:, fields.index("bucket")] == 0, fields.index(name)]


def _missed_with_quorum(event_log: Array, n: int) -> Array:
    """Return how many updates each gradient missed. The log counts partial all-reduces instead."""
    is_push = _column(event_log, "location") < n
    delays = _column(event_log, "delay")[is_push].reshape(n, -1)  # by worker and all-reduce
    has_update = delays >= 0

    # A gradient that all-reduce k applies with the delay d missed all updates of k - d to k - 1.
    updates_before = np.cumsum([0, *has_update.sum(axis=0)])
    _, applied_in = np.nonzero(has_update)
    return updates_before[applied_in] - updates_before[applied_in - delays[has_update]]
