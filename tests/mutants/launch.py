"""Supervision of the MPI jobs: after a crash or a hang, a new job runs the remaining commands.

A *mutant* is the library with one seeded bug, and its command is the bench run that should catch
it. The *control* is the same command without the bug. worker.py runs them, and signals the end of
each by a file in a shared folder.
"""

import os
import pickle
import shutil
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from mpiddl.bench import THREAD_VARIABLES
from mpiddl.errors import ConfigurationError
from tests.mutants.commands import Command
from tests.mutants.mutant import ROOT, Mutant
from tests.mutants.results import Observation, Result, read

Task = tuple[int, Command, Mutant | None]  # without a mutant, the control run


def run(mutants: Sequence[Mutant], timeout: float) -> Iterator[Command | Result]:
    """Yield each command after its control run, and the result of each mutant."""
    if not shutil.which("mpirun", path=_environment()["PATH"]):
        raise ConfigurationError("mpirun was not found: put it on the PATH, or run make mutants")
    for mutant in mutants:
        mutant.source()  # raises early if the bug no longer fits the library

        # One MPI job serves all commands of a size: first the controls, then the mutants.
    for ranks in sorted({mutant.command.ranks for mutant in mutants}):
        group = [mutant for mutant in mutants if mutant.command.ranks == ranks]
        commands = dict.fromkeys(mutant.command for mutant in group)
        runs = [*commands.items(), *((mutant.command, mutant) for mutant in group)]
        tasks: deque[Task] = deque((index, *pair) for index, pair in enumerate(runs))

        controls: dict[Command, Observation] = {}
        with TemporaryDirectory(prefix="mpiddl-mutants-") as name:
            _prepare([*commands], Path(name))
            while tasks:
                for (_, command, bug), observation in _run_job(tasks, ranks, Path(name), timeout):
                    if bug is None:
                        controls[command] = observation
                    yield command if bug is None else Result(bug, controls[command], observation)


def _environment() -> dict[str, str]:
    environment = dict.fromkeys(THREAD_VARIABLES, "1") | dict(os.environ)
    for name, first in (("PYTHONPATH", ROOT), ("PATH", Path(sys.executable).parent)):
        environment[name] = os.pathsep.join(filter(None, (str(first), environment.get(name))))
    return environment | {"PYTHONDONTWRITEBYTECODE": "1"}


def _prepare(commands: Sequence[Command], folder: Path) -> None:
    """Write the theory's files, which do not depend on the library. A failure shows in controls."""
    for command in commands:
        if command.preparation:
            argv = [sys.executable, *command.preparation]
            subprocess.run(argv, cwd=folder, env=_environment(), stdout=subprocess.DEVNULL)


def _run_job(
    tasks: deque[Task], ranks: int, folder: Path, timeout: float
) -> Iterator[tuple[Task, Observation]]:
    """Remove and run `tasks` in one MPI job, up to the first that crashes or hangs."""
    # An earlier job may have gone on to these tasks while it was being stopped.
    for index, _, _ in tasks:
        (folder / f"{index}.exit").unlink(missing_ok=True)
        (folder / f"{index}.error").unlink(missing_ok=True)

    (folder / "tasks").write_bytes(pickle.dumps(tasks))
    argv = ["mpirun", "-np", str(ranks), sys.executable, "-m", "tests.mutants.worker"]
    with (folder / "log").open("w") as log:
        job = subprocess.Popen(
            argv, cwd=folder, env=_environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )

    try:
        while tasks:
            index, _, mutant = task = tasks.popleft()
            deadline = time.monotonic() + timeout
            finished = folder / f"{index}.exit"
            error = folder / f"{index}.error"
            while not finished.exists() and job.poll() is None and time.monotonic() < deadline:
                time.sleep(0.05)
            if finished.exists():
                yield task, read(folder / str(index), finished.read_text("utf-8"))
                continue

            # The task hung or crashed, so this job is of no further use.
            reason = f"no result within {timeout:g} s"
            if error.exists():
                reason = error.read_text("utf-8")
            elif job.poll() is not None:
                reason = (folder / "log").read_text("utf-8", "replace")[-1000:].strip()
                if mutant is None:
                    raise ConfigurationError(f"mpirun failed on the unmodified library:\n{reason}")
            yield task, Observation(crash=reason or "the job ended early")
            return
    finally:
        _stop(job, grace_seconds=0 if tasks else 5)


def _stop(job: subprocess.Popen[bytes], grace_seconds: float) -> None:
    for seconds, escalate in ((grace_seconds, job.terminate), (10, job.kill)):
        try:
            job.wait(seconds)
        except subprocess.TimeoutExpired:
            escalate()
    job.wait()
