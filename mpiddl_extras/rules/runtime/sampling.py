"""The function of `worker.sample(m, train)`, which must have no effect but its result.

In a run only the drawn workers call it, whereas a trace and `RuleOptimizer` call it for all. Those
are the same algorithm only if it changes nothing that outlives the call. So everything that it can
reach is noted before the call, and compared afterwards.
"""

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from types import (
    BuiltinMethodType,
    FunctionType,
    GeneratorType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)
from typing import Any, NamedTuple
from zlib import crc32

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime import isolation
from mpiddl_extras.rules.runtime.state import State
from mpiddl_extras.rules.runtime.users_code import globals_of, members_of

Train = Callable[[], Array]  # returns a vector, or several
Parts = dict[Any, object]  # what an object holds, by name, key or index


class SideEffectError(ValueError):
    """The function does more than take gradients and return vectors."""

    remedy = (
        "Workers that are not drawn skip this function, so let it only take gradients and return "
        "vectors, and do the rest before or after worker.sample"
    )

    def __init__(self, effect: str) -> None:
        super().__init__(f"the function of worker.sample {effect}")


class _Noted(NamedTuple):
    name: str  # of the variable through which the value was reached
    value: object
    parts: Parts


class SampledCall:
    """One call of `train` by a rule with this `worker` and `state`, and vectors of this type."""

    def __init__(self, train: Train, worker: object, state: object, vector: type) -> None:
        self._train = train
        self._worker = worker
        self._state = state
        self._vector = vector
        self._noted: dict[int, _Noted] = {}  # by the id of the value

    def run(self) -> tuple[Array, ...]:
        """Return the function's vectors, or raise SideEffectError."""
        self._note(known={})
        result = self._train()
        self._require_unchanged(skipped={})
        return tuple(result) if isinstance(result, tuple | list) else (result,)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Let the user's loop run, which may change anything but the rule's own vectors."""
        vectors = {key: one for key, one in self._noted.items() if type(one.value) is self._vector}
        self._require_unchanged(skipped=vectors)
        yield
        self._note(known=vectors)

    def _note(self, known: dict[int, _Noted]) -> None:
        """Note the parts of all that can be reached, unless they are `known`."""
        self._noted = known
        pending = deque([("state", self._state), ("worker", self._worker), ("", self._train)])
        while pending:
            name, value = pending.popleft()
            if isinstance(value, isolation.PLAIN_VALUES) or id(value) in self._noted:
                continue
            noted = _Noted(name, value, self._parts(value))
            self._noted[id(value)] = noted
            pending += [(self._name_of(noted, key), part) for key, part in noted.parts.items()]

    def _require_unchanged(self, skipped: dict[int, _Noted]) -> None:
        for noted in self._noted.values():
            if id(noted.value) in skipped:
                continue
            before = noted.parts
            after = self._parts(noted.value)
            for key in before | after:
                if key not in before or key not in after or not _is_same(before[key], after[key]):
                    raise SideEffectError(f"changes {self._name_of(noted, key)}")

    def _name_of(self, owner: _Noted, key: object) -> str:
        """Return the variable that an error names for a part of `owner`."""
        if owner.value is self._state or owner.value is self._worker:
            return f"{owner.name}.{key}"
        return str(key) if isinstance(owner.value, FunctionType) or not owner.name else owner.name

    def _parts(self, value: object) -> Parts:
        """Return what `value` holds. For what cannot be taken apart, that is a checksum."""
        if value is self._worker:
            return {name: part for name, part in vars(value).items() if "_Worker__" not in name}
        if isinstance(value, State):
            # A name that was never assigned reads as zeros, to which a rule can write.
            zeros = value._zeros if hasattr(type(value), "_zeros") else {}
            return {**{name: v for name, v in zeros.items() if v.any()}, **vars(value)}
        if isinstance(value, np.ndarray) and not value.dtype.hasobject:
            return {"entries": crc32(np.ascontiguousarray(value).data), "shape": str(value.shape)}
        if isinstance(value, self._vector):  # a symbolic one, which is immutable
            return {}

        if isinstance(value, FunctionType):
            is_own = value.__module__ == getattr(self._train, "__module__", None)
            return _variables(value, with_globals=is_own or isolation.is_users(value))
        if isinstance(value, (type, ModuleType)):
            names = members_of(value) if isolation.is_users(value) else {}
            return {name: part for name, part in names.items() if not name.startswith("__")}
        return _parts_of_object(value)


def _variables(function: FunctionType, with_globals: bool) -> Parts:
    """Return the variables that outlive a call of `function`."""
    code = function.__code__
    variables: Parts = {
        "a default argument": function.__defaults__,
        "a default keyword argument": function.__kwdefaults__,
        f"an attribute of {function.__name__}": vars(function),
    }
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            variables[name] = cell.cell_contents
    return variables | globals_of(function) if with_globals else variables


def _parts_of_object(value: object) -> Parts:
    if isinstance(value, partial):
        return {"function": value.func, "an argument": value.args, "a keyword": value.keywords}
    if isinstance(value, MethodType | BuiltinMethodType | staticmethod | classmethod):
        return {name: getattr(value, f"__{name}__", None) for name in ("self", "func")}
    if isinstance(value, GeneratorType) and value.gi_frame:
        return {"position": value.gi_frame.f_lasti, **value.gi_frame.f_locals}

    parts: Parts = {}
    if isinstance(value, SimpleNamespace) or isolation.is_users(type(value)):
        parts = {"its class": type(value), **isolation.attributes_of(value)}
    if isinstance(value, dict | frozendict):
        return parts | dict(value)
    if isinstance(value, list | tuple | set | deque):
        return parts | dict(enumerate(value))
    if parts or isolation.is_unseeded(value):  # skipping such a generator changes no distribution
        return parts
    return {"contents": crc32(isolation.contents_of(value, set()))}


def _is_same(before: object, after: object) -> bool:
    is_plain = isinstance(before, isolation.PLAIN_VALUES) and type(before) is type(after)
    return before is after or (is_plain and before == after)
