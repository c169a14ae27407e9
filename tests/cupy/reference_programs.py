"""Run each reference program's main() on CuPy and then on NumPy, in the same order of arrival.

Rank 0 prints the largest difference between their models, with and without the wait for the stream.
"""

import json
from collections import deque
from types import SimpleNamespace
from unittest.mock import patch

import cupy
import numpy as np
from mpi4py import MPI

from mpiddl.reference import on_gpu
from tests.mpiddl.reference.reference_driver import PROGRAMS, load, run_main

STEPS = 8  # two periods; more steps would launch no other kernel
SIZE = 20
COMMANDS = [*PROGRAMS, "dpsgd --period 4 --atc", "ssp_server --staleness inf"]
COMMANDS += ["stale_gossip --staleness inf", "schedules"]
WORLD = MPI.COMM_WORLD


class Recorder:
    """Passes calls on to a communicator, and notes the answers that depend on timing."""

    def __init__(self, comm):
        self.comm = comm
        self.answers = deque()

    def __getattr__(self, name):
        method = getattr(self.comm, name)
        if not callable(method):
            return method

        def call(*args, **kwargs):
            assert not any(isinstance(value, np.ndarray) for value in (*args, *kwargs.values()))
            assert name[0].isupper() or isinstance(args[0], bool), "an array is pickled"
            result = method(*args, **kwargs)
            if name == "Iprobe":
                self.answers.append(result)
            elif name == "Irecv":
                return SimpleNamespace(Wait=result.Wait, Test=lambda: self.test(result))
            return result

        return call

    def test(self, request):
        self.answers.append(request.Test())
        return self.answers[-1]


class Replayer(MPI.Intracomm):
    """A communicator on which messages arrive as a `Recorder` saw them."""

    def Iprobe(self, source):
        return self.answers.popleft()

    def Irecv(self, buffer, source):
        return SimpleNamespace(Wait=super().Irecv(buffer, source).Wait, Test=self.answers.popleft)


def replayed_thread(history):
    """Return an executor whose gradients are ready in the rounds of `history`."""
    is_ready = (ready[WORLD.rank] for ready in history)

    def submit(gradient, x, t):
        return SimpleNamespace(done=lambda: next(is_ready), result=lambda: gradient(x, t))

    return SimpleNamespace(submit=submit)


def shortened(name):
    program = load(name)
    program.STEPS = STEPS
    program.SIZE = SIZE
    if name == "schedules":
        program.sleep = lambda seconds: None
    return program


def model_of(arguments):
    return arguments.get("params") or [arguments["x"]]


def difference(command):
    """Return the largest difference of any rank's model between the two devices."""
    name, *options = command.split()
    run = SimpleNamespace()

    def on_cupy(function, comm, **arguments):
        recorder = Recorder(comm)
        run.history = function(recorder, **arguments)
        run.answers = recorder.answers
        assert {array.device.id for array in model_of(arguments)} == {WORLD.rank % 2}
        run.found = np.concatenate([array.get().ravel() for array in model_of(arguments)])
        return run.history

    def on_numpy(function, comm, **arguments):
        replayer = Replayer(comm)
        replayer.answers = run.answers
        if "thread" in arguments:
            arguments["thread"] = replayed_thread(run.history)
        result = function(replayer, **arguments)
        run.expected = np.concatenate([array.ravel() for array in model_of(arguments)])
        return result

    cupy.cuda.Stream.null.use()  # as in a new process
    cupy.cuda.Device(0).use()
    run_main(shortened(name), [*options, "--device", "cuda"], on_cupy)
    WORLD.Barrier()

    program = shortened(name)
    program.wait = lambda futures, timeout: None  # `replayed_thread` makes no real futures
    run_main(program, options, on_numpy)
    assert np.abs(run.expected).max() > 0.01
    return float(np.max(WORLD.allgather(np.abs(run.found - run.expected).max())))


def main():
    results = {"waiting": {command: difference(command) for command in COMMANDS}}
    with patch.object(MPI, "get_vendor", lambda: ("Open MPI", (5, 0, 8))):
        results["waiting"]["with blocking sums"] = difference("pipelined_allreduce")
    with patch.object(on_gpu, "WaitingComm", MPI.Intracomm):
        results["not waiting"] = {name: difference(name) for name in PROGRAMS}
    if WORLD.rank == 0:
        print(json.dumps(results))


if __name__ == "__main__":
    main()
