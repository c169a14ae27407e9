"""What the grader says about a wrong program: where it fails or hangs, and what differs."""

import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from operator import attrgetter
from pathlib import Path
from typing import NoReturn

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

Array = NDArray[np.float64]
Gradient = Callable[[Array, int], Array]

WORLD = MPI.COMM_WORLD  # all ranks, also while a program sees only some of them under that name
TOLERANCE = 1e-10  # far above the rounding errors of float64
FLOAT32_ROUNDING = 1e-6  # a few times the precision of float32
PEER_SHARE = 0.01  # a link with less of a rank's bytes carries only sizes or logged numbers
POLL_SECONDS = 0.1
REPORT_SECONDS = 2.0  # for all ranks to say where they are, before one of them ends the job
FAILED_TAG = 1
STALLED_TAG = 2
HANGS = """\
train HANGS on {size} ranks, with steps = {steps}: no new step for {seconds:g} s.
If it is only slow, raise --timeout. If all ranks wait in a send, use Sendrecv. Otherwise check that
every send has a receive with the matching rank, and that all ranks run as many rounds."""


class SynchronousComm(MPI.Intracomm):
    """A communicator whose sends wait for their receive, as MPI's do for large messages."""

    # Properties look the method up at each call, so they find it also while it is wrapped.
    Send = property(attrgetter("Ssend"))
    send = property(attrgetter("ssend"))
    Isend = property(attrgetter("Issend"))
    isend = property(attrgetter("issend"))


def end_job() -> NoReturn:
    """End all ranks with the exit code 1."""
    WORLD.Abort(1)  # may return, since it only signals mpirun
    time.sleep(REPORT_SECONDS)
    os._exit(1)


def name_ranks(ranks: Iterable[int]) -> str:
    """Return "rank 1" or "ranks 0, 3"."""
    numbers = [str(rank) for rank in ranks]
    return f"{'rank' if len(numbers) == 1 else 'ranks'} {', '.join(numbers)}"


def program_frames(stack: traceback.StackSummary) -> list[traceback.FrameSummary]:
    """Return the frames that belong neither to the grader nor to the modules that call for it."""
    folder = Path(__file__).parent
    entry_point = folder.parent / "examples" / "check_program.py"
    graders = {str(file) for file in (*folder.glob("*.py"), entry_point)}
    graders |= {"<frozen runpy>", contextmanager.__code__.co_filename}
    return [frame for frame in stack if frame.filename not in graders]


@contextmanager
def errors_printed_once(comm: MPI.Intracomm) -> Iterator[None]:
    """End the job if the block raises, with the traceback of the lowest rank that fails.

    The other ranks may be blocked in MPI, so those that fail agree among themselves who prints.
    """
    notices = comm.Dup()
    try:
        yield
    except (Exception, SystemExit) as error:  # sys.exit(0) must not look like a pass
        requests = [notices.isend(None, rank, FAILED_TAG) for rank in range(comm.size)]
        deadline = time.monotonic() + REPORT_SECONDS
        failed: list[int] = []
        while len(failed) < comm.size and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            MPI.Request.Testall(requests)
            failed = [rank for rank in range(comm.size) if notices.Iprobe(rank, FAILED_TAG)]

        if comm.rank == min(failed, default=comm.rank):
            frames = program_frames(traceback.extract_tb(error.__traceback__))
            print(f"your program FAILS on {name_ranks(failed)} of {comm.size}", flush=True)
            lines = traceback.format_list(frames) + traceback.format_exception_only(error)
            print(f"Traceback of rank {comm.rank}:\n{''.join(lines)}", file=sys.stderr, flush=True)
        else:
            time.sleep(2 * REPORT_SECONDS)
        time.sleep(REPORT_SECONDS / 2)  # for mpirun to pass the lines on
        end_job()
    notices.Free()


