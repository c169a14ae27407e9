"""Synchronization schemes: the number of local steps per round, and the staleness bound.

| text                   | variant   | a round is            | a pull waits for                   |
|------------------------|-----------|-----------------------|------------------------------------|
| `bsp`                  | BSP       | one step              | this round of all peers            |
| `local:H`              | Local     | H steps               | the same                           |
| `local:manual`         | Local     | up to `end_round()`   | the same                           |
| `post_local:H,after=C` | PostLocal | one step, later H     | the same                           |
| `growing:H,every=E`    | Growing   | 1, 2, 4, .. H steps   | the same                           |
| `ssp:s`                | SSP       | one step, or `period` | the rounds up to s before this one |
| `asp`                  | ASP       | one step, or `period` | no other worker                    |

A scheme handles no messages. It defines the steps of each communication round (`clock` in the API,
as in SSP) and the round that a pull must wait for. With staleness 0 (`ssp:0` is BSP), the updates
of a round are averaged before they are applied. The architecture determines the peers and any other
condition that closes a round.

Reading order: bsp.py, local.py, post_local.py, growing.py, ssp.py, asp.py.

`Rule` in a file's header names the algorithm as one round of a few lines, `Program` as a standalone
mpi4py program, and `Update` the code that changes the model here.
"""

from typing import Any, Protocol

from mpiddl.registry import ComponentSpec, Registry
from mpiddl.system.validation import check_integer

__all__ = ["FixedPeriod", "Synchronization", "require_steps", "rounds_in", "synchronizations"]


class Synchronization(Protocol):
    """Defines when workers communicate and how stale their models may be."""

    @property
    def period(self) -> int:
        """Number H of steps in the longest round."""

    @property
    def staleness(self) -> float:
        """Number s of rounds whose updates may be missing after a pull; inf if unbounded."""

    def steps(self, clock: int) -> int:
        """Return the number of steps in round `clock`."""

    def start(self, clock: int) -> int:
        """Return the first step of round `clock`, which is the number of steps before it."""

    def required_round(self, clock: int) -> int:
        """Return the round up to which the pull of round `clock` must include all updates."""


synchronizations: Registry[Any] = Registry("mpiddl.synchronization", "synchronization")
synchronizations.example_values = {"period": "4", "staleness": "2", "every": "100", "after": "100"}


class ManualPeriod(int):
    """The period of rounds that the script ends (runtime/rounds.py): more steps than any takes."""

    def __repr__(self) -> str:
        return "manual"


class _Periodic(Protocol):
    @property
    def period(self) -> int: ...


class FixedPeriod(ComponentSpec):
    """Base class for schemes with a constant `period`."""

    def steps(self: _Periodic, clock: int) -> int:
        """Return the number of steps in round `clock`."""
        return self.period

    def start(self: _Periodic, clock: int) -> int:
        """Return the first step of round `clock`."""
        return clock * self.period


def require_steps(text: str, steps: object) -> None:
    """Raise ConfigurationError unless `steps` is a positive integer; `text` is a valid example."""
    what = "the number of steps per round must be an integer"
    check_integer(steps, 1, what, f"{text}, or 1 for one step")


def rounds_in(sync: Synchronization, steps: int) -> int:
    """Return the number of complete rounds in `steps` steps."""
    rounds = steps // sync.period
    while sync.start(rounds + 1) <= steps:
        rounds += 1
    return rounds
