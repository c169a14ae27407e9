"""What check_program.py says about a wrong program: where it hangs, and how its models differ."""

import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

Array = NDArray[np.float64]
Gradient = Callable[[Array, int], Array]
Train = Callable[..., object]

TOLERANCE = 1e-10  # far above the rounding errors of float64
POLL_SECONDS = 0.1
REPORT_SECONDS = 2.0  # for all ranks to say where they are, before one of them ends the job
HANGS = """\
train HANGS: no new step for {seconds:g} s. If it is only slow, raise --timeout.
In a deadlock, each rank waits for a call that another has not reached. Check that every send has a
receive with the matching rank, and use Sendrecv where all ranks both send and receive."""


class SynchronousComm(MPI.Intracomm):
    """A communicator whose sends wait for their receive, as MPI's do for large messages."""

    Send = MPI.Intracomm.Ssend
    send = MPI.Intracomm.ssend
    Isend = MPI.Intracomm.Issend
    isend = MPI.Intracomm.issend


class WatchedTrain:
    """A program's `train`, which ends the job if it reaches no new step for `timeout` seconds."""

    def __init__(self, train: Train, timeout: float, synchronous_sends: bool) -> None:
        self._train = train
        self._timeout = timeout
        self._synchronous_sends = synchronous_sends
        self._last_progress = 0.0
        self._has_returned = False

    def __call__(
        self, comm: MPI.Intracomm, gradient: Gradient, x: Array, steps: int, lr: float
    ) -> object:
        """Return the result of `train` once all ranks have one."""
        reached_steps = set()

        def watched_gradient(x: Array, t: int) -> Array:
            if t < steps and t not in reached_steps:  # an endless loop makes no progress
                reached_steps.add(t)
                self._last_progress = time.monotonic()
            return gradient(x, t)

        own_comm = comm.Dup()  # so that no collective of the program matches the barrier
        program_comm = SynchronousComm(comm) if self._synchronous_sends else comm
        done = threading.Event()
        self._last_progress = time.monotonic()
        threading.Thread(target=self._watch, args=(comm.rank, comm.size, done), daemon=True).start()
        try:
            result = self._train(program_comm, watched_gradient, x, steps, lr)
            self._has_returned = True
            own_comm.Barrier()
        finally:
            done.set()
        own_comm.Free()
        return result

    def _watch(self, rank: int, size: int, done: threading.Event) -> None:
        """Wait in a thread, which keeps running while the main thread blocks in MPI."""
        while time.monotonic() - self._last_progress < self._timeout:
            if done.wait(POLL_SECONDS):
                return

        time.sleep(REPORT_SECONDS * rank / size)  # the ranks print in order
        if rank == 0:
            print(HANGS.format(seconds=self._timeout))
        print(f"rank {rank} {self._position()}", flush=True)
        time.sleep(2 * REPORT_SECONDS)
        MPI.COMM_WORLD.Abort(1)

    def _position(self) -> str:
        """Return what the main thread is executing."""
        if self._has_returned:
            return "has returned from train"
        frame = sys._current_frames()[threading.main_thread().ident or 0]
        call = traceback.extract_stack(frame)[-1]
        return f"is at {call.filename}:{call.lineno}: {call.line}"


def wrong_entries(models: Array, expected: Array) -> NDArray[np.bool_]:
    """Return where `models` differ from `expected` by more than rounding, or are NaN."""
    is_close: NDArray[np.bool_] = np.abs(models - expected) <= TOLERANCE * np.abs(expected).max()
    return ~is_close


def describe_difference(models: Array, expected: Array, rounds: int) -> Iterator[str]:
    """Yield lines on the ranks' models (ranks, d) after the first round in which they differ."""
    is_wrong = wrong_entries(models, expected)
    yield (
        f"first difference: after round {rounds}, on {is_wrong.any(axis=1).sum()} of {len(models)} "
        f"ranks, in {is_wrong.any(axis=0).sum()} of {models.shape[1]} entries"
    )
    if not np.isfinite(models).all():
        yield "Your models are not finite. Check divisions, and buffers that were never filled."
        return

    factor = np.vdot(models, expected) / np.vdot(expected, expected)
    ranks_agree = not wrong_entries(models, models[0]).any()
    if factor and not wrong_entries(models / factor, expected).any():
        yield f"Your models are {factor:.4g} times the library's. Check signs and divisions."
    elif not wrong_entries(models.mean(axis=0), expected.mean(axis=0)).any():
        yield "The mean over the ranks is right. Check who receives what, and with which weight."
    elif ranks_agree:
        yield "Your ranks agree on a wrong model. Check which entries each sends, and their sum."
    elif not wrong_entries(expected, expected[0]).any():
        yield "Your ranks' models differ, and should be equal. Check who receives what."
    if rounds > 1:
        yield "Earlier rounds match. Check what a round keeps for the next, such as a residual."
