"""Keeps mpi4py's `reduce`, `allreduce`, `scan` and `exscan` from stopping the thread that serves.

Problem The first of these calls on a communicator duplicates it, and waits for all ranks with the
        GIL held (https://github.com/mpi4py/mpi4py/issues/784). A rank that needs this one to finish
        its step then never arrives.
Idea    On the trainer's communicator, make the first call during set-up. On COMM_WORLD that could
        match a call of the script, such as another thread's. So there the script's own first call
        begins with a barrier, which releases the GIL.
"""

import threading
from typing import cast

from mpi4py import MPI

from mpiddl.comm.guard import duplicate
from mpiddl.comm.mpi import MPICommunicator

# mpi4py takes the lock with this key in each reduction, and creates it in the first one.
REDUCTION_LOCK = "@commctx_intra"


def prepare_object_reductions(ours: MPICommunicator, comm: object) -> None:
    """Prepare the user's argument `comm`, and COMM_WORLD if it has the same ranks.

    Collective on `ours`, a duplicate of `comm`.
    """
    given = comm._base if isinstance(comm, MPICommunicator) else comm
    given = MPI.COMM_WORLD if given is None else given

    # This waits for late ranks, within the set-up's timeout. A freed communicator is false.
    if all(ours.allgather_short(bool(given))):
        cast(MPI.Intracomm, given).allreduce(0)

    if ours.size == MPI.COMM_WORLD.size and given != MPI.COMM_WORLD:
        _add_barrier_to_world(ours)


def _add_barrier_to_world(ours: MPICommunicator) -> None:
    """Let the first reduction on COMM_WORLD begin with a barrier, unless a rank has begun it."""
    lock_table = getattr(MPI, "_comm_lock_table", None)  # private, so a later version may lack it
    locks = lock_table(MPI.COMM_WORLD) if lock_table else {}
    if any(ours.allgather_short(lock_table is None or REDUCTION_LOCK in locks)):
        return

    lock = _LockWithBarrier(duplicate(ours._out_of_band))
    if locks.setdefault(REDUCTION_LOCK, lock) is not lock:
        lock.enter_barrier()  # for a thread that has begun its reduction meanwhile

    # Such a thread holds the GIL until all ranks join it. So nobody may wait before all are here.
    ours.allgather_short(None)
    lock.may_wait = True


class _LockWithBarrier:
    """A lock whose first use enters a barrier on `comm`, which it owns."""

    def __init__(self, comm: MPI.Intracomm) -> None:
        self.comm = comm
        self.lock = threading.RLock()
        self.barrier: MPI.Request | None = None
        self.may_wait = False

    def enter_barrier(self) -> None:
        """Tell the other ranks that this one has arrived, and wait for them if `may_wait`."""
        self.barrier = self.comm.Ibarrier()
        if self.may_wait:
            self.barrier.Wait()
            self.comm.Free()

    def __enter__(self) -> None:
        if self.barrier is None:
            self.enter_barrier()
        self.lock.acquire()

    def __exit__(self, *exception: object) -> None:
        self.lock.release()
