"""Keep `mpiddl.allreduce` from combining two different calls after a failure.

An exception can make a rank skip a call, and its next one would then take that place. So the ranks
of a call compare the failures that they have seen. If these differ, the job ends: after another
exception, the ranks could again go on at different places.
"""

from typing import Any

from mpiddl.errors import PeerFailed
from mpiddl.runtime import shutdown

Failures = tuple[bytes, ...]  # the ids of sessions


def seen_failures() -> Failures:
    """Return the sessions whose failure has been raised on this rank."""
    if not shutdown.open_sessions:  # the usual case, in a call that takes microseconds
        return ()
    return tuple(session._id for session in shutdown.open_sessions if session._abandoned)


def require_same_failures(comm: Any) -> None:
    """End the job if a rank has seen a session fail, and another of its ranks has not; collective.

    Only the ranks of `comm` count, and a session need not include all of them.
    """
    from mpiddl.comm.mpi import members_of  # lazy import: it initializes MPI

    own = {
        session._id: (
            session._world_ranks,
            str(session._coordinator.failure or session._driver.error),
        )
        for session in shutdown.open_sessions
        if session._abandoned
    }
    seen_by = dict(zip(members_of(comm), comm.allgather(own), strict=True))
    for rank, failures in seen_by.items():
        for key, (members, cause) in failures.items():
            if any(key not in seen_by[member] for member in members if member in seen_by):
                error = PeerFailed(
                    f"rank {rank} may be in another call of allreduce, because it has seen a "
                    f"failure that other ranks have not: {cause}. Put the trainer's `with` block "
                    "or its close() inside the `try` statement, and the call after that"
                )
                shutdown.end_job(error, comm)
