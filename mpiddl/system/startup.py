"""What must be decided before MPI_Init, which crashes under the wrong launcher or a full /dev/shm.

Importing `mpi4py.MPI` calls MPI_Init, and a script may do that itself. So `import mpiddl` installs
an import hook, which runs these checks just before.

If /dev/shm is too small, the hook moves Open MPI's buffers to the temporary folder, or sets
UCX_TLS=^posix for MPICH. By the sizes below, Docker's 64 MB fit about 22 ranks of Open MPI. They
fit 12 of MPICH, and 62 with that setting.
"""

import atexit
import os
import sys
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
lazy import ctypes
lazy from tempfile import gettempdir

from mpiddl.errors import ConfigurationError
from mpiddl.system import launcher

SHM = Path("/dev/shm")
MB = 1 << 20
REPORT_SECONDS = 10  # for rank 0 to print: Open MPI's mpirun kills all ranks once one has failed
START_TIME_FIELD = 19  # of /proc/PID/stat, counted from the one after the name
MAX_VERSION_LENGTH = 1 << 16  # above every library's MPI_MAX_LIBRARY_VERSION_STRING

# The megabytes of /dev/shm that the wheels of MPICH 5.0.2 and Open MPI 5.0.11 were seen to take.
MPICH_PER_RANK = 1.02  # its own message queues
UCX_PER_RANK = 4.14  # UCX's transport "posix", which MPICH opens too
OPEN_MPI_PER_PAIR = 0.125  # filled on demand; this is for bursts of messages between all ranks
OPEN_MPI_MAX_PER_RANK = 16

POSIX_NAMES = {"posix", "mm", "sm", "shm", "all"}  # the entries of UCX_TLS that include "posix"
MPICH_TRANSPORT_SETTINGS = ("MPIR_CVAR_CH4_SHM", "MPIR_CVAR_CH4_NETMOD", "UCX_POSIX", "UCX_MM")
OPEN_MPI_TRANSPORTS = ("sm", "vader")  # the names of its shared memory in versions 5 and 4


class BeforeMPI:
    """An entry of `sys.meta_path` that finds no module, but prepares the import of MPI."""

    is_done = False

    def find_spec(self, name: str, *search: object) -> None:
        """Exit with one message if the job cannot start."""
        if name != "mpi4py.MPI" or self.is_done:
            return
        self.is_done = True

        version = _library_version()
        ignore_inherited_launcher(version)
        if message := launcher.wrong_launcher_error(version):
            if launcher.rank() and "OMPI_COMM_WORLD_RANK" in os.environ:
                time.sleep(REPORT_SECONDS)
            sys.exit(launcher.report_startup_error(message))
        try:
            fit_shared_memory(version)
        except ConfigurationError as error:  # the host of rank 0 may have enough
            sys.exit(launcher.report_startup_error(str(error), per_host=True))


def _library_version() -> str:
    """Ask the library that mpi4py will use for its version; "" if the import is going to fail."""
    version = ctypes.create_string_buffer(MAX_VERSION_LENGTH)
    with suppress(AttributeError, OSError):
        if spec := find_spec("mpi4py.MPI"):
            ctypes.CDLL(spec.origin).MPI_Get_library_version(version, ctypes.byref(ctypes.c_int()))
    return version.value.decode(errors="replace")


def ignore_inherited_launcher(version: str) -> None:
    """Keep the library of this `version` from joining a Slurm step that it merely runs within."""
    if launcher.in_srun_shell():
        # Open MPI needs the plugin even for one rank, and can use it if no other task is awaited.
        if "Open MPI" not in version or os.environ.get("SLURM_NTASKS", "1") != "1":
            for name in [name for name in os.environ if name.startswith(("PMI_", "PMIX_"))]:
                del os.environ[name]
    elif launcher.MPICH_WHEEL in version and "PMIX_RANK" in os.environ and not launcher.uses_pmix():
        os.environ.setdefault("MPIR_CVAR_PMI_VERSION", "1")  # the protocol of its own mpirun


