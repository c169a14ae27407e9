"""The parameters of a trial, as rank 0 sends them to the other ranks."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Spec:
    """The configuration that a trial executes; fields as in `theory.empirical.trial.Trial`."""

    problem: str
    options: Mapping[str, Any]
    n: int  # workers
    T: int  # steps
    H: int  # steps per round
    gam: float  # step size
    step_offset: float | None  # if set, the step size is 1 / (mu (t + step_offset))
    sqrt_schedule: float | None  # if set, the step size is this / sqrt(t + 1)
    mom: float  # momentum
    optimizer: str  # sgd, signs or clipped
    clip: float  # the norm to which gradients are clipped
    warmup: int  # synchronous steps before local steps begin
    delay: int  # constant gradient delay, in steps
    topology: str
    gossip: str  # the gossip algorithm, such as atc (adapt then combine), d2 or choco
    compressor: str
    k: int  # entries kept, or QSGD's levels
    feedback: int  # multiple of the residual added to the next message; 1 is error feedback
    reference_step: float  # the reference vector's step size, 0 if there is none
    masks: str  # of random-k: independent or shared
    noise: str  # independent, shared by workers, frozen over steps, or skewed
    start: str  # common or distinct
    staleness: float | None  # the bound of a parameter server; None without a server
    speeds: str  # the workers' speed profile
    ssp_staleness: int | None = None  # if set, SSP with an objective per worker
    moving_rate: float = 0.0  # of EASGD

    @property
    def ranks(self) -> int:
        """The number of ranks required: the workers and the server, if any."""
        stale = self.staleness is not None or self.ssp_staleness is not None
        return self.n + (stale or self.moving_rate > 0)
