"""The parameters of a trial, as rank 0 sends them to the other ranks."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from theory.common.choices import STALE_GOSSIP


@dataclass(frozen=True)
class TrialSpec:
    """The configuration that a trial executes; fields as in `theory.testbed.trial.Trial`."""

    problem: str
    options: Mapping[str, Any]
    n: int  # workers
    T: int  # steps
    H: int  # steps per round
    lr: float
    step_offset: float | None  # if set, the step size is 1 / (mu (t + step_offset))
    sqrt_schedule: float | None  # if set, the step size is this / sqrt(t + 1)
    momentum: float
    optimizer: str  # sgd, signs or clipped
    clip: float  # the norm to which gradients are clipped
    warmup: int  # synchronous steps before local steps begin
    delay: int  # constant gradient delay, in steps
    topology: str
    gossip: str  # the gossip algorithm, such as d2, tracking or choco
    compressor: str
    k: int  # entries kept, or QSGD's levels
    residual_weight: int  # in the next message: 0 discards it, 1 is error feedback
    shift_step_size: float  # of DIANA's or EF21's reference vector; 0 if there is none
    masks: str  # of random-k: independent or shared
    noise: str  # independent, shared by workers, frozen over steps, or skewed
    initialization: str  # common or distinct
    staleness: float | None  # the bound of a parameter server or of stale gossip
    speeds: str  # the workers' speed profile
    ssp_staleness: int | None = None  # if set, SSP with an objective per worker
    moving_rate: float = 0.0  # of EASGD
    unit_mean_weights: bool = False  # in stale gossip, `lr` is the step size times the mean weight
    server_k: int = 0  # if nonzero, the entries that a server keeps of its replies

    @property
    def ranks(self) -> int:
        """The number of ranks required: the workers and the server, if any."""
        if self.gossip == STALE_GOSSIP:
            return self.n
        stale = self.staleness is not None or self.ssp_staleness is not None
        return self.n + (stale or self.moving_rate > 0 or self.server_k > 0)
