"""The user's own state in a checkpoint: plain data, random generators and stateful objects."""

import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from copy import copy, deepcopy
from typing import Any

import numpy as np

from mpiddl.errors import CheckpointError, ConfigurationError


def _is_stateful(value: object) -> bool:
    return hasattr(value, "state_dict") and hasattr(value, "load_state_dict")


def validate_extra(extra: object) -> Mapping[str, Any]:
    """Validate the argument `extra`."""
    if extra is not None and not isinstance(extra, Mapping):
        raise ConfigurationError(
            f"extra must be a dict, got {type(extra).__name__}: use extra={{'epoch': epoch}}"
        )
    return extra or {}


def to_state_dicts(value: Any) -> Any:
    """Replace the stateful objects in nested containers by their state dicts."""
    if _is_stateful(value):
        return value.state_dict()
    if type(value) in (dict, frozendict):
        return type(value)((key, to_state_dicts(item)) for key, item in value.items())
    return type(value)(map(to_state_dicts, value)) if type(value) in (list, tuple) else value


def _is_generator(value: object) -> bool:
    return isinstance(value, np.random.Generator | random.Random) or hasattr(value, "set_state")


def _restorable(target: Any, saved: Any, path: str) -> Iterator[tuple[Any, Any, str]]:
    """Yield the generators and stateful objects in `target`, with their saved states and names."""
    if _is_stateful(target) or _is_generator(target):
        yield target, saved, path
    elif isinstance(target, Mapping) and isinstance(saved, Mapping):
        for key in (key for key in target if key in saved):
            yield from _restorable(target[key], saved[key], f"{path}[{key!r}]")
    elif isinstance(target, list | tuple) and isinstance(saved, list | tuple):
        for index, (item, state) in enumerate(zip(target, saved, strict=False)):
            yield from _restorable(item, state, f"{path}[{index}]")


def _load_state(target: Any, saved: Any) -> None:
    if _is_stateful(target):
        target.load_state_dict(saved)
    elif isinstance(target, np.random.Generator):
        target.bit_generator.state = saved.bit_generator.state
    elif isinstance(target, random.Random):
        target.setstate(saved.getstate())
    else:
        target.set_state(saved.get_state())


def restore(target: Any, saved: Any, path: str = "extra") -> None:
    """Restore the generators and stateful objects in the nested containers `target`, in place."""
    for item, state, name in _restorable(target, saved, path):
        try:
            _load_state(item, state)
        except Exception as error:
            raise CheckpointError(
                f"{name} does not accept its saved state ({error}): build it as it was when saved"
            ) from error


def snapshot(extra: Mapping[str, Any]) -> Callable[[], None]:
    """Return a function that undoes a later `restore`, as far as the objects in `extra` allow."""
    copies = []
    for target, _, _ in _restorable(extra, extra, "extra"):
        with suppress(Exception):  # some have no state before they are first used
            copies.append((target, deepcopy(to_state_dicts(target))))

    def undo() -> None:
        for target, state in copies:
            with suppress(Exception):
                _load_state(target, state)

    return undo


def for_new_worker(saved: Any, extra: Any, rank: int) -> Any:
    """Return a peer's `saved` state with the generators in `extra`, or else with reseeded ones."""
    if isinstance(saved, frozendict):
        return frozendict(for_new_worker(dict(saved), extra, rank))
    if isinstance(saved, dict):
        given = extra if isinstance(extra, Mapping) else {}
        result = copy(saved)
        for key, item in saved.items():
            result[key] = for_new_worker(item, given.get(key), rank)
        return result

    if isinstance(saved, list | tuple):
        items = list(extra) if isinstance(extra, list | tuple) else []
        items += [None] * len(saved)  # `extra` may be shorter
        pairs = zip(saved, items, strict=False)
        return type(saved)(for_new_worker(item, own, rank) for item, own in pairs)

    if not _is_generator(saved):
        return saved
    if _is_generator(extra):
        return extra

    if isinstance(saved, np.random.Generator):
        seed = [rank, int(saved.integers(2**32))]
        return np.random.Generator(type(saved.bit_generator)(seed))
    if hasattr(saved, "manual_seed"):
        return saved.manual_seed(hash((rank, *saved.get_state().tolist())) % 2**63)
    saved.seed(hash((rank, saved.random())) % 2**32)
    return saved
