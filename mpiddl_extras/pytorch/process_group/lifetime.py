"""Create the process groups, free them, and leave them when the script ends or fails."""

import atexit
import sys
from collections import Counter
from collections.abc import Sequence
from datetime import timedelta
from typing import Any

import torch.distributed as dist
from mpi4py import MPI
from mpi4py.run import set_abort_status

from mpiddl.comm.guard import check_launcher, duplicate
from mpiddl.comm.out_of_band import wait_with_backoff
from mpiddl.system.launcher import require_own_launcher
from mpiddl_extras.pytorch import internals
from mpiddl_extras.pytorch.process_group.group import (
    BACKEND,
    FAILED,
    ProcessGroup,
    groups,
    last_calls,
)
from mpiddl_extras.pytorch.process_group.transfer import (
    keep_alive,
)
from mpiddl_extras.pytorch.versions import with_version_note

_init_process_group = dist.init_process_group  # `python -m mpiddl launch` replaces it


def _free_dropped_groups(comm: MPI.Intracomm) -> None:
    """Free the groups within `comm` that all their ranks have destroyed and dropped; collective.

    As with Gloo, a group works as long as the script refers to it. Each rank's garbage collector
    has its own timing, whereas freeing is collective, so the ranks vote.
    """
    dropped = [
        key for key, call in last_calls.items() if call.group() is None and call.request.Test()
    ]
    votes = Counter(key for keys in comm.allgather(dropped) for key in keys)
    for key in sorted(dropped):
        if votes[key] == len(key.ranks):
            last_calls.pop(key).comm.Free()


def free_destroyed_groups() -> None:
    """Free all destroyed groups once the script has ended, and wait for their ranks; collective."""
    for key, call in sorted(last_calls.items()):
        if call.group() not in groups:
            wait_with_backoff(call.request)
            last_calls.pop(key).comm.Free()


def _subset(comm: MPI.Intracomm, ranks: Sequence[int]) -> MPI.Intracomm:
    """Return a communicator of the `ranks` of `comm`; collective on these."""
    everyone = comm.Get_group()
    members = everyone.Incl(ranks)
    subset = MPI.Intracomm(comm.Create_group(members))
    members.Free()
    everyone.Free()
    return subset


@with_version_note
def initialize(
    comm: MPI.Intracomm | None, timeout: timedelta | None, kind: type = ProcessGroup
) -> None:
    """Make the ranks of `comm` PyTorch's default group; it and its subgroups have class `kind`."""
    if comm is None:
        check_launcher((comm := MPI.COMM_WORLD).size)
        require_own_launcher(comm.size)

    def create(options: Any, unused: object) -> Any:
        ranks = options.global_ranks_in_group
        own = _subset(comm, ranks) if ranks else duplicate(comm)
        _free_dropped_groups(own)
        return kind(own, options.group_id, options.timeout)

    internals.register_backend(BACKEND, create)
    store = dist.HashStore()
    _init_process_group(BACKEND, timeout=timeout, world_size=comm.size, rank=comm.rank, store=store)
    atexit.unregister(_at_exit)
    atexit.register(_at_exit)


def announce_end() -> None:
    """Tell the ranks of every group that this one makes no more calls, so that theirs raise."""
    for group in groups:
        group.leave("the end of the script")


def abandon() -> None:
    """After a failure, make the other ranks' calls raise, and wait for none of them at exit."""
    for group in groups:
        group.leave(FAILED)
    while last_calls:
        _, call = last_calls.popitem()
        keep_alive(call.request)
    atexit.unregister(_at_exit)


def _at_exit() -> None:
    if hasattr(sys, "last_value") and not hasattr(sys, "ps1"):
        set_abort_status(1)  # MPI_Finalize would wait for ranks that wait for this one
    elif not MPI.Is_finalized():
        announce_end()
        for call in last_calls.values():
            wait_with_backoff(call.request)
