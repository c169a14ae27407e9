"""Count what a rule's workers send, from the envelopes of their messages and without sending them.

    rounds   of communication, as papers count them
    upload   a worker's own payloads, each once however many receive it; the mean over the workers
    bytes    all that the workers send on the library's routes, as a run under MPI counts it

Calls of `mean` and `sum` share a round unless a gradient lies between them, as SCAFFOLD's model and
control variate do. Each `mix` of a vector reaches one hop further, and so takes a round of its own.

So two means share a round even if the second needs the first. To gossip two vectors in one round,
write `a, b = worker.mix(np.stack([a, b]))`. `steps` are the gradients of the busiest worker.

`messages` says in which form a vector travels. A value takes 8 bytes in float64. Top-k also sends
its indices, and random-k none. A vector that is equal on all workers does not travel. Downloads and
the headers by which workers compare their calls are not counted.

Of n workers, a dense mean takes 2 (n - 1) vectors, and a compressed one n (n - 1) payloads. `mix`
takes one payload for each neighbour. A dense sum of m senders takes m + n - 2 vectors, since it
reaches every worker. A server would move 2 m, so compare federated rules by `upload`. Where signs
or sparse vectors would cost more, their sum is dense, but `upload` still counts the short form.

To send a result of `compress` in a later round, keep it in the state as an array of its own. A sum
such as `h + worker.compress(v)` travels dense, so keep the mean of h in the state, as `ef21` does.
No rank is a server, so compressing a mean saves no bytes.
"""

from collections.abc import Sequence
from math import prod
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.messages import SPARSE, Envelope, Route, route_of, sizes_of

SHORT_FORMS = {SPARSE: "nonzero entries", "signs": "signs", "terngrad": "signs"}


class Traffic(NamedTuple):
    """The three counts of communication."""

    rounds: float = 0
    upload: float = 0
    bytes: float = 0

    @classmethod
    def of_average(cls, n: int, nbytes: int) -> Traffic:
        """Return the traffic of one all-reduce of `nbytes` among n workers."""
        return cls(1, nbytes, 2 * (n - 1) * nbytes)


class Meter:
    """Adds up the traffic of n workers, and notes their compressors and graphs.

    A vector that all workers hold is not sent. With `counts_equal` it is, for workers whose
    gradients are equal but who cannot know it.
    """

    def __init__(self, n: int, counts_equal: bool = False) -> None:
        self.n = n
        self.counts_equal = counts_equal and n > 1
        self.compressors: set[str] = set()
        self.graphs: set[str] = set()  # "" is the default
        self._traffic = Traffic()
        self._gradients: int | None = None  # when the current round of communication began
        self._has_mixed = False

    def add_sum(self, envelopes: Sequence[Envelope | None], weights: Array, gradients: int) -> None:
        """Count a call of mean, sum or mix, after the workers have taken `gradients` in all."""
        sent = {rank: envelope for rank, envelope in enumerate(envelopes) if envelope}
        self.compressors |= {one.compressor for one in sent.values() if not one.is_short_form}
        if all(one.is_short_form for one in sent.values()):
            self.compressors |= {SHORT_FORMS[one.compressor] for one in sent.values()}

        route = route_of(envelopes, weights)
        if route is Route.KNOWN:
            return

        first = sent[min(sent)]
        dense = first.dense_bytes
        if route is Route.REDUCED:
            upload = sum(envelope.packed_bytes for envelope in sent.values()) / self.n
            self._add(upload, (len(sent) + self.n - 2) * dense, gradients)
            return

        payloads = np.zeros(self.n)
        payloads[[*sent]] = sizes_of([*sent.values()])
        receivers = np.full(self.n, self.n - 1)
        if weights is not None:
            receivers = np.count_nonzero(weights, axis=0) - (weights.diagonal() != 0)

        is_hop = weights is not None and prod(first.shape) > 1
        upload = float(payloads @ (receivers > 0)) / self.n
        self._add(upload, float(payloads @ receivers), gradients, is_hop)

    def add_joint_compression(self, nbytes: int, gradients: int) -> None:
        """Count the `nbytes` that the all-reduces of a compressor such as PowerSGD have sent."""
        if nbytes:
            self._add(nbytes / (2 * (self.n - 1)), nbytes, gradients)

    def _add(self, upload: float, nbytes: float, gradients: int, is_hop: bool = False) -> None:
        if not nbytes:
            return
        rounds = self._traffic.rounds
        if gradients != self._gradients or (is_hop and self._has_mixed):
            rounds += 1
            self._gradients = gradients
            self._has_mixed = False
        self._has_mixed |= is_hop
        self._traffic = Traffic(rounds, self._traffic.upload + upload, self._traffic.bytes + nbytes)

    def take(self) -> Traffic:
        """Return the traffic since the last call, at the end of a round of the rule."""
        traffic = self._traffic
        self._traffic = Traffic()
        self._gradients = None
        return traffic
