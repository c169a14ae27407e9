"""The stored form of the table of proved bounds."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from bench.output.schema import Plot


@dataclass(frozen=True)
class BoundTerm:
    """A rule's rate or one of its floors: in a run, in the theorem, and exactly on its problem."""

    measured: float | None = None
    proved: float | None = None
    attained: float | None = None


@dataclass(frozen=True)
class BoundRecord:
    """An entry of bounds.json: a rule's final mean_i |x_i - x*|^2, and a bound on its expectation.

    `measured` is of one run, and `isolated` of workers that never communicate. `controls` says for
    each planted bug whether the bounds caught it. Version 0.6.0 trained on data with a `ridge`, had
    no `terms`, and gave the bound of the `catalogue`'s `theorem`.
    """

    rule: str
    verdict: str
    problem: str
    workers: int
    steps: int
    step_size: float
    isolated: float
    measured: float | None = None
    proved: float | None = None
    ridge: float | None = None
    catalogue: float | None = None
    theorem: str = ""
    reason: str = ""
    L: float = 1
    mu: float = 0
    backend: str = "mpi"
    terms: Mapping[str, BoundTerm] = field(default_factory=dict)
    controls: Mapping[str, bool] = field(default_factory=dict)
    series: Sequence[Plot] = field(default_factory=list)
    mpi_steps: int = 0  # the first steps of a simulated run, which MPI ranks have repeated

    @property
    def looseness(self) -> float | None:
        """The proved bound as a multiple of the measured error."""
        return self.proved / self.measured if self.proved and self.measured else None
