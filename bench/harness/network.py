"""The network that --network selects, read or measured once for all ranks."""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from bench.harness.root import from_root
from bench.perfmodel import machine
from bench.perfmodel.cluster import MEASURED, NamedNetwork, is_file, named_network, read_network
from mpiddl.comm.fabric import HostNetwork
from mpiddl.errors import ConfigurationError

if TYPE_CHECKING:
    from mpiddl.comm.mpi import MPICommunicator


def measure_machine(comm: MPICommunicator) -> machine.MachineCosts:
    """Return the times of messages and additions, as measured on rank 0; collective."""
    seconds = machine.message_seconds(comm)
    machine.barrier(comm)
    added = machine.addition_seconds()  # on all ranks, as in an all-reduce: some may share a core
    return from_root(comm, lambda: machine.fit_machine(seconds, added))


def resolve_network(comm: MPICommunicator, text: str) -> NamedNetwork:
    """Return the network that `text` names; rank 0 reads or measures it; collective."""
    if text == MEASURED:
        try:
            return measure_machine(comm).named_network
        except ConfigurationError as error:
            instead = "write a name or ALPHA,BETA, such as --network 2e-5,8e-10"
            raise ConfigurationError(f"{error}, or {instead}") from None
    return from_root(
        comm, lambda: read_network(Path(text)) if is_file(text) else named_network(text)
    )


def on_hosts(named: NamedNetwork, ranks_per_host: int) -> NamedNetwork:
    """Return the network whose links are each shared by so many ranks; its name says so."""
    if ranks_per_host == 1:
        return named
    link = named.network
    return replace(
        named,
        network=HostNetwork(link.alpha, link.beta, link.gamma, ranks_per_host),
        name=f"{named.name} (rows on hosts of {ranks_per_host} ranks)",
    )
