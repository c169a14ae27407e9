"""A deep copy that shares only those parts of a value that Python cannot copy."""

import gc
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from copy import deepcopy
from types import GeneratorType, MethodType, SimpleNamespace
from typing import Any

from mpiddl_extras.rules.runtime.users_code import is_library

CONTAINERS = dict, frozendict, list, tuple, set, frozenset, deque, SimpleNamespace, MethodType
ITERATOR_MODULES = "itertools", "builtins"  # the second has map, zip and enumerate

# By id: each iterator that is replayed, with all that it has yielded. A later analysis needs that
# too, since the iterator itself has moved on.
_histories: dict[int, tuple[Iterator[object], list[object]]] = {}


class _Replay:
    """Stands for a copy of an iterator of `itertools`, which Python cannot copy."""

    def __init__(self, iterator: Iterator[object]) -> None:
        _histories.setdefault(id(iterator), (iterator, []))
        self.key = id(iterator)
        self.position = 0

    def __iter__(self) -> Iterator[object]:
        return self

    def __next__(self) -> object:
        iterator, items = _histories[self.key]
        if self.position == len(items):
            items.append(next(iterator))
        self.position += 1
        return copy_of(items[self.position - 1], {})


def copy_of(value: Any, memo: dict[int, Any]) -> Any:
    """Return `deepcopy(value, memo)`, in which a part such as an open file is the original."""
    with suppress(Exception):
        return _copy_or_undo(value, memo)
    for part in _opaque_parts(value):
        try:
            _copy_or_undo(part, memo)
        except Exception:
            memo[id(part)] = _Replay(part) if _can_be_replayed(part) else part
    with suppress(Exception):
        return _copy_or_undo(value, memo)
    return value


def _copy_or_undo(value: object, memo: dict[int, Any]) -> Any:
    size = len(memo)
    try:
        return deepcopy(value, memo)
    except Exception:
        while len(memo) > size:  # else a later copy would find half-built objects there
            memo.popitem()
        raise


def _opaque_parts(value: object) -> Iterator[Any]:
    """Yield the objects of libraries that `value` is, or holds in containers and in the user's."""
    seen = set()
    pending = [value]
    while pending:
        part = pending.pop()
        if id(part) in seen or isinstance(part, type):
            continue
        seen.add(id(part))
        # The finalizer of a copy could close a file that it shares with the original.
        is_users = not is_library(type(part).__module__) and not hasattr(part, "__del__")
        if is_users or isinstance(part, CONTAINERS):
            pending += gc.get_referents(part)
        else:
            yield part


def _can_be_replayed(value: object) -> bool:
    """A generator is not: it may draw random numbers, which would then be equal on all workers."""
    is_iterator = isinstance(value, Iterator) and not isinstance(value, GeneratorType)
    return is_iterator and type(value).__module__ in ITERATOR_MODULES
