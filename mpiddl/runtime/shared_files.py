"""Rank 0 reads the graphs and layer times that variants name, and sends them to the other ranks."""

from collections.abc import Iterator
from contextlib import AbstractContextManager
from typing import Any

from mpiddl.architecture.topology import is_path
from mpiddl.system.inputs.loading import Reader, read_on_rank_0
from mpiddl.system.traits import ArchitectureTraits
lazy from mpiddl.schedule.timed import TimedSchedule
lazy from mpiddl.system.inputs.graphs import read_graph
lazy from mpiddl.system.inputs.times import read_times


def shared_files(comm: Any, *variants: Any) -> AbstractContextManager[None]:
    """Return a context in which `variants` use rank 0's files on every rank of `comm`.

    Entering is collective, and raises ConfigurationError on all ranks if a file cannot be read.
    Leaving is local.
    """
    return read_on_rank_0(comm, (file for variant in variants for file in _files(variant)))


def _files(variant: Any) -> Iterator[tuple[Reader[Any], str]]:
    graph = ArchitectureTraits(variant.architecture).graph
    if graph is not None and is_path(str(graph)):
        yield read_graph, str(graph)
    if isinstance(variant.schedule, TimedSchedule) and isinstance(variant.schedule.backward, str):
        yield read_times, variant.schedule.backward
