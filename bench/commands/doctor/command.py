"""The sequence of `doctor`. Every process of a job runs it, and the first prints."""

import os
import shutil
import sys
import time
from collections.abc import Sequence
from dataclasses import replace

lazy from rich.table import Column, Table
lazy from rich.text import Text

from bench.commands.doctor.checks import Finding, findings
from bench.commands.doctor.probe import (
    CRASHED,
    MESSAGE_TIMEOUT,
    RankInfo,
    probe_in_child,
    probe_process,
    probe_ranks,
)
from bench.options import Options
from bench.output.console import open_console
from bench.output.numbers import count
from mpiddl.errors import ConfigurationError
from mpiddl.system import launcher
from mpiddl.system.launcher import MPI_REMEDY

GRACE_SECONDS = 5.0  # for rank 0 to print before another rank's failure ends the job
STYLES = {"ok": "green", "note": "dim", "warning": "yellow", "error": "bold red"}


def doctor(options: Options) -> None:
    """Print the findings; raise SystemExit with code 1 if MPI is missing or does not start."""
    try:
        library = launcher.library_name(launcher.library_version())
    except ConfigurationError as error:
        report = [Finding("MPI library", "error", str(error), MPI_REMEDY)]
        ranks = [probe_process()]
    else:
        launch, ranks = _check_job(library) if launcher.in_job() else _check_trial_job(library)
        report = [Finding("MPI library", "ok", library), launch]
    if launcher.in_srun_shell() and "SLURM_OVERLAP" not in os.environ:
        text = "this shell holds the job's tasks"
        report.append(Finding("launcher", "warning", text, launcher.SHELL_REMEDY))

    if launcher.rank() == 0:
        report += findings(ranks)
        _show(report)
        if any(finding.status == "error" for finding in report):
            raise SystemExit(1)
    elif report[0].status == "error":  # the other ranks may be waiting for this one in MPI_Init
        time.sleep(GRACE_SECONDS)
        place = f"rank {launcher.rank()} on {ranks[0].host}"
        raise SystemExit(f"{place}: {report[0].text}: {MPI_REMEDY}")
    elif ranks[0].direct_fault == CRASHED:  # the launcher ends the job when this rank exits
        time.sleep(MESSAGE_TIMEOUT + GRACE_SECONDS)


def _failure(name: str, message: str) -> tuple[Finding, list[RankInfo]]:
    """Return the error of the launcher `name`, from a message of the form "cause: remedy"."""
    cause, _, remedy = message.rpartition(": ")
    text, remedy = (cause, remedy) if cause else (message, "")
    return Finding("launcher", "error", f"{name}: {text}", remedy), [probe_process()]


def _check_job(library: str) -> tuple[Finding, list[RankInfo]]:
    """Check the job in which this process was started."""
    name = "srun" if launcher.under_srun() else "mpirun"
    ranks = probe_ranks() if "mpi4py.MPI" in sys.modules else probe_in_child(library)
    if isinstance(ranks, str):
        return _failure(name, ranks)
    return Finding("launcher", "ok", f"{name} started a job of {count(len(ranks), 'rank')}"), ranks


def _check_trial_job(library: str) -> tuple[Finding, list[RankInfo]]:
    """Check this machine, and the mpirun on the PATH with a job of two ranks."""
    mpirun = shutil.which("mpirun") or shutil.which("mpiexec")
    if mpirun:
        ranks = probe_in_child(library, mpirun, "-n", "2")
        launch = Finding("launcher", "ok", f"{mpirun} started a trial job of 2 ranks")
        if not isinstance(ranks, str) and len(ranks) != 2:
            ranks = f"2 processes did not form one job: {launcher.launch_hint(library)}"
    else:
        ranks = probe_in_child(library)
        remedy = f"{launcher.launch_hint(library)}; or run doctor under srun"
        launch = Finding("launcher", "warning", "the library's mpirun is not on the PATH", remedy)
    if isinstance(ranks, str):
        return _failure(mpirun or "none", ranks)
    local = replace(
        probe_process(),
        shm_error=ranks[0].shm_error,
        cuda_aware=ranks[0].cuda_aware,
        direct_fault=ranks[0].direct_fault,
    )
    return launch, [local]


def _show(report: Sequence[Finding]) -> None:
    columns = Column(no_wrap=True), Column(no_wrap=True), Column(overflow="fold")
    table = Table.grid(*columns, padding=(0, 2))
    for topic, status, text, remedy in report:
        details = Text(f"{text}\nremedy: {remedy}" if remedy else text)
        table.add_row(Text(status, STYLES[status]), topic, details)
    open_console().print(table)
