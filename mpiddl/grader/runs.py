"""How the grader runs a program and the library on the same problem and the same ranks."""

import runpy
import sys
import time
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from types import FunctionType
from typing import Any

import numpy as np
from mpi4py import MPI

import mpiddl
from mpiddl.grader.diagnostics import (
    POLL_SECONDS,
    WORLD,
    Array,
    SynchronousComm,
    Watchdog,
    errors_printed_once,
)
from mpiddl.grader.traffic import Traffic, replaced
from mpiddl.problems import Problem
from mpiddl.system.lazy import variables_of

MODULE_NAME = "checked_program"  # not __main__, so that a script's own main does not run
_BUFFER_OWNERS: set[int | None] = set()  # in this run: communicators' handles, None for the process


class ProgramModule:
    """Stands for a program's file in sys.modules, where pickle looks for its classes."""

    def __init__(self, names: dict[str, Any]) -> None:
        # runpy returns a copy of the globals. The functions hold those that they can still add to.
        scopes = [each.__globals__ for each in names.values() if isinstance(each, FunctionType)]
        self.__dict__ = next((x for x in scopes if x.get("__name__") == MODULE_NAME), names)


@dataclass(frozen=True)
class Program:
    """A file that defines `train`, with its further arguments and the way to run it."""

    path: str
    arguments: Mapping[str, object]
    timeout: float
    synchronous_sends: bool
    follows_messages: bool

    def load(self) -> dict[str, Any]:
        """Run the file and the modules beside it anew, since their globals may hold state."""
        for file in Path(self.path).resolve().parent.glob("*.py"):
            if getattr(sys.modules.get(file.stem), "__file__", None) == str(file):
                del sys.modules[file.stem]

        names = runpy.run_path(self.path, run_name=MODULE_NAME)
        names |= variables_of(names, ["train"])
        sys.modules[MODULE_NAME] = ProgramModule(names)  # type: ignore[assignment]
        return names


@dataclass(frozen=True)
class Outcome:
    """One run of a program, the same on all ranks."""

    models: Array  # (workers, d)
    nbytes: Array  # (ranks, ranks), from a rank to another; 0 unless messages are followed
    returns_a_model: bool  # on this rank, in place of updating x


@dataclass(frozen=True)
class Runner:
    """The ranks that train on a problem: first its workers, and then any servers."""

    comm: MPI.Intracomm
    problem: Problem
    variant: mpiddl.Variant
    program: Program

    def run_library(self, rounds: int, variant: mpiddl.Variant | None = None) -> Array:
        """Return the workers' models (workers, d) from the variant, or from another one."""
        job = mpiddl.Run(variant or self.variant, self.problem, rounds, curve=False)
        # Advice on traffic would concern the grader's small model, and not the user's program.
        with warnings.catch_warnings(action="ignore", category=mpiddl.TrafficWarning):
            return self._gather(mpiddl.run(job, self.comm).x)

    def run_program(self, rounds: int, lr: float, negated_worker: int | None = None) -> Outcome:
        """Load the program and call its `train` on every rank. One may get negated gradients."""
        comm, problem, program = self.comm, self.problem, self.program
        steps = self.variant.sync.start(rounds)
        watchdog = Watchdog(comm, problem.workers, steps, program.timeout)

        def gradient(x: Array, t: int) -> Array:
            if comm.rank >= problem.workers:
                raise RuntimeError(f"rank {comm.rank} is a server: it has no data for a gradient")
            watchdog.reach(t)
            g = np.empty_like(x)
            list(problem.gradient(x, problem.batch(comm.rank, t), g))  # fills g, layer by layer
            return -g if comm.rank == negated_worker else g

        x = problem.start()
        nbytes = np.zeros((comm.size, comm.size))
        recording = Traffic(comm, nbytes).recording() if program.follows_messages else nullcontext()
        program_comm = SynchronousComm(comm) if program.synchronous_sends else comm
        with errors_printed_once(comm), watchdog.watching(), as_world(comm), recording:
            with replaceable_buffers():
                train = program.load()["train"]
                returned = train(program_comm, gradient, x, steps, lr, **program.arguments)

        returns_a_model = isinstance(returned, np.ndarray) and returned is not x
        return Outcome(self._gather(x), comm.allreduce(nbytes), returns_a_model)

    def _gather(self, x: Array) -> Array:
        return np.array(self.comm.allgather(x)[: self.problem.workers])


@contextmanager
def as_world(comm: MPI.Intracomm) -> Iterator[None]:
    """Let a program that uses MPI.COMM_WORLD get the ranks of `comm`."""
    MPI.COMM_WORLD = comm  # type: ignore[misc]
    try:
        yield
    finally:
        MPI.COMM_WORLD = WORLD  # type: ignore[misc]


@contextmanager
def replaceable_buffers() -> Iterator[None]:
    """Let a run attach a buffer for Bsend although an earlier run has left one.

    That one stays until then, since a package that is imported only once may have attached it.
    """
    attach_to_process = MPI.Attach_buffer
    attach_to_comm = MPI.Comm.Attach_buffer

    def detach_left_over(owner: int | None, detach: Callable[[], object]) -> None:
        if owner not in _BUFFER_OWNERS:  # a second buffer in one run is the program's error
            _BUFFER_OWNERS.add(owner)
            with suppress(MPI.Exception):  # none was attached
                detach()

    def replace_in_process(buf: Any) -> None:
        detach_left_over(None, MPI.Detach_buffer)
        attach_to_process(buf)

    def replace_in_comm(comm: MPI.Comm, buf: Any) -> None:
        detach_left_over(comm.handle, comm.Detach_buffer)
        attach_to_comm(comm, buf)

    _BUFFER_OWNERS.clear()
    MPI.Attach_buffer = replace_in_process
    try:
        with replaced(MPI.Comm, "Attach_buffer", replace_in_comm):
            yield
    finally:
        MPI.Attach_buffer = attach_to_process


@contextmanager
def first_ranks(size: int) -> Iterator[MPI.Intracomm | None]:
    """Yield a communicator of the first `size` ranks. The others get None, and wait for them."""
    if size == WORLD.size:
        yield WORLD
        return

    comm = WORLD.Split(0 if WORLD.rank < size else MPI.UNDEFINED)
    yield MPI.Intracomm(comm) if comm else None

    barrier = WORLD.Ibarrier()
    while not barrier.Test():  # a blocking call would spin, on a core that the others need
        time.sleep(POLL_SECONDS)
