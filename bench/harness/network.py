"""The network that --network selects, read or measured once for all ranks."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from bench.harness.root import from_root
from bench.perfmodel.cluster import MEASURED, Preset, is_file, preset, read_network
from bench.perfmodel.machine import (
    Machine,
    additions,
    fitted,
    message_seconds,
    together,
)
from mpiddl.errors import ConfigurationError

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


def machine_of(comm: MPICommunicator) -> Machine:
    """Return the times of messages and additions, as measured on rank 0; collective."""
    seconds = message_seconds(comm)
    together(comm)  # a barrier
    added = additions()  # on all ranks at once, as in an all-reduce: some may share a core
    return from_root(comm, lambda: fitted(seconds, added))


def network_of(comm: MPICommunicator, text: str) -> Preset:
    """Return the network that `text` names; rank 0 reads or measures it; collective."""
    if text == MEASURED:
        try:
            return machine_of(comm).preset
        except ConfigurationError as error:
            instead = "write a name or ALPHA,BETA, such as --network 2e-5,8e-10"
            raise ConfigurationError(f"{error}, or {instead}") from None
    return from_root(comm, lambda: read_network(Path(text)) if is_file(text) else preset(text))
