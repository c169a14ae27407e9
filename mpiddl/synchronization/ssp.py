"""Stale synchronous parallel (SSP): no worker is more than s clocks (rounds) ahead of the rest.

Source  Ho et al., "More effective distributed ML via a stale synchronous parallel parameter
        server", NeurIPS 2013.
Paper   a worker at clock c reads a model that holds all updates of clocks < c - s, all its own,
        and perhaps some later ones
Notation s = `staleness`, and c = `clock` + 1: the pull after `clock` reads for the next one
Cost    one exchange every H steps, H `period`
Differs from the paper: there is no cache. A worker pulls once per clock and waits for all updates
of clocks <= `clock` - s. A finished worker counts as infinitely far ahead. s = 0 is BSP: updates
are averaged instead of being applied on arrival.

Rule    mpiddl/rules/survey.py::pipe_sgd, for s = 1 on all-reduce;
        mpiddl/rules/survey.py::stale_sgd, on one server, with a round for each of its updates
Program mpiddl/reference/ssp_server.py::server, on a server;
        mpiddl/reference/pipelined_allreduce.py::train, on all-reduce;
        mpiddl/reference/stale_gossip.py::train, with gossip
Update  mpiddl/replica.py::BucketState.pull waits for the round that this file requires;
        mpiddl/architecture/server_update.py::AsyncServer.apply_push applies an update on a server
"""

from dataclasses import dataclass, field

from mpiddl.synchronization import FixedPeriod, require_steps, synchronizations
from mpiddl.system.validation import check_integer


@synchronizations.register("ssp")
@dataclass(frozen=True)
class SSP(FixedPeriod):
    """Rounds of `period` steps; a pull waits for all updates at least `staleness` rounds old."""

    staleness: int
    period: int = field(default=1, kw_only=True)

    def __post_init__(self) -> None:
        require_steps(f"ssp:{self.staleness},period=4", self.period)
        example = "ssp:4, or asp for no limit"
        check_integer(self.staleness, 0, "ssp requires an integer staleness", example)

    def required_round(self, clock: int) -> int:
        """Return `clock` - `staleness`."""
        return clock - self.staleness
