"""Starts small MPI jobs from tests, with whichever MPI this environment has."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SITE = ROOT / "tests" / "site"  # last on the path, so that the GPU emulator's folder overrides it
HANG = 300.0  # minimum timeout of a job, in seconds
ROOMY_SHM = 256 << 20  # bytes for jobs that start at once, or that import mpi4py before mpiddl
BESIDE = Path(sys.executable).parent / "mpirun"  # not resolved: a venv's python is a link
LAUNCHED = ("PMI_RANK", "PMIX_RANK", "OMPI_COMM_WORLD_RANK")  # set by every launcher we know


@dataclass(frozen=True)
class Job:
    """The exit code, output and duration of a job."""

    code: int
    out: str
    err: str
    seconds: float

    @property
    def all(self) -> str:
        return f"exit code {self.code} after {self.seconds:.1f} s\n{self.out}\n{self.err}"


class HungJob(AssertionError):
    """A job did not end within its time limit."""


@cache
def mpirun() -> str | None:
    """The launcher: the one beside this Python, else the first on PATH, else None."""
    return str(BESIDE) if BESIDE.exists() else shutil.which("mpirun")


@cache
def is_openmpi() -> bool:
    found = subprocess.run([str(mpirun()), "--version"], capture_output=True, text=True, timeout=30)
    return "Open MPI" in found.stdout


def environment() -> dict[str, str]:
    """The environment of a job: one BLAS thread per rank, and more ranks than cores allowed."""
    env = dict(os.environ)
    folders = [str(ROOT), env.get("PYTHONPATH"), str(SITE)]
    env["PYTHONPATH"] = os.pathsep.join(filter(None, folders))
    env |= {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1", "COLUMNS": "100"}
    if shutil.disk_usage("/dev/shm").total < ROOMY_SHM:
        env.setdefault("UCX_TLS", "^posix")
    if is_openmpi():
        env |= {
            "OMPI_ALLOW_RUN_AS_ROOT": "1",
            "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
            "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
            "OMPI_MCA_rmaps_base_oversubscribe": "1",  # Open MPI 4
            "OMPI_MCA_mpi_yield_when_idle": "1",
            "OMPI_MCA_osc": "^ucx",  # silences a line per rank
        }
    else:
        # MPICH's ranks spin in a blocking call, on the core that the awaited rank needs.
        env["MPIR_CVAR_ENABLE_HEAVY_YIELD"] = "1"
    return env


def launch(
    ranks: int,
    arguments: Sequence[str],
    limit: float = HANG,
    extra: Mapping[str, str] | None = None,
) -> Job:
    """Run Python with `arguments` on `ranks` ranks; fail after `limit` s, `HANG` at least."""
    limit = max(limit, HANG)
    command = [str(mpirun()), "-np", str(ranks), sys.executable, *arguments]
    start = time.monotonic()
    with subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment() | dict(extra or {}),
        cwd=ROOT,
    ) as job:
        try:
            out, err = job.communicate(timeout=limit)
        except subprocess.TimeoutExpired:
            job.terminate()  # launchers pass it on to the ranks; SIGKILL would orphan them
            out, err = job.communicate(timeout=10)
            raise HungJob(f"still running after {limit} s\n{out}\n{err}") from None
    return Job(job.returncode, out, err, time.monotonic() - start)


def interrupt(ranks: int, setup: str, endless: str, folder: Path) -> Job:
    """Send Ctrl-C to the launcher once all ranks have run `setup` and go on to `endless`.

    Returns when no rank is left, and fails if one never ends.
    """
    announce = f"open({str(folder / 'pid-')!r} + str(os.getpid()), 'w').close()"
    program = f"import os\n{setup}\n{announce}\n{endless}\n"
    command = [str(mpirun()), "-np", str(ranks), sys.executable, "-c", program]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    start = time.monotonic()
    with subprocess.Popen(command, env=environment(), cwd=ROOT, text=True, **pipes) as job:
        try:
            wait_until(lambda: len(list(folder.glob("pid-*"))) == ranks, "all ranks have started")
            time.sleep(0.5)  # so that the signal usually meets the training; any moment must work
            job.send_signal(signal.SIGINT)
            out, err = job.communicate(timeout=HANG)
        finally:
            job.terminate()
    processes = [Path("/proc", file.name.removeprefix("pid-")) for file in folder.glob("pid-*")]
    # Open MPI's launcher exits before its ranks.
    wait_until(lambda: not any(map(Path.exists, processes)), "all ranks have ended")
    return Job(job.returncode, out, err, time.monotonic() - start)


def wait_until(condition: Callable[[], bool], description: str) -> None:
    """Wait for `condition`, and fail only after so long that it is a hang."""
    deadline = time.monotonic() + HANG
    while not condition():
        assert time.monotonic() < deadline, f"waited {HANG} s until {description}"
        time.sleep(0.05)


def timeouts_on_request(folder: Path) -> str:
    """Return source after which no wait counts as a stall until a rank calls `start_timeouts()`.

    A test can then use a short timeout, however long a busy machine takes to reach the fault.
    """
    return f"""
import pathlib
from mpiddl.comm.watchdog import Watchdog
marker = pathlib.Path({str(folder / "timeouts-started")!r})
start_timeouts = marker.touch
def check(self, tasks, restart, check=Watchdog.check):
    check(self, tasks, restart or not marker.exists())
Watchdog.check = check
"""


COMMANDS = """
import json, os, sys, tempfile
from mpi4py import MPI
from mpiddl.bench import main

results, streams = [], [os.dup(1), os.dup(2)]
for argv in json.loads(sys.argv[1]):
    files = [tempfile.TemporaryFile("w+") for _ in streams]
    for number, file in enumerate(files, 1):
        os.dup2(file.fileno(), number)
    try:
        code = main(argv)
    except SystemExit as error:
        code = error.code
    sys.stdout.flush()
    sys.stderr.flush()
    for number, (file, stream) in enumerate(zip(files, streams), 1):
        os.dup2(stream, number)
        file.seek(0)
    results.append(MPI.COMM_WORLD.gather([code or 0, *(file.read() for file in files)]))
    if MPI.COMM_WORLD.rank == 0:
        print("finished:", *argv, file=sys.stderr, flush=True)
if MPI.COMM_WORLD.rank == 0:
    print(json.dumps(results))
"""


def launch_commands(ranks: int, commands: Sequence[Sequence[str]], prelude: str = "") -> list[Job]:
    """Run several bench command lines in one MPI job; all ranks must return the same exit codes.

    Every rank first executes the Python source `prelude`.
    """
    job = launch(ranks, ["-c", prelude + COMMANDS, json.dumps(commands)])
    assert job.code == 0, job.all
    jobs = []
    for argv, by_rank in zip(commands, json.loads(job.out), strict=True):
        codes, out, err = zip(*by_rank, strict=True)
        assert len(set(codes)) == 1, (argv, by_rank)
        jobs.append(Job(codes[0], "".join(out), "".join(err), job.seconds))
    return jobs