def fit_shared_memory(version: str) -> None:
    """Make the MPI library of this `version` fit into /dev/shm, or raise ConfigurationError."""
    if not os.access(SHM, os.W_OK) or not os.statvfs(SHM).f_blocks:  # absent, or without a limit
        return
    if "Open MPI" in version:
        _fit_open_mpi(launcher.local_size())
    elif "ch4:ucx" in version:
        _fit_mpich(launcher.local_size(), may_refuse=launcher.MPICH_WHEEL in version)


def _fit_open_mpi(ranks: int) -> None:
    """Move Open MPI's buffers to the temporary folder if they may outgrow /dev/shm."""
    needed = ranks * min(ranks * OPEN_MPI_PER_PAIR, OPEN_MPI_MAX_PER_RANK)
    if needed <= _free_space():
        return

    names = [f"OMPI_MCA_btl_{transport}_backing_directory" for transport in OPEN_MPI_TRANSPORTS]
    if not any(_is_set(name, "~/.openmpi/mca-params.conf") for name in names):
        os.environ.update(dict.fromkeys(names, gettempdir()))


def _fit_mpich(ranks: int, may_refuse: bool) -> None:
    """Keep UCX out of /dev/shm if it does not fit. Only for the wheel are the sizes certain."""
    if any(name.startswith(MPICH_TRANSPORT_SETTINGS) for name in os.environ):
        return
    per_rank = MPICH_PER_RANK + UCX_PER_RANK
    free = _free_space()
    if ranks > 1 and free < 2 * ranks * per_rank:  # a later rank may find too little
        free = _first_measurement(free)
    if ranks * per_rank <= free:
        return

    if not _is_set("UCX_TLS", "~/ucx.conf"):
        os.environ["UCX_TLS"] = "^posix"
    if not _selects_posix(os.environ.get("UCX_TLS", "")):
        per_rank = MPICH_PER_RANK
    if ranks * per_rank <= free or not may_refuse:
        return

    remedies = ["enlarge it, as with docker run --shm-size=1g"]
    if per_rank > MPICH_PER_RANK:
        remedies.append("unset UCX_TLS")
    if any(SHM.glob("mpich_shm_*")):
        remedies.append(f"delete the {SHM}/mpich_shm_* of jobs that have ended")
    if free >= per_rank:
        remedies.append(f"start at most {int(free / per_rank)} rank(s) on this host")
    raise ConfigurationError(
        f"MPICH needs {ranks * per_rank:.1f} MB of shared memory for {ranks} rank(s), but {SHM} on "
        f"{os.uname().nodename} has {free:.1f} MB free: {'; or '.join(remedies)}"
    )


def _selects_posix(transports: str) -> bool:
    """Whether a value of UCX_TLS uses /dev/shm. A list after "^" names what to leave out."""
    is_listed = bool(POSIX_NAMES & set(transports.removeprefix("^").split(",")))
    return is_listed != transports.startswith("^")


def _is_set(variable: str, settings_file: str) -> bool:
    """Whether the user has set an MPI variable, in the environment or in the library's file."""
    lines = []
    with suppress(OSError):
        lines = Path(os.path.expanduser(settings_file)).read_text("utf-8", "replace").splitlines()
    names = {line.partition("=")[0].strip() for line in lines}
    return variable in os.environ or variable.removeprefix("OMPI_MCA_") in names


def _free_space() -> float:
    status = os.statvfs(SHM)
    return status.f_bavail * status.f_frsize / MB


def _first_measurement(free: float) -> float:
    """Return the space that this host's first rank found `free`, before any rank took its share.

    That rank leaves the number as a symbolic link, which is made atomically and takes no space.
    The link is named after the launcher, which starts each rank as the leader of a process group.
    """
    with suppress(OSError, ValueError):
        status = Path(f"/proc/{os.getpgrp()}/status").read_text("utf-8")
        launcher_id = status.partition("PPid:")[2].split()[0]
        fields = Path(f"/proc/{launcher_id}/stat").read_text("utf-8").rpartition(")")[2].split()
        started = fields[START_TIME_FIELD]  # process ids are reused
        link = SHM / f"mpiddl-free-{launcher_id}-{started}"
        with suppress(FileExistsError):
            link.symlink_to(str(free))
            atexit.register(link.unlink, missing_ok=True)
        return float(os.readlink(link))
    return free


sys.meta_path.insert(0, BeforeMPI())
