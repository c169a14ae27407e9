"""Give a worker that saves alone the common model, if all others already wait for it.

Idea    A worker that waits in a barrier, or to close, cannot go on before the others arrive. It
        sends an `Offer` to form the common model meanwhile. A worker that takes the model's state
        dict, and has an offer from every other, asks them to. Workers that have closed early need
        no offer: they take part as dedicated servers do.
Waits   A save cannot tell whether training is over, so it depends on no worker that may still be
        training. Only the first save from a place in the script pauses, for at most GRACE, since
        workers end their last step at slightly different times.
Cost    n - 1 short messages for each such barrier

If the last save held a worker's own weights, report.py says so, or the job fails.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import NamedTuple

from mpi4py import MPI

from mpiddl_extras.launch.exchange import LaunchedExchange
from mpiddl_extras.launch.roll_call import POLL_INTERVAL
from mpiddl_extras.launch.waits import Channel, Waits

GRACE = 0.5  # seconds
ASK = "ask"
WITHDRAW = "withdraw"


class Offer(NamedTuple):
    """An offer after some `progress`, until all have entered `needed` waits of `channel`."""

    channel: Channel
    needed: float
    progress: int


class Offers:
    """The offers among the `workers` of one model; construction is collective."""

    def __init__(self, waits: Waits, workers: MPI.Intracomm) -> None:
        self.waits = waits
        self.owner = waits.register(workers)
        self.others = workers.size - 1
        self.is_offering = False
        self.is_asked = False
        self._offers: dict[int, Offer] = {}  # the last of each other worker
        waits.inboxes[self.owner] = self._receive

    def _receive(self, worker: int, message: Offer | str) -> None:
        if isinstance(message, Offer):
            self._offers[worker] = message
        elif message == ASK:
            self.is_asked = True
        else:
            self._offers.pop(worker, None)

    @contextmanager
    def offering(self, channel: Channel, progress: int) -> Iterator[None]:
        """Enclose the next wait of `channel`, in which the caller acts on `is_asked`."""
        self.waits.send(self.owner, Offer(channel, self.waits.entered[channel] + 1, progress))
        self.is_offering = True
        try:
            yield
        except BaseException:  # the script may catch a timeout, and go on
            self.waits.send(self.owner, WITHDRAW)
            raise
        finally:
            self.is_offering = False

    def all_wait(self, progress: int) -> bool:
        """Return whether all other workers wait for this one, with an offer at `progress`."""
        self.waits.read()
        entered = self.waits.entered
        return self.others == sum(
            offer.progress == progress and entered.get(offer.channel, inf) < offer.needed
            for offer in self._offers.values()
        )

    def gather(self, exchange: LaunchedExchange, progress: int, may_pause: bool) -> bool:
        """Return whether the other workers will form the common model with this one.

        This does not poll the exchange, since a save must succeed after a peer has failed.
        """
        deadline = time.monotonic() + GRACE * may_pause
        while not exchange.driver.error:
            if is_alone(exchange):
                return True
            if self.all_wait(progress):
                self.waits.send(self.owner, ASK)
                return True
            if time.monotonic() >= deadline:
                break
            time.sleep(POLL_INTERVAL)
        return False


def is_alone(exchange: LaunchedExchange) -> bool:
    """Return whether all other workers have closed."""
    return exchange.coordinator.open_workers() == [exchange.rank]
