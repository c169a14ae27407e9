"""Record what a run passes to its compressor, to tell a tie in top-k from a bug.

Rare binary features give gradient entries of equal magnitude. Rounding then decides which of them
top-k keeps, and two correct implementations can decide differently. With the recorded inputs,
the NumPy reference implementation in `theory.curves` can verify a tie and follow the run's choice.
"""

from dataclasses import replace
from typing import Any

from bench.harness.jobs import Job
from bench.harness.runner import simulate_job
from mpiddl.arrays import Array, on_host
from mpiddl.compression import MessageKey
from mpiddl.compression.direct import open_compressor
from mpiddl.event_log import replay_order_of
from mpiddl.train import Run

# (bucket, shard, sender) -> the vectors compressed, in order
type Inputs = dict[tuple[int, int, int], list[Array]]


def compressor_inputs(run: Run, event_log: Array | None) -> Inputs:
    """Replay a run in the simulator, in the order of its log; return its compressor's inputs."""
    inputs: Inputs = {}
    channel: Any = run.variant.channel
    channel = replace(channel, compressor=_RecordingCompressor(channel.compressor, inputs))
    arrival_order = None if event_log is None else replay_order_of(event_log)
    variant = replace(run.variant, channel=channel)
    simulate_job(Job("ties", replace(run, variant=variant, replay_order=arrival_order)))
    return inputs


class _Proxy:
    """Forwards to the wrapped object whatever a subclass does not define."""

    def __init__(self, wrapped: Any, inputs: Any) -> None:
        self._wrapped = wrapped
        self._inputs = inputs

    def __getattr__(self, name: str) -> Any:
        return getattr(self._wrapped, name)


class _RecordingCompressor(_Proxy):
    def for_shapes(self, shapes: Any) -> _RecordingCompressor:
        return _RecordingCompressor(self._wrapped.for_shapes(shapes), self._inputs)

    def open(self, like: Array, key: MessageKey, contracts: bool) -> _RecordingState:
        """Create one sender's state; `contracts` scales it as error feedback requires."""
        inputs = self._inputs.setdefault((key.bucket, key.shard, key.sender), [])
        return _RecordingState(open_compressor(self._wrapped, like, key, contracts), inputs)


class _RecordingState(_Proxy):
    def encode_message(self, v: Array) -> Any:
        self._inputs.append(on_host(v).copy())
        return self._wrapped.encode_message(v)

    def average(self, v: Array) -> Any:
        self._inputs.append(on_host(v).copy())
        return self._wrapped.average(v)
