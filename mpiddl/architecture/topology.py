"""Gossip topologies as mixing matrices W: x_i <- sum_j W_ij x_j.

A topology is either built in (see the table in `graphs/`) or read from a file with an edge list or
a matrix. It is specified as ``ring`` or ``random_regular:4;seed=1``; its options are separated by
semicolons because commas separate those of the architecture. weights.py states the conditions on W.
"""

from collections.abc import Callable
from typing import Any, Protocol

from mpiddl.architecture.weights import (
    Matrix,
    adjacency,
    contraction,
    count_edges,
    equal_weights,
    fastest_mixing,
    metropolis,
)
from mpiddl.errors import ConfigurationError
from mpiddl.registry import Registry
from mpiddl.system.validation import MAX_GRAPH_RANKS, require_at_most
lazy from mpiddl.architecture.graph_file import FromFile

__all__ = [
    "WEIGHTS",
    "Matrix",
    "Topology",
    "contraction",
    "count_edges",
    "equal_weights",
    "find_topology",
    "is_path",
    "matrices_of",
    "matrix_cycle",
    "metropolis",
    "require_weights",
    "topologies",
]

WEIGHTS = ("graph", "metropolis", "fastest")


class Topology(Protocol):
    """A family of graphs, indexed by the number of ranks.

    A time-varying family also has ``matrices(n)``, one matrix per round of a cycle, and `matrix` is
    their product. An edge-transitive family may have ``spectrum(n)``: the smallest and largest
    nonzero Laplacian eigenvalues, for n > 2.
    """

    def matrix(self, n: int) -> Matrix:
        """Return W (n, n); row i holds the weights with which rank i averages.

        Raises ConfigurationError if there is no such graph of `n` ranks.
        """


topologies: Registry[Any] = Registry("mpiddl.architecture.graphs", "topology")
topologies.example_values = {"chance": "0.9", "degree": "2", "group": "2"}


def matrix_cycle(topology: Topology, n: int) -> tuple[Matrix, ...]:
    """Return one cycle of mixing matrices W (n, n); a static graph has a single matrix."""
    require_at_most(n, MAX_GRAPH_RANKS, "ranks in a graph", "use fewer, or allreduce or ps")
    matrices: Callable[[int], tuple[Matrix, ...]] | None = getattr(topology, "matrices", None)
    return (topology.matrix(n),) if matrices is None else matrices(n)


def is_path(graph: str) -> bool:
    """Whether `graph` names a file: it has a dot or a slash, and is no built-in topology."""
    return ("." in graph or "/" in graph) and not topologies.resolve(graph.partition(":")[0])


def find_topology(graph: str) -> Topology:
    """Return the topology with the registered name `graph`, else the one in the file `graph`.

    A path must contain a dot or a slash, as in ``./graph``. Unknown names raise ConfigurationError.
    """
    if not is_path(graph):
        found: Topology = topologies.parse(graph.replace(";", ","))
        return found
    return FromFile(graph)


def require_weights(weights: object) -> None:
    """Raise ConfigurationError unless `weights` is one of WEIGHTS."""
    if not isinstance(weights, str) or weights not in WEIGHTS:
        raise ConfigurationError(
            f"weights must be one of {', '.join(WEIGHTS)}; got {weights!r}: use weights=metropolis"
        )


def matrices_of(graph: str, weights: str, n: int) -> tuple[Matrix, ...]:
    """Return one cycle of the mixing matrices W (n, n) of `graph`.

    `weights` is "graph" for the topology's own weights. "metropolis" and "fastest" assign new
    weights to its edges, treated as undirected.
    """
    require_weights(weights)
    topology = find_topology(graph)
    matrices = matrix_cycle(topology, n)
    if weights == "graph":
        return matrices
    if weights == "metropolis":
        return tuple(metropolis(adjacency(w)) for w in matrices)

    spectrum = getattr(topology, "spectrum", None)
    if spectrum is None:
        raise ConfigurationError(
            "weights=fastest has a closed form only for edge-transitive graphs (complete, "
            f"hypercube, ring, star), not for {graph}: use weights=metropolis"
        )
    return matrices if n < 3 else (fastest_mixing(adjacency(matrices[0]), *spectrum(n)),)
