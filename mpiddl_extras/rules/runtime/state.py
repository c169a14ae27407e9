"""What a worker keeps between rounds, for traced and for direct runs of a rule.

A name that has no value yet reads as zero, and yet a rule may ask whether it has one: by `hasattr`,
a default of `getattr`, `except AttributeError` or `is None`. So such a read first raises
AttributeError. If the rule does not handle that, the run starts again with zero at the place of the
read. If that zero then reaches a comparison with None, it starts once more, with None there. If the
rule cannot compute with that None, as few of these places as possible go back to zero.
"""

import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import combinations, islice
from typing import NamedTuple

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.private_arrays import PrivateArrays
from mpiddl_extras.rules.runtime.users_code import (
    is_compared_with_none,
    is_raised_by_user,
    watching_none_tests,
)

Place = tuple[str, int, int]  # a function's file and first line, and an instruction's offset
EXPLICIT_TESTS = frozenset({"hasattr", "AttributeError"})  # for a name without a value


class Finding(NamedTuple):
    """What a run has to do differently from its start."""

    zero_at: Place | None = None
    none_at: Place | None = None
    back_to_zero: frozenset[Place] | None = None  # replaces the former choice


class Restart(AttributeError):  # noqa: N818 - it is no error of the rule
    """Ends a run, unless the rule handles it; the argument is the `Finding`."""


@dataclass
class StateUsage:
    """How a rule has used its state and its other variables, in all runs so far."""

    zero_places: set[Place] = field(default_factory=set)
    none_places: set[Place] = field(default_factory=set)
    back_to_zero: frozenset[Place] = frozenset()  # those of `none_places` at which None failed
    tried_back_to_zero: set[frozenset[Place]] = field(default_factory=set)
    has_untried_none: bool = False  # no round has ended since the places with None changed
    missed_places: set[Place] = field(default_factory=set)  # in code without EXPLICIT_TESTS
    read_as_zero: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)
    new_zeros: list[tuple[object, Place]] | None = None  # a list until a round has been watched
    large_arrays: PrivateArrays = field(default_factory=PrivateArrays)

    def learn(self, finding: Finding) -> None:
        """Apply a finding to all later runs."""
        if finding.zero_at:
            self.zero_places.add(finding.zero_at)
        if finding.none_at:
            self.none_places.add(finding.none_at)
            self.has_untried_none = True
        if finding.back_to_zero:
            self.back_to_zero = finding.back_to_zero
            self.tried_back_to_zero.add(finding.back_to_zero)
            self.has_untried_none = True
        self.new_zeros = []

    def remedy_for(self, error: Exception) -> Finding | None:
        """Return what to try next, if a None in place of a zero may have caused `error`."""
        is_rejected = self.has_untried_none and is_raised_by_user(error)
        if not (is_rejected or "NoneType" in str(error)):
            return None
        for size in range(1, len(self.none_places) + 1):
            for places in map(frozenset, combinations(sorted(self.none_places), size)):
                if places not in self.tried_back_to_zero:
                    return Finding(back_to_zero=places)
        return None

    def restarting[T](self, start_run: Callable[[], Iterator[T]]) -> Iterator[T]:
        """Yield each round of a run once, although `Restart` makes the run start again."""
        finished = 0
        while True:
            try:
                run: Iterator[T] = islice(start_run(), finished, None)
                if self.new_zeros is not None:
                    run = self._watching_first(run)
                for result in run:
                    finished += 1
                    self.has_untried_none = False
                    yield result
                return
            except Restart as restart:
                self.learn(restart.args[0])

    def _watching_first[T](self, run: Iterator[T]) -> Iterator[T]:
        def check(value: object) -> None:
            for zero, place in reversed(self.new_zeros or []):
                if value is zero and place not in self.none_places:
                    raise Restart(Finding(none_at=place))

        files = {file for file, _, _ in self.zero_places}
        try:
            first = watching_none_tests(lambda: list(islice(run, 1)), check, files)
        finally:
            self.new_zeros = None
        yield from first
        yield from run


class State:
    """The attributes that a rule assigns. A subclass says what zero is."""

    __slots__ = ("__dict__", "_found_missing", "_usage")

    def __init__(self, usage: StateUsage, values: dict[str, Array]) -> None:
        object.__setattr__(self, "_usage", usage)
        object.__setattr__(self, "_found_missing", set())
        vars(self).update(values)

    def _zero(self, name: str) -> Array:
        raise NotImplementedError

    def __getattr__(self, name: str) -> Array:
        if name.startswith("__") or name in State.__slots__:  # as `copy` asks of an empty instance
            raise AttributeError(name)

        usage = self._usage
        frame = sys._getframe(1)
        code = frame.f_code
        offset = frame.f_lasti
        place = code.co_filename, code.co_firstlineno, offset

        is_none = place in usage.none_places and place not in usage.back_to_zero
        if place in usage.zero_places and not is_none:
            usage.read_as_zero.add(name)
            zero = self._zero(name)
            if usage.new_zeros is not None:
                usage.new_zeros.append((zero, place))
            return zero

        self._found_missing.add(name)
        if is_none or is_compared_with_none(code, offset):
            return None
        if EXPLICIT_TESTS.isdisjoint(code.co_names):
            usage.missed_places.add(place)
        raise Restart(Finding(zero_at=place))

    def __setattr__(self, name: str, value: object) -> None:
        self._usage.written.add(name)
        vars(self)[name] = value

    def __contains__(self, name: str) -> bool:
        if name not in vars(self):
            self._found_missing.add(name)
        return name in vars(self)
