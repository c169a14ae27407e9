"""The user's own state in a checkpoint: plain data, random generators and stateful objects."""

from __future__ import annotations

import random
from collections.abc import Mapping
from typing import Any

import numpy as np

from mpiddl.errors import CheckpointError, ConfigurationError


def _stateful(value: object) -> bool:
    return hasattr(value, "state_dict") and hasattr(value, "load_state_dict")


def named(extra: object) -> Mapping[str, Any]:
    """Validate the argument `extra`."""
    if extra is not None and not isinstance(extra, Mapping):
        raise ConfigurationError(
            f"extra must be a dict, got {type(extra).__name__}: use extra={{'epoch': epoch}}"
        )
    return extra or {}


def collect(value: Any) -> Any:
    """Replace the stateful objects in nested containers by their state dicts."""
    if _stateful(value):
        return value.state_dict()
    if type(value) is dict:
        return {key: collect(item) for key, item in value.items()}
    return type(value)(map(collect, value)) if type(value) in (list, tuple) else value


def restore(target: Any, saved: Any, path: str = "extra") -> None:
    """Restore the generators and stateful objects in the nested containers `target`, in place."""
    try:
        if _stateful(target):
            target.load_state_dict(saved)
        elif isinstance(target, np.random.Generator):
            target.bit_generator.state = saved.bit_generator.state
        elif isinstance(target, random.Random):
            target.setstate(saved.getstate())
        elif hasattr(target, "set_state"):
            target.set_state(saved.get_state())
        elif isinstance(target, Mapping) and isinstance(saved, dict):
            for key in (key for key in target if key in saved):
                restore(target[key], saved[key], f"{path}[{key!r}]")
        elif isinstance(target, list | tuple) and isinstance(saved, list | tuple):
            for index, (item, state) in enumerate(zip(target, saved, strict=False)):
                restore(item, state, f"{path}[{index}]")
    except (AttributeError, LookupError, RuntimeError, TypeError, ValueError) as error:
        raise CheckpointError(
            f"{path} does not accept its saved state ({error}): build it as it was when saved"
        ) from error
