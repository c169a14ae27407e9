"""A cache that is limited by the memory of its values, where `lru_cache` limits their number."""

from collections.abc import Callable
from typing import Any


class BoundedCache[Value](dict[tuple[Any, ...], Value]):
    """Results of the pure function `build` by its arguments, as in `cache[first, second]`.

    `bytes_of` estimates the memory of an entry. A full cache starts again, empty.
    """

    def __init__(
        self, build: Callable[..., Value], bytes_of: Callable[[Value], int], max_bytes: int
    ) -> None:
        self._build = build
        self._bytes_of = bytes_of
        self._max_bytes = max_bytes
        self._nbytes = 0

    def __missing__(self, arguments: tuple[Any, ...]) -> Value:
        value = self._build(*arguments)
        nbytes = self._bytes_of(value)
        if nbytes <= self._max_bytes:
            if self._nbytes + nbytes > self._max_bytes:
                self.clear()
                self._nbytes = 0
            self[arguments] = value
            self._nbytes += nbytes
        return value
