"""Checks of what a user has typed: size limits, numeric options and warnings.

The error for an option states `what` is required and gives an `example`.
"""

import sys
import warnings
from math import isfinite
from numbers import Integral, Real

from mpiddl.errors import ConfigurationError
from mpiddl.registry import is_number
from mpiddl.system.extras import LIBRARY_PREFIXES

# These limits turn a mistyped number into an error before it exhausts the memory.
MAX_WORKERS = 1 << 20
MAX_SIMULATED_RANKS = 4096  # one process holds the state of all of them
MAX_GRAPH_RANKS = 4096  # mixing matrices are dense
MAX_ROUNDS = 10**9
MAX_LAYERS = 100_000
MAX_BUCKETS = 1_000_000


def require_at_most(count: int, limit: int, unit: str, remedy: str = "use fewer") -> None:
    """Raise ConfigurationError if `count` exceeds `limit`; `unit` is a plural such as "layers"."""
    if count > limit:
        raise ConfigurationError(f"{count:,} {unit} exceed the limit of {limit:,}: {remedy}")


def require_number(name: str, value: object, low: float = 0.0, *, strict: bool = False) -> float:
    """Return option `value` as a finite float >= `low`, or > `low` if `strict`; else raise."""
    if isinstance(value, Real) and isfinite(found := float(value)):
        if found > low or (found == low and not strict):
            return found
    bound = f"above {low:g}" if strict else f"of at least {low:g}"
    raise ConfigurationError(f"{name} = {value!r}: must be a finite number {bound}")


def require_integer(name: str, value: object, low: int) -> int:
    """Return option `value` as an int of at least `low`; else raise ConfigurationError."""
    if isinstance(value, Integral) and (found := int(value)) >= low:
        return found
    raise ConfigurationError(f"{name} = {value!r}: must be an integer of at least {low}")


def check_integer(value: object, least: int, what: str, example: str) -> None:
    """Raise ConfigurationError unless `value` is an int, not a bool, of at least `least`."""
    if type(value) is not int or value < least:
        raise ConfigurationError(f"{what} of at least {least}, got {value!r}: use {example}")


def check_interval(value: float, interval: str, what: str, example: str) -> None:
    """Raise ConfigurationError unless `value` is a number in an `interval` such as "(0, 1]"."""
    low, high = map(float, interval[1:-1].split(","))
    closed_ends = []
    if interval.startswith("["):
        closed_ends.append(low)
    if interval.endswith("]"):
        closed_ends.append(high)
    if not is_number(value) or not (low < value < high or value in closed_ends):
        raise ConfigurationError(f"{what} in {interval}, got {value!r}: use {example}")


def check_flag(value: object, name: str, option: str) -> None:
    """Raise ConfigurationError unless `value`, an option of the component `name`, is a bool."""
    if not isinstance(value, bool):
        raise ConfigurationError(f"{name} requires {option}=yes or {option}=no, got {value!r}")


class ConvergenceWarning(UserWarning):
    """A variant is likely to diverge, or to learn much more slowly than dense SGD."""


def warn_at_users_line(message: str | Warning) -> None:
    """Warn, and attribute it to the nearest caller outside the package."""
    level = 1
    frame = sys._getframe()
    skipped = (*LIBRARY_PREFIXES, "contextlib")  # whose decorators wrap some of our functions
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(skipped):
        frame = frame.f_back
        level += 1
    warnings.warn(message, stacklevel=level)


def divergence_advice(has_moved: bool | None) -> str:
    """Return the likely cause of a non-finite value, given whether a step `has_moved` the model.

    None means that this is not known.
    """
    after_steps = "a smaller step size may help"
    at_start = "check the initial model, and that this rank's data is finite and not empty"
    if has_moved is None:
        return f"{at_start}; otherwise {after_steps}"
    return after_steps if has_moved else f"no step has been taken yet, so {at_start}"
