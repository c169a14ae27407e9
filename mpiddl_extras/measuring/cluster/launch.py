"""Build MPICH and Open MPI command lines that reach the emulated hosts through the agent."""

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from mpiddl.errors import ConfigurationError
from mpiddl_extras.measuring.cluster.hosts import AGENT, hostnames

OPENMPI_ENVIRONMENT = {
    "OMPI_ALLOW_RUN_AS_ROOT": "1",  # the user namespace maps the caller to root
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
}


def find_mpirun() -> str:
    """Return the path of mpirun, preferably that of this Python environment."""
    search_path = os.pathsep.join([str(Path(sys.executable).parent), os.environ.get("PATH", "")])
    mpirun = shutil.which("mpirun", path=search_path)
    if mpirun is None:
        raise ConfigurationError("no mpirun found next to the Python executable or on the PATH")
    return mpirun


def mpirun_command(hosts: int, ranks: int, command: Sequence[str]) -> list[str]:
    """Return the argument list that runs `command` with `ranks` ranks per host."""
    mpirun = find_mpirun()
    version = subprocess.run([mpirun, "--version"], capture_output=True, text=True, check=False)
    launcher = _openmpi if "Open MPI" in version.stdout else _mpich
    host_list = ",".join(f"{host}:{ranks}" for host in hostnames(hosts))
    argv = [*launcher(mpirun, host_list, ranks), *command]
    return [str(AGENT), hostnames(hosts)[0], shlex.join(argv)]


def _mpich(mpirun: str, host_list: str, ranks: int) -> list[str]:
    return [
        *(mpirun, "-launcher", "ssh", "-launcher-exec", str(AGENT), "-iface", "eth0"),
        *("-hosts", host_list, "-ppn", str(ranks)),
        *("-genv", "UCX_NET_DEVICES", "eth0", "-genv", "UCX_TLS", "tcp,self"),
    ]


def _openmpi(mpirun: str, host_list: str, ranks: int) -> list[str]:
    return [
        *("env", *(f"{name}={value}" for name, value in OPENMPI_ENVIRONMENT.items())),
        *(mpirun, "--host", host_list, "--map-by", f"ppr:{ranks}:node"),
        *("--oversubscribe", "--bind-to", "none"),
        *("--prtemca", "plm_ssh_agent", str(AGENT), "--prtemca", "plm_ssh_no_tree_spawn", "1"),
        *("--prtemca", "prte_if_include", "eth0"),
        *("--mca", "pml", "ob1", "--mca", "btl", "tcp,sm,self"),
        *("--mca", "btl_tcp_if_include", "eth0", "--mca", "mpi_yield_when_idle", "1"),
    ]
