"""A rule's worker between two rounds, as tensors and plain values.

The tree is that of `mpiddl.checkpoint.state`. A rule's variables are restored from nothing, so
their types are saved too: the rule's arrays differ in what `+=` does (see `rules.runtime.arrays`).
"""

from collections import deque
from math import prod
from typing import Any

import numpy as np
import torch
from numpy.lib.array_utils import byte_bounds

from mpiddl.arrays import Array
from mpiddl.checkpoint.state import MAPPINGS, SEQUENCES, Decoder, Encoder
from mpiddl.compression import MessageKey
from mpiddl.compression.direct import open_compressor
from mpiddl.errors import CheckpointError
from mpiddl_extras.rules.runtime.arrays import ScalarLayer, Vector, Zero
from mpiddl_extras.rules.runtime.execution import RunningWorker
from mpiddl_extras.rules.runtime.messages import compressor_of
from mpiddl_extras.rules.runtime.unsent import Message

ARRAY_TYPES = {"array": np.ndarray, "vector": Vector, "zero": Zero, "scalar layer": ScalarLayer}
PLAIN_TYPES = {type(None), bool, int, float, str, bytes, np.random.Generator, np.random.RandomState}
SAVED_TYPES = {*PLAIN_TYPES, *ARRAY_TYPES.values(), *SEQUENCES.values(), *MAPPINGS.values()}


class _Encoder(Encoder):
    """Without `objects`, it accepts only what comes back with the same type."""

    def encode(self, value: Any, path: str, objects: bool = True) -> Any:
        if type(value) is torch.Tensor:
            return ["tensor", self.encode(value.detach().numpy(), path)]
        if not (objects or type(value) in SAVED_TYPES or isinstance(value, np.generic)):
            raise CheckpointError(
                f"cannot save {path}, of type {type(value).__name__}: keep arrays, numbers and "
                "strings in the state, and plain lists, tuples, deques and dicts of them"
            )
        node = super().encode(value, path, objects)
        return ["bounded", [node, value.maxlen]] if type(value) is deque else node


class _Decoder(Decoder):
    def decode(self, node: Any, current: Any = None, owner: Any = None) -> Any:
        match node:
            case ["tensor", array]:
                return torch.from_numpy(self.decode(array))
            case ["bounded", [items, maxlen]]:
                return deque(self.decode(items, current, owner), maxlen)
        return super().decode(node, current, owner)


def _stored(array: Array) -> dict[str, Any]:
    names = {kind: name for name, kind in ARRAY_TYPES.items()}
    return {
        "values": torch.from_numpy(np.array(array)),
        "type": names[type(array)],
        "is_view": isinstance(array.base, Vector),
    }


def _restored(stored: dict[str, Any]) -> Array:
    array: Array = np.array(stored["values"].cpu().numpy()).view(ARRAY_TYPES[stored["type"]])
    return array[...] if stored["is_view"] else array


def _any_overlap(arrays: list[Array]) -> bool:
    """Return whether two arrays share an entry, in one pass along their addresses."""
    unfinished: list[Array] = []
    for array in sorted(arrays, key=byte_bounds):
        start, _ = byte_bounds(array)
        unfinished = [other for other in unfinished if byte_bounds(other)[1] > start]
        if any(np.shares_memory(array, other) for other in unfinished):
            return True
        unfinished.append(array)
    return False


def save_worker(running: RunningWorker) -> dict[str, Any]:
    """Return a copy of all that a worker keeps. Raises CheckpointError if it cannot be restored."""
    encoder = _Encoder()
    saved = {
        "state": encoder.encode(vars(running.state), "state", objects=False),
        "zeros": encoder.encode(running.state._zeros, "state"),  # a rule may have written entries
        "attributes": encoder.encode(running.worker.assigned_by_rule(), "worker", objects=False),
    }
    if _any_overlap(encoder.arrays):
        raise CheckpointError(
            "cannot save a state in which one array is a view of another: keep a copy, or call "
            "worker.layers again in each round"
        )

    memory = running.worker.carried_over()
    channels = [(*key, memory.messages[key]) for key in memory.channels]
    plain = memory.choices, list(memory.unsent), memory.stale_reads.histories, channels
    saved["memory"] = encoder.encode(plain, "worker")
    saved["compressors"] = encoder.encode([*memory.channels.values()], "compressors")
    saved["arrays"] = [_stored(array) for array in encoder.arrays]
    return saved


def load_worker(running: RunningWorker, saved: dict[str, Any]) -> None:
    """Put what `save_worker` returned into a worker that has not run yet."""
    state = running.state
    decoder = _Decoder(lambda index: _restored(saved["arrays"][index]), np.asarray(state.x))
    vars(state).update(decoder.decode(saved["state"]))
    state.x.is_model = True
    state._zeros.update(decoder.decode(saved["zeros"]))
    vars(running.worker).update(decoder.decode(saved["attributes"]))

    memory = running.worker.carried_over()
    choices, unsent, histories, channels = decoder.decode(saved["memory"])
    memory.choices.bit_generator.state = choices.bit_generator.state
    memory.stale_reads.histories = histories
    for text, fields, *arrays in reversed(unsent):
        memory.unsent.add(Message(text, MessageKey(*fields), *arrays))

    # Compressors with a state, such as PowerSGD's warm start, are opened and then filled.
    for text, fields, count in channels:
        key = MessageKey(*fields)
        like = np.zeros(sum(map(prod, key.shapes)), state.x.dtype)
        memory.channels[text, key] = open_compressor(compressor_of(text), like, key)
        memory.messages[text, key] = count
    decoder.decode(saved["compressors"], [*memory.channels.values()])
