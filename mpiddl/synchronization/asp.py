"""Asynchronous parallel (ASP): workers send their updates without waiting for each other.

Source  Recht, Re, Wright & Niu, "Hogwild!", NeurIPS 2011.  arXiv:1106.5730;  Dean et al., "Large
        scale distributed deep networks", NeurIPS 2012 (Downpour SGD)
Paper   x_{t+1} = x_t - lr g(x_{t - tau_t})
Notation t counts the updates of all workers, and tau_t those between a read and its write
Cost    one exchange every H steps, H `period`
Differs from the paper: follows Downpour SGD, with equal fetch and push intervals.

Program mpiddl/reference/ssp_server.py::server, with --staleness inf;
        mpiddl/reference/eager_allreduce.py::train, on all-reduce
Update  mpiddl/architecture/server_update.py::AsyncServer.apply_push applies an update on arrival
"""

from dataclasses import dataclass, field
from math import inf
from typing import ClassVar

from mpiddl.synchronization import FixedPeriod, require_steps, synchronizations


@synchronizations.register("asp")
@dataclass(frozen=True)
class ASP(FixedPeriod):
    """Unbounded staleness: after its `period` steps, a worker's pull waits for no other worker."""

    period: int = field(default=1, kw_only=True)

    staleness: ClassVar[float] = inf

    def __post_init__(self) -> None:
        require_steps("asp:period=4", self.period)

    def required_round(self, clock: int) -> int:
        """Return -1: no updates are required."""
        return -1
