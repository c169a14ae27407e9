"""A shortcut of `simulate`: one rank averages a round's gathered payloads, and the others copy.

Idea    Under MPI every rank decodes all n payloads, and gets the same mean. Simulated ranks would
        do so one after another. A rank copies the mean only if it has received the same bytes.
Cost    n decodings in a round instead of n^2; one more vector and n more payloads in all
Scope   One synchronous bucket, so that only the last mean is needed; see train/shortcuts.py.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from mpiddl.architecture.messages import Message, MessageAverage
from mpiddl.arrays import Array
from mpiddl.compression import ChannelState, can_skip_messages


class SharedMean:
    """The last mean that any rank has computed, and what it was computed from."""

    def __init__(self) -> None:
        self._inputs: tuple[int, list[bytes]] | None = None
        self._mean: Array = None

    def copy_or_average(
        self,
        state: ChannelState,
        payloads: list[Array],
        messages: Iterable[Message],
        average: MessageAverage,
        mean: Array,
    ) -> None:
        """Overwrite `mean` (b,) with that of `messages`, which `state` decodes from `payloads`."""
        decoder: Any = state.compressor_state  # a `CompressorState`
        # Equal payloads mean something else in another round, whose number seeds other draws.
        messages_sent = decoder.message_counts[decoder.key.sender]
        inputs = messages_sent, [payload.tobytes() for payload in payloads]

        if inputs == self._inputs:
            mean[...] = self._mean
            for source in range(len(payloads)):
                decoder.skip_message(source)
        else:
            average(messages, mean)
            self._inputs = inputs
            self._mean = mean.copy()


_shared: ContextVar[SharedMean | None] = ContextVar("shared_mean", default=None)


@contextmanager
def sharing_means(enabled: bool) -> Iterator[None]:
    """Delimit a simulation, whose ranks share their means if `enabled`."""
    token = _shared.set(SharedMean() if enabled else None)
    try:
        yield
    finally:
        _shared.reset(token)


def shared_mean_for(state: ChannelState) -> SharedMean | None:
    """Return the simulation's shared mean, or None if `state` must decode all payloads itself."""
    shared = _shared.get()
    return shared if shared and can_skip_messages(state) else None
