"""Base class for decentralized architectures, where ranks communicate along a graph's edges."""

from dataclasses import dataclass, field
from typing import ClassVar

from mpiddl.architecture import ServerlessArchitecture
from mpiddl.architecture.topology import (
    Matrix,
    find_topology,
    matrices_of,
    require_weights,
    topologies,
)
from mpiddl.architecture.weights import digest
from mpiddl.errors import ConfigurationError
from mpiddl.registry import Implicit
from mpiddl.synchronization import Synchronization
from mpiddl.system.validation import check_interval


@dataclass(frozen=True)
class GraphArchitecture(ServerlessArchitecture):
    """A communication graph and its mixing weights.

    `graph` is the name of a topology from `architecture/graphs`, or a path; see `find_topology`.
    `gamma` is the consensus step size in (0, 1]: the mixing matrix is (1 - gamma) I + gamma W.
    Training refuses to assume 1 where compression makes that diverge; see convergence.py.
    `weights` is "graph" (the topology's own), "metropolis" or "fastest"; see `matrices_of`.
    """

    graph: str
    gamma: float = Implicit(1)
    weights: str = field(default="graph", kw_only=True)

    sends_gradients: ClassVar[bool] = False

    def __post_init__(self) -> None:
        find_topology(str(self.graph))  # raises if unknown
        example = f"{self.name}:{self.graph},gamma=0.2"
        check_interval(self.gamma, "(0, 1]", f"{self.name} requires gamma", example)
        require_weights(self.weights)

    @classmethod
    def _other_choices(cls) -> str:
        """Return what the parser advises, after its example, if a specification names no graph."""
        return f"name a file or one of {', '.join(topologies)}"

    def matrices(self, n: int) -> tuple[Matrix, ...]:
        """Return the cycle of mixing matrices (n, n) for gamma = 1."""
        return matrices_of(str(self.graph), self.weights, n)

    def matrix(self, n: int) -> Matrix:
        """Return the mixing matrix (n, n); raise ConfigurationError if it is time-varying."""
        matrices = self.matrices(n)
        if len(matrices) > 1:
            raise ConfigurationError(
                f"{self} requires a static graph, but {self.graph} is time-varying: use "
                f"exponential,weights=metropolis, or push_sum:{self.graph}"
            )
        return matrices[0]

    def fingerprint(self, size: int) -> str:
        """Return a digest of the matrices, or the error message if they cannot be built."""
        return digest(self.matrices, size)

    def require_synchronous(self, sync: Synchronization) -> None:
        """Raise ConfigurationError if `sync` allows staleness."""
        if sync.staleness:
            raise ConfigurationError(
                f"{self} requires all neighbours' messages from the same round, but {sync} allows "
                f"staleness: use gossip:{self.graph} or ps with it, or use bsp"
            )
