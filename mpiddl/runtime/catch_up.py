"""Bring the models of workers that finished early up to date, once training has ended.

A worker's model dates from its last step. If the others went on for long, it would spoil the mean
of the models, which is the result. So it is replaced by the mean of the models that are up to date.

Cost    one uncounted all-reduce of the model, and only if a worker is outdated
"""

from collections.abc import Sequence

from mpiddl.arrays import namespace
from mpiddl.comm.engine import Task
from mpiddl.core import Core
from mpiddl.event_log import CATCH_UP_LOG
lazy from mpiddl.architecture.pairwise import Pairwise

# A worker with this share of the most rounds is up to date. Requiring all of them would often leave
# a single model, which is noisier than a mean and leans towards its worker's data.
MIN_SHARE_OF_ROUNDS = 0.75


def outdated_workers(core: Core, rounds: Sequence[int]) -> list[int]:
    """Return the workers whose models have fallen behind, given the `rounds` that each took."""
    architecture = core.variant.architecture
    if architecture.global_mean:  # a finished worker still takes part in every all-reduce
        return []

    workers = range(len(rounds))
    required = MIN_SHARE_OF_ROUNDS * max(rounds)
    if min(rounds) >= required:
        return []

    current = [worker for worker in workers if rounds[worker] >= required]
    if isinstance(architecture, Pairwise):  # a finished worker still answers its neighbours
        adjacent = architecture.adjacency(len(rounds))
        current += [worker for worker in workers if adjacent[current, worker].any()]
    return sorted(set(workers) - set(current))


def catch_up(core: Core, outdated: Sequence[int]) -> Task[None]:
    """Set x on the `outdated` ranks to the mean model of the other workers; collective."""
    if not outdated:
        return
    x = core.replica.x
    rank = core.comm.rank
    current = set(range(core.workers)) - set(outdated)

    total = x.copy() if rank in current else namespace(x).zeros_like(x)
    yield from core.sum_models(total)
    if rank in outdated:
        namespace(x).divide(total, len(current), out=x)


def finish_run(core: Core) -> Task[None]:
    """Let the outdated workers of a `Run` catch up; collective."""
    rank = core.comm.rank
    order = core.recorder.replay_order
    outdated = outdated_workers(core, core.recorder.worker_rounds)

    # This changes the result, so a replay does it only for the workers that its order names.
    if core.variant.timing_dependent:
        if order is not None:
            outdated = [worker for worker in outdated if (CATCH_UP_LOG, worker) in order]
        if rank in outdated:
            core.recorder.event_log.record(CATCH_UP_LOG, rank, rank, rank, core.clock)
    yield from catch_up(core, outdated)