class Watchdog:
    """Ends the job if a worker reaches no new step for `timeout` seconds."""

    def __init__(self, comm: MPI.Intracomm, workers: int, steps: int, timeout: float) -> None:
        self._comm = comm.Dup()  # so that no collective of the program matches the barrier
        self._workers = workers
        self._steps = steps
        self._timeout = timeout
        self._reached_steps: set[int] = set()
        self._last_progress = time.monotonic()
        self._has_returned = False

    def reach(self, step: int) -> None:
        """Note that the program is at `step`. An endless loop makes no progress."""
        if step < self._steps and step not in self._reached_steps:
            self._reached_steps.add(step)
            self._last_progress = time.monotonic()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Watch the block, until all ranks have left it."""
        done = threading.Event()
        thread = threading.Thread(target=self._watch, args=(done,), daemon=True)
        thread.start()
        try:
            yield
            self._has_returned = True
            self._comm.Barrier()
        finally:
            done.set()
        thread.join()
        self._comm.Free()

    def _is_stalled(self) -> bool:
        if self._comm.rank >= self._workers:  # a server takes no steps, so rank 0 tells it
            return self._comm.Iprobe(source=0, tag=STALLED_TAG)
        return time.monotonic() - self._last_progress >= self._timeout

    def _watch(self, done: threading.Event) -> None:
        """Wait in a thread, which keeps running while the main thread blocks in MPI."""
        while not self._is_stalled():
            if done.wait(POLL_SECONDS):
                return

        rank, size = self._comm.rank, self._comm.size
        if rank == 0:
            for server in range(self._workers, size):
                self._comm.send(None, dest=server, tag=STALLED_TAG)
            print(HANGS.format(size=size, steps=self._steps, seconds=self._timeout))
        time.sleep(REPORT_SECONDS * rank / size)  # the ranks print in order
        print(f"rank {rank} {self._position()}", flush=True)
        time.sleep(2 * REPORT_SECONDS)
        end_job()

    def _position(self) -> str:
        """Return what the main thread is executing."""
        if self._has_returned:
            return "has returned from train"
        stack = traceback.extract_stack(sys._current_frames()[threading.main_thread().ident or 0])
        call = (program_frames(stack) or stack)[-1]
        return f"is at {call.filename}:{call.lineno}: {call.line}"


def wrong_entries(models: Array, expected: Array) -> NDArray[np.bool_]:
    """Return where `models` differ from `expected` by more than rounding, or are NaN."""
    is_close: NDArray[np.bool_] = np.abs(models - expected) <= TOLERANCE * np.abs(expected).max()
    return ~is_close


def common_factor(values: Array, expected: Array) -> float:
    """Return the number by which `values` are a multiple of `expected`, or 0 if there is none."""
    factor = float(np.vdot(values, expected) / np.vdot(expected, expected))
    return factor if factor and not wrong_entries(values / factor, expected).any() else 0.0


def describe_difference(
    models: Array,
    expected: Array,
    rounds: int,
    start: Array | float = 0.0,
    *,
    is_alone: bool = False,
) -> Iterator[str]:
    """Yield lines on the workers' models (n, d) after the first round in which they differ.

    `is_alone` says that no model depends on another worker. Their mean is then often right.
    """
    is_wrong = wrong_entries(models, expected)
    wrong_ranks = np.flatnonzero(is_wrong.any(axis=1))
    yield (
        f"first difference: after round {rounds}, on {len(wrong_ranks)} of {len(models)} "
        f"ranks, in {is_wrong.any(axis=0).sum()} of {models.shape[1]} entries"
    )
    if len(wrong_ranks) < len(models):
        yield (
            f"The model is wrong only on {name_ranks(wrong_ranks)}. Check code that depends on "
            "the rank, and the ends of ranges."
        )
    if not np.isfinite(models).all():
        yield "Your models are not finite. Check divisions, and buffers that were never filled."
        return
    if np.abs(models - expected).max() < FLOAT32_ROUNDING * np.abs(expected).max():
        yield "It is as small as the rounding of float32. Compute and send in float64."
        return

    if factor := common_factor(models, expected):
        yield f"Your models are {factor:.4g} times the library's. Check signs and divisions."
    elif factor := common_factor(models - start, expected - start):
        yield f"Your updates are {factor:.4g} times the library's. Check signs and divisions."
    elif rounds > 1:
        yield "Earlier rounds match. Check what a round keeps for the next, such as a residual."
    elif is_alone:
        yield (
            "In two rounds, no rank's gradients reach another rank's model. Check that the ranks "
            "exchange data, and that x gets the result."
        )
    elif not wrong_entries(models.mean(axis=0), expected.mean(axis=0)).any():
        yield "The mean over the ranks is right. Check who receives what, when, and its weight."
    elif not wrong_entries(models, models[0]).any():
        yield "Your ranks agree on a wrong model. Check which entries each sends, and their sum."
    elif not wrong_entries(expected, expected[0]).any():
        yield "Your ranks' models differ, and should be equal. Check who receives what, and when."


def describe_excess(
    nbytes: Array, workers: int, max_bytes: float, max_peers: float
) -> Iterator[str]:
    """Yield a line for each limit that is broken; in a round, i sends `nbytes[i, j]` to j."""
    for verb, totals in ("sends", nbytes.sum(axis=1)), ("receives", nbytes.sum(axis=0)):
        if totals.max() > max_bytes:
            yield (
                f"Rank {totals.argmax()} {verb} {totals.max():,.0f} bytes in a round, and the "
                f"limit is {max_bytes:,.0f}. Check what each message holds, and how many there are."
            )
            break

    for rank, exchanged in enumerate((nbytes + nbytes.T)[:workers]):
        peers = np.flatnonzero(exchanged > PEER_SHARE * exchanged.sum())
        if len(peers) > max_peers:
            yield (
                f"Rank {rank} exchanges data with {name_ranks(peers)}, and the limit is "
                f"{max_peers:g} of them. A collective such as allreduce involves all ranks."
            )
            break
