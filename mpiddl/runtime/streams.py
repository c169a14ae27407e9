"""Keep a session's GPU work on the stream of its caller.

The stream may change between calls: Lightning wraps a model on one and trains it on another. The
progress thread has no stream of its own, and continues on that of the latest call.

A change of stream waits once for the previous one. `Trainer` takes its buffers from the allocator
that is current in its constructor, and returns them only when no kernel of another stream needs
them.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from mpiddl.devices import Cuda, Stream, wait_for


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


class CupyStream(CallerStream[Any]):
    """The caller's CuPy stream on `gpu`, with a memory pool of the session's own.

    CuPy offers a freed array at once to the stream that allocated it, although a kernel on another
    stream may have yet to read it. The pool keeps such memory from the caller until that has run.
    """

    def __init__(self, gpu: Cuda) -> None:
        super().__init__(gpu.current_stream, gpu.use_stream)
        self._gpu = gpu
        self._pool = gpu.new_pool()

    def follow(self) -> None:
        """Move to this thread's stream, and then return what was freed on the previous one."""
        previous = self.latest
        super().follow()
        if self.latest is not previous:
            self.return_memory()

    @contextmanager
    def use(self) -> Iterator[None]:
        """Queue work on the latest stream, and allocate from the pool."""
        with super().use(), self._gpu.use_pool(self._pool):
            yield
            self._pool.free_all_blocks(self.latest)  # the caller's work there runs after ours

    def return_memory(self) -> None:
        """Give all freed memory back to the caller's allocator; no kernel may still need it."""
        with super().use():
            self._pool.free_all_blocks()
