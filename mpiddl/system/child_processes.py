"""Prepare the interpreters that `multiprocessing` starts, such as the workers of a data loader.

These are the fork server, from which workers come by default, the resource tracker, and spawned
workers. Each needs two things before it runs:

- Launchers signal a rank's whole process group. It must outlive a preemption signal, or the rank
  fails before it saves.
- It imports the script again. If that imports mpi4py, a second MPI_Init would abort the job.

The fork server may start long before a trainer, so `import mpiddl` sets this up.
"""

import sys
from collections.abc import Sequence
from functools import cache
from importlib import import_module

from mpiddl.system import launcher

TRACKER = "multiprocessing.resource_tracker"  # imported before any of those interpreters starts
IGNORE_PREEMPTION = (
    "import signal; signal.signal(signal.SIGUSR1, signal.SIG_IGN); "
    "signal.signal(signal.SIGUSR2, signal.SIG_IGN); "
)
LEAVE_MPI_ALONE = "import os; os.environ['MPI4PY_RC_INITIALIZE'] = '0'; "


@cache
def _add_first_statements() -> None:
    util = import_module("multiprocessing.util")
    start = util.spawnv_passfds

    def start_prepared(path: bytes, arguments: Sequence[str], descriptors: Sequence[int]) -> int:
        # Without a launcher, each process may be an MPI job of its own.
        first = IGNORE_PREEMPTION + (LEAVE_MPI_ALONE if launcher.in_job() else "")
        prepared = list(arguments)
        if "-c" in prepared:  # a frozen program has no command
            command = prepared.index("-c") + 1
            prepared[command] = first + prepared[command]
        return int(start(path, prepared, descriptors))

    vars(util)["spawnv_passfds"] = start_prepared


class BeforeChildProcesses:
    """An entry of `sys.meta_path` that spares most ranks the import of `multiprocessing`."""

    def find_spec(self, name: str, *search: object) -> None:
        """Find no module, but prepare the start of interpreters once it is near."""
        if name == TRACKER:
            _add_first_statements()


if TRACKER in sys.modules:
    _add_first_statements()
else:
    sys.meta_path.insert(0, BeforeChildProcesses())
