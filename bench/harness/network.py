"""The network that --network selects, read or measured once for all ranks."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from bench.harness.root import from_root
from bench.perfmodel.cluster import MEASURED, Preset, is_file, preset, read_network
from bench.perfmodel.machine import Machine, addition_seconds, barrier, fit_machine, message_seconds
from mpiddl.errors import ConfigurationError

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


def measure_machine(comm: MPICommunicator) -> Machine:
    """Return the times of messages and additions, as measured on rank 0; collective."""
    seconds = message_seconds(comm)
    barrier(comm)
    added = addition_seconds()  # on all ranks at once, as in an all-reduce: some may share a core
    return from_root(comm, lambda: fit_machine(seconds, added))


def resolve_network(comm: MPICommunicator, text: str) -> Preset:
    """Return the network that `text` names; rank 0 reads or measures it; collective."""
    if text == MEASURED:
        try:
            return measure_machine(comm).preset
        except ConfigurationError as error:
            instead = "write a name or ALPHA,BETA, such as --network 2e-5,8e-10"
            raise ConfigurationError(f"{error}, or {instead}") from None
    return from_root(comm, lambda: read_network(Path(text)) if is_file(text) else preset(text))
