"""A worker's results of `compress`, and how one is recognized when the rule sends a multiple of it.

A rule may compress thousands of layers before it sends the first. So messages are looked up by a
fingerprint that all their multiples share.
"""

from collections.abc import Callable, Iterator
from functools import cache
from heapq import merge
from itertools import count, islice
from math import isfinite
from typing import NamedTuple

import numpy as np

from mpiddl.arrays import Array, ceil_div
from mpiddl.compression import MessageKey

ROUNDING_ERRORS = 8  # in units of the last place, by which a computed multiple may be off
SAMPLED_ENTRIES = 4096  # of a long vector, which settle most comparisons without a pass over it
FINGERPRINT_TOLERANCE = 4e-6  # twice what the ROUNDING_ERRORS of float32 can change


class Message(NamedTuple):
    """A compressed vector. One that all workers have compressed together has their `mean`."""

    compressor: str
    key: MessageKey
    decoded: Array
    payload: Array = None
    mean: Array = None


class UnsentMessages:
    """The last `limit` messages that have not been sent. Iteration begins with the newest."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._numbers = count()
        self._messages: dict[int, Message] = {}  # by number, from the oldest

        # A message gets its fingerprint only when a search has to go beyond the newest.
        self._fingerprints: dict[int, int | None] = {}
        self._numbers_by_fingerprint: dict[int | None, dict[int, None]] = {}  # ordered sets

    def __len__(self) -> int:
        return len(self._messages)

    def __iter__(self) -> Iterator[Message]:
        return reversed(self._messages.values())

    def add(self, message: Message) -> None:
        """Remember a message as the newest."""
        self._messages[next(self._numbers)] = message
        if len(self._messages) > self._limit:
            self._pop(next(iter(self._messages)))

    def keep(self, is_kept: Callable[[Message], bool]) -> None:
        """Forget all other messages."""
        for number, message in list(self._messages.items()):
            if not is_kept(message):
                self._pop(number)

    def keep_multiples(self, vectors: list[Array]) -> None:
        """Keep one message at most for each of `vectors`, and forget the others."""
        before = dict(self._messages)
        for v in vectors:
            self.pop_multiple(v)
        matched = {number: before[number] for number in before if number not in self._messages}

        self._messages = matched
        self._fingerprints.clear()
        self._numbers_by_fingerprint.clear()

    def pop_multiple(self, v: Array) -> tuple[float, Message] | None:
        """Remove the newest message of which v (b,) is a multiple; return the factor and it."""
        for number in self._candidates(v):
            if factor := factor_of(v, self._messages[number].decoded):
                return factor, self._pop(number)
        return None

    def _candidates(self, v: Array) -> Iterator[int]:
        if self._messages:
            yield next(reversed(self._messages))  # the usual match
        fingerprint = _fingerprint_of(v) if len(self._messages) > 1 else None
        if fingerprint is None:
            return

        self._add_fingerprints()
        nearby = [self._numbers_by_fingerprint.get(fingerprint + shift, {}) for shift in (-1, 0, 1)]
        yield from merge(*map(reversed, nearby), reverse=True)

    def _add_fingerprints(self) -> None:
        missing = len(self._messages) - len(self._fingerprints)
        for number in sorted(islice(reversed(self._messages), missing)):
            fingerprint = _fingerprint_of(self._messages[number].decoded)
            self._fingerprints[number] = fingerprint
            self._numbers_by_fingerprint.setdefault(fingerprint, {})[number] = None

    def _pop(self, number: int) -> Message:
        if number in self._fingerprints:
            fingerprint = self._fingerprints.pop(number)
            alike = self._numbers_by_fingerprint[fingerprint]
            del alike[number]
            if not alike:
                del self._numbers_by_fingerprint[fingerprint]
        return self._messages.pop(number)


def sample_of(v: Array) -> Array:
    """Return all of a short v (b,), and evenly spaced entries of a long one."""
    stride = ceil_div(v.size, SAMPLED_ENTRIES)
    return v[:: stride | 1]  # an even stride might meet only one column of a matrix


@np.errstate(all="ignore")
def factor_of(v: Array, decoded: Array, rounding_errors: int = ROUNDING_ERRORS) -> float:
    """Return the number a with v = a decoded, or 0 if there is none."""
    if v.shape != decoded.shape:
        return 0.0
    if v.size > SAMPLED_ENTRIES:
        if rules_out_multiple(sample_of(v), sample_of(decoded)):
            return 0.0
        if np.array_equal(v, decoded):
            return 1.0

    largest = abs(decoded).argmax()
    factor = float(v[largest] / decoded[largest])
    allowed = rounding_errors * np.finfo(v.dtype).eps * abs(v)
    return factor if (abs(v - factor * decoded) <= allowed).all() else 0.0


def rules_out_multiple(sample: Array, decoded_sample: Array) -> bool:
    """Return whether these samples show that a vector is no multiple of a decoded message."""
    # The factor of a sample has rounding errors of its own.
    return bool(sample.any()) and not factor_of(sample, decoded_sample, 4 * ROUNDING_ERRORS)


@cache
def _fingerprint_weights() -> Array:
    return np.random.default_rng(0).uniform(-1, 1, SAMPLED_ENTRIES)


@np.errstate(all="ignore")
def _fingerprint_of(v: Array) -> int | None:
    """Return a number that the multiples of v (b,) share to within 1, and few other vectors.

    A vector that is zero or not finite has none.
    """
    sample = sample_of(v)
    if norm := abs(sample).sum(dtype=float):
        projection = float(abs(sample @ _fingerprint_weights()[: sample.size]) / norm)
        return int(projection / FINGERPRINT_TOLERANCE) if isfinite(projection) else None
    positions = np.flatnonzero(v)
    return int(positions.sum()) if positions.size else None
