"""Keep a session's GPU work on the stream of its caller.

The stream may change between calls: Lightning wraps a model on one and trains it on another. The
progress thread has no stream of its own, and continues on that of the latest call.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager

from mpiddl.devices import Stream, wait_for


class CallerStream[S: Stream]:
    """The `current` stream of the latest caller; `use` makes a stream current in a context."""

    def __init__(
        self, current: Callable[[], S], use: Callable[[S], AbstractContextManager[None]]
    ) -> None:
        self._current = current
        self._use = use
        self.latest = current()

    def follow(self) -> None:
        """Move to this thread's stream. Only a change waits, for the work on the previous one."""
        stream = self._current()
        if stream != self.latest:
            with self.use():
                wait_for(self.latest)
            self.latest = stream

    def use(self) -> AbstractContextManager[None]:
        """Return a context in which any thread queues its work on the latest stream."""
        return self._use(self.latest)
