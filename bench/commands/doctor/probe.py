"""Facts about the ranks of a job.

MPI_Init may abort or hang under the wrong launcher, so it is called in a child process, which
inherits the connection to the launcher. That child also tries direct messages, which may crash it.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, cast

from bench.harness.arithmetic import fingerprint
from bench.harness.header import blas_threads, host_and_cores
from mpiddl import devices
from mpiddl.errors import ConfigurationError
from mpiddl.system import launcher

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator

TIMEOUT = 120  # seconds for all ranks to start
MESSAGE_TIMEOUT = 30  # seconds for the direct messages, including CUDA's start
NOT_TRIED = "no direct message was tried"
CRASHED = f"a direct message crashed MPI, or did not arrive within {MESSAGE_TIMEOUT} s"
PREFIX = "mpiddl doctor: "  # starts the child's line of JSON
OWN_LOG = "--own-log"  # tells a child that no other rank writes to its output
ROOT = str(Path(__file__).resolve().parents[3])
CHILD = f"import sys; sys.path.insert(0, {ROOT!r}); import {__name__} as probe; probe.main()"
OVERSUBSCRIBE = {  # Open MPI 4 and 5, for a trial on a machine with one core
    "OMPI_MCA_rmaps_base_oversubscribe": "1",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
}


@dataclass(frozen=True)
class RankInfo:
    """What one process sees. The fields from `node` on come from MPI."""

    host: str
    cores: Sequence[int]
    blas_threads: int | None
    rounding_hash: str  # equal on ranks whose floating-point results are equal
    shm_free: int | None  # bytes
    gpu: str = ""  # its address in the node, and its model
    gpu_error: str = ""
    launcher_local_rank: int = 0
    node: int = 0  # the first rank of its node
    local_rank: int | None = None
    shm_error: str = ""
    cuda_aware: bool | None = None  # True only after direct messages have arrived
    direct_fault: str = ""  # why they have not, although MPI is said to accept them


def probe_process() -> RankInfo:
    """Return the facts that need no MPI."""
    free = shutil.disk_usage("/dev/shm").free if os.path.isdir("/dev/shm") else None
    facts = RankInfo(*host_and_cores(), blas_threads(), fingerprint(), free)
    try:
        gpu = cast(devices.Cuda, devices.select("cuda"))
        visible = dict(enumerate(os.environ.get("CUDA_VISIBLE_DEVICES", "").split(",")))
        address = gpu.pci_address  # Slurm may give each rank its own GPU under the number 0
        if visible.get(gpu.index, "").startswith("MIG-"):  # the instances of a GPU share it
            address = visible[gpu.index]
        name = f"GPU {address} ({gpu.name})"
        return replace(facts, gpu=name, launcher_local_rank=devices.local_rank())
    except ConfigurationError as error:
        return replace(facts, gpu_error=str(error).removeprefix("a GPU was requested, but "))


def probe_ranks() -> list[RankInfo]:
    """Initialize MPI and return the facts of all ranks, without direct messages; collective."""
    from mpiddl.comm.mpi import MPICommunicator

    with MPICommunicator() as comm:
        return _gather_facts(comm)


def _gather_facts(comm: MPICommunicator) -> list[RankInfo]:
    node = comm.node()
    facts = replace(
        probe_process(),
        node=node.ranks[0],
        local_rank=node.index,
        shm_error=node.shm_error,
        cuda_aware=False,
        direct_fault=NOT_TRIED if comm.staging == "direct" else "",
    )
    return comm.allgather(facts)


def main() -> None:
    """Print the facts of all ranks, or an error message; runs in the child.

    The last answer counts, so the one that holds after a crash is printed before the messages.
    """
    try:
        from bench.commands.doctor.messages import try_direct_messages
        from mpiddl.comm.mpi import MPICommunicator

        with MPICommunicator() as comm:
            ranks = _gather_facts(comm)
            if comm.staging == "direct" and comm.size > 1 and all(rank.gpu for rank in ranks):
                _answer([asdict(replace(rank, direct_fault=CRASHED)) for rank in ranks])
                signal.alarm(MESSAGE_TIMEOUT)  # ends this process even inside an MPI call
                fault = try_direct_messages(comm)
                ranks = [replace(rank, cuda_aware=not fault, direct_fault=fault) for rank in ranks]
            _answer([asdict(rank) for rank in ranks])
    except ConfigurationError as error:
        _answer(str(error))


def _answer(answer: object) -> None:
    if launcher.rank() == 0 or OWN_LOG in sys.argv:
        print(f"\n{PREFIX}{json.dumps(answer)}", flush=True)


def probe_in_child(library: str, *mpirun: str) -> list[RankInfo] | str:
    """Return the facts that a child process finds, or why it failed and the remedy.

    The child is started by the command `mpirun`, or else takes this process's place in its job.
    """
    command = [*mpirun, sys.executable, "-P", "-c", CHILD]
    if not mpirun:
        command.append(OWN_LOG)
    environment = OVERSUBSCRIBE | {"SLURM_OVERLAP": "1"} | os.environ  # see SHELL_REMEDY
    with TemporaryFile("w+", errors="replace") as log:
        try:
            child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=environment,
                close_fds=False,
            )
            child.wait(TIMEOUT)
        except OSError as error:
            hint = launcher.launch_hint(library)
            return f"{command[0]} does not start ({error.strerror}): {hint}"
        except subprocess.TimeoutExpired:
            child.terminate()
            return (
                f"MPI did not start within {TIMEOUT} s: check that the nodes can reach each other "
                f"and have the same environment, and {launcher.launch_hint(library)}"
            )
        log.seek(0)
        lines = [line.strip() for line in log if line.strip("- \n")]

    # The child's answer may stand among the messages of MPI and its launcher.
    for line in reversed(lines):
        if line.startswith(PREFIX):
            answer, _ = json.JSONDecoder().raw_decode(line, len(PREFIX))
            return answer if isinstance(answer, str) else [RankInfo(**rank) for rank in answer]
    for line in lines:
        if line.startswith("mpiddl: "):  # it was refused before MPI started
            return line.removeprefix("mpiddl: ")

    # There is no answer. A traceback names the cause in its last line; otherwise take the first.
    if any("--allow-run-as-root" in line for line in lines):
        return "Open MPI refuses to run as root: use another user, or mpirun --allow-run-as-root"
    reason = f"exit code {child.returncode}"
    if lines:
        reason = lines[-1 if lines[0].startswith("Traceback") else 0][:120]
    return f"MPI does not start ({reason}): {launcher.launch_hint(library)}"
