"""What training changes in a module besides its trainable parameters.

That includes buffers, frozen parameters such as a moving average, and plain attributes such as a
step counter or a random generator. The state holds only the values that differ from the original
module's, as lists, NumPy arrays and JSON scalars.
"""

import random
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from copy import copy, deepcopy
from logging import Logger
from types import FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np
import torch
from torch import nn

from mpiddl_extras.pytorch.internals import is_lazy_clone, own_buffers, own_parameters, sparse_parts

State = dict[str, Any]

MODULE_INTERNALS = frozenset(vars(nn.Module())) - {"training"}
# objects whose attributes are not searched for state
OPAQUE = (type, FunctionType, MethodType, ModuleType, Logger, nn.Module, torch.Tensor, dict)
SEQUENCES: dict[str, Any] = {"list": list, "tuple": tuple, "set": set, "Size": torch.Size}


class _NotState(Exception):
    """The value is code, a trainable parameter, or a result that is part of an autograd graph."""


def changed_state(module: Any, original: Any) -> State:
    """Return copies of the values of `module` that differ from those of `original`, by path."""
    before = dict(_encode_values(original))
    found = _encode_values(module)
    return {path: deepcopy(value) for path, value in found if not _equal(value, before.get(path))}


def restore(module: Any, state: State) -> None:
    """Write `state` into a new copy of the original module."""
    tables = dict(_tables(module)) if state else {}
    for path, encoded in state.items():
        prefix, _, name = path.rpartition(".")
        if (table := tables.get(prefix)) is not None:  # else an object that `forward` creates
            table[name] = _decode(encoded, dict(table.items()).get(name))


def _tables(module: Any) -> Iterator[tuple[str, Any]]:
    """Yield the dicts that hold the values of `module`, with their paths."""
    for path, part in module.named_modules():
        yield f"{path}._buffers", own_buffers(part)
        yield f"{path}._parameters", own_parameters(part)
        yield from _attributes(path, part, 2)


def _attributes(path: str, owner: Any, depth: int) -> Iterator[tuple[str, Any]]:
    yield path, vars(owner)
    for name, value in vars(owner).items() if depth else ():
        opaque = isinstance(value, OPAQUE) or type(value).__module__.startswith("torch._")
        if not opaque and name not in MODULE_INTERNALS and getattr(value, "__dict__", None):
            yield from _attributes(f"{path}.{name}", value, depth - 1)


def _encode_values(module: Any) -> Iterator[tuple[str, Any]]:
    for path, table in _tables(module):
        for name, value in table.items():
            if name not in MODULE_INTERNALS:
                if path.endswith("._buffers") and value is not None:
                    value = value.detach()
                with suppress(_NotState):
                    yield f"{path}.{name}", _encode(value)


def _encode(value: Any) -> list[Any]:
    """Return the kind of `value`, followed by its contents; arrays are not copied."""
    if isinstance(value, np.ndarray | np.generic) and not value.dtype.hasobject:
        return ["array" if isinstance(value, np.ndarray) else "number", np.asarray(value)]
    if isinstance(value, float):
        return ["float", value.hex()]  # JSON has no inf
    if value is None or type(value) in (bool, int, str):
        return ["scalar", value]

    if isinstance(value, torch.Tensor) and not value.requires_grad and not value.is_quantized:
        if value.is_sparse:
            return ["sparse", [*value.shape], *map(_encode, sparse_parts(value))]
        if value.layout == torch.strided:
            if is_lazy_clone(value):
                value = value.clone()  # a view in NumPy would end the sharing
            flat = value.resolve_conj().contiguous().as_strided((value.numel(),), (1,))
            dtype = str(value.dtype).removeprefix("torch.")  # NumPy lacks some, such as bfloat16
            return ["tensor", dtype, [*value.shape], flat.view(torch.uint8).numpy()]

    if type(value) in SEQUENCES.values():
        return [type(value).__name__, *map(_encode, value)]
    if isinstance(value, deque):
        return ["deque", value.maxlen, *map(_encode, value)]
    if isinstance(value, dict):
        return ["dict", *map(_encode, value.items())]
    if type(value) is frozendict:
        return ["frozendict", *map(_encode, value.items())]

    if isinstance(value, torch.Generator):
        return ["torch.Generator", _encode(value.get_state())]
    if isinstance(value, np.random.RandomState):
        return ["RandomState", _encode(value.get_state(legacy=False))]
    if isinstance(value, np.random.Generator):
        return ["Generator", _encode(value.bit_generator.state)]
    if type(value) is random.Random:
        return ["Random", _encode(value.getstate())]
    raise _NotState


def _decode(encoded: list[Any], old: Any = None) -> Any:
    """Invert `_encode`. Tensors and generators replace the contents of `old`, which may be tied."""
    kind, *parts = encoded
    if kind == "scalar":
        return parts[0]
    if kind == "float":
        return float.fromhex(parts[0])
    if kind in ("array", "number"):
        return np.array(parts[0]) if kind == "array" else np.array(parts[0])[()]

    if kind == "sparse":
        return torch.sparse_coo_tensor(_decode(parts[1]), _decode(parts[2]), parts[0])
    if kind == "tensor":
        tensor = torch.empty(parts[1], dtype=getattr(torch, parts[0]))
        tensor.view(-1).view(torch.uint8).numpy()[:] = parts[2]
        if not isinstance(old, torch.Tensor):
            return tensor
        old.data = tensor
        return old

    if kind in SEQUENCES:
        return SEQUENCES[kind](map(_decode, parts))
    if kind == "deque":
        return deque(map(_decode, parts[1:]), parts[0])
    if kind == "frozendict":
        return frozendict(map(_decode, parts))
    if kind == "dict":
        table = copy(old) if isinstance(old, dict) else {}  # a defaultdict stays one
        table.clear()
        table.update(dict(map(_decode, parts)))
        return table

    # All other kinds are random generators.
    state = _decode(parts[0])
    if kind == "Generator":
        old = old or np.random.Generator(getattr(np.random, state["bit_generator"])())
        old.bit_generator.state = state
    elif kind == "Random":
        old = old or random.Random()
        old.setstate(state)
    else:
        old = old or (np.random.RandomState() if kind == "RandomState" else torch.Generator())
        old.set_state(state)
    return old


def _equal(a: Any, b: Any) -> bool:
    if isinstance(a, list):
        return isinstance(b, list) and len(a) == len(b) and all(map(_equal, a, b))
    return bool(np.array_equal(a, b) if isinstance(a, np.ndarray) else a == b)
