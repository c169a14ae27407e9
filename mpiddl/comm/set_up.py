"""The start of a job: ranks compare their versions, and their waits obey the timeout.

There are no heartbeats before a communicator exists, so a report names the ranks that wait, and not
those that they wait for.
"""

import socket
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from mpiddl.comm.guard import abort_at_exit
from mpiddl.comm.out_of_band import OutOfBand, format_ranks, stall_check
from mpiddl.comm.watchdog import Watchdog
from mpiddl.errors import ConfigurationError, Timeout
from mpiddl.system.launcher import rank


def _version() -> str:
    return str(sys.modules["mpiddl"].__version__)  # importing the package would close a cycle


class _SetUpWatchdog(Watchdog):
    def _describe(self, tasks: Iterable[object], waited: float) -> str:
        return (
            f"rank {self.rank} on host {socket.gethostname()}, with mpiddl version {_version()}, "
            f"has waited {waited:.1f} s in set-up for the other ranks"
        )


@contextmanager
def watch_set_up(warn_after: object, timeout: object) -> Iterator[None]:
    """Report this thread's long waits for out-of-band collectives, and end them with `Timeout`."""
    check = None
    with suppress(ConfigurationError):  # raised later, when all ranks can learn of it
        check = _SetUpWatchdog(rank(), warn_after, timeout).check
    token = stall_check.set(check)
    try:
        yield
    except Timeout as error:
        abort_at_exit(error)
        raise
    finally:
        stall_check.reset(token)


def require_same_version(comm: OutOfBand) -> None:
    """Raise ConfigurationError unless all ranks have this version of mpiddl; collective.

    This must stay the first collective of a communicator. Every release starts with one of the same
    size, so those that do not state their version are recognized by what they send instead.
    """
    ranks_by_version: dict[str, list[int]] = {}
    texts = comm.allgather_text(f"{_version()} on host {socket.gethostname()}")
    if all(text.startswith(f"{_version()} on ") for text in texts):
        return

    for peer, text in enumerate(texts):
        version = text if " on host " in text else "an earlier version"
        ranks_by_version.setdefault(version, []).append(peer)

    found = (f"{version} ({format_ranks(ranks)})" for version, ranks in ranks_by_version.items())
    error = ConfigurationError(
        f"ranks have different versions of mpiddl: {'; '.join(found)}. Install the same version on "
        "every host, and check which python each rank starts"
    )
    if "an earlier version" in ranks_by_version:  # those ranks do not raise
        abort_at_exit(error)
    raise error
