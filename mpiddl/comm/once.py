"""Values that every rank computes alike, and that simulated ranks can therefore share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import cast

_values: ContextVar[dict[object, object]] = ContextVar("values")


@contextmanager
def sharing_values() -> Iterator[None]:
    """Delimit a simulation. Nothing outlives it, so the next one sees a changed graph file."""
    token = _values.set({})
    try:
        yield
    finally:
        _values.reset(token)


def is_simulating() -> bool:
    """Return whether the caller is a simulated rank, which shares its process with the others."""
    return _values.get(None) is not None


def once_per_simulation[A, T](function: Callable[[A], T], argument: A) -> T:
    """Return `function(argument)`, which the caller must not modify."""
    values = _values.get({})
    if (function, argument) not in values:
        values[function, argument] = function(argument)
    return cast(T, values[function, argument])
