"""Run several demos of the reference programs in one MPI job, edited as a student would."""

import io
import json
import re
import sys
from contextlib import redirect_stdout
from typing import NamedTuple
from unittest.mock import patch

from tests.launcher import launch
from tests.mpiddl.reference.reference_driver import load


class Demo(NamedTuple):
    """What rank 0 printed, and the bytes per step that each rank's algorithm sent."""

    output: str
    sent: list[float]

    def numbers(self, label):
        """Return the numbers in the line that starts with `label`."""
        (line,) = (line for line in self.output.splitlines() if line.startswith(label))
        return [float(text) for text in re.findall(r"\d[\d.e+-]*", line.replace(",", ""))]

    @property
    def error(self):
        return self.numbers("mean squared error")[0]


def run_demos(ranks, runs):
    """Return a `Demo` for each key of `runs`, whose values are a command and its edits."""
    job = launch(ranks, ["-m", "mpi4py", "-m", __name__, json.dumps([*runs.values()])], 900)
    assert job.code == 0, job.all
    return {key: Demo(*result) for key, result in zip(runs, json.loads(job.out), strict=True)}


class CountingComm:
    """Counts the bytes of the buffers that a rank sends, with collectives as on a ring."""

    def __init__(self, comm):
        self.comm = comm
        self.sent = 0
        others = comm.size - 1
        self.copies = {"Send": 1, "Sendrecv": 1, "Allgather": others}
        self.copies["Allreduce"] = 2 * others / comm.size

    def __getattr__(self, name):
        def counted(buffer, *args, **kwargs):
            self.sent += self.copies[name] * buffer.nbytes
            return getattr(self.comm, name)(buffer, *args, **kwargs)

        return counted if name in self.copies else getattr(self.comm, name)


def main():
    from mpi4py import MPI  # not at the top: pytest imports this module outside mpirun

    world = MPI.COMM_WORLD
    results = []
    for command, *edits in json.loads(sys.argv[1]):
        program = load(command.split()[0], *edits)
        comm = CountingComm(world)
        with (
            patch.object(sys, "argv", command.split()),
            patch.object(MPI, "COMM_WORLD", comm),
            redirect_stdout(io.StringIO()) as output,
        ):
            program.main()
        results.append(Demo(output.getvalue(), world.allgather(comm.sent / program.STEPS)))
    if world.rank == 0:
        print(json.dumps(results))


if __name__ == "__main__":
    main()
