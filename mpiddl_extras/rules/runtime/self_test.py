"""Try the readings of bytecode on examples, before the first rule runs.

If a version of Python compiled `state.m is None` to unknown instructions, the test would be false,
and a rule would run as another algorithm without any error.
"""

import sys
from collections.abc import Iterator
from functools import cache

from mpiddl_extras.rules.runtime.state import State, StateUsage
from mpiddl_extras.rules.runtime.users_code import global_names


class _ExampleState(State):
    __slots__ = ()

    def _zero(self, name: str) -> float:
        return float("0")  # a new object each time


def _is_missing(value: object) -> bool:
    return value is None


def _example(state: State) -> list[bool]:
    """Return true values only, if each way of reading a name without a value is understood."""
    results = [state.in_expression is None, not hasattr(state, "asked"), state.untested == 0]
    if state.in_branch is not None:
        results.append(False)
    variable = state.in_variable
    if variable is not None:
        results.append(False)
    if (_assigned := state.in_assignment) is not None:
        results.append(False)
    captured = state.in_closure
    results.append((lambda: captured is None)())
    results.append(_is_missing(state.in_argument))
    return results


@cache
def _reads_bytecode_rightly() -> bool:
    usage = StateUsage()

    def run() -> Iterator[list[bool]]:
        yield _example(_ExampleState(usage, {}))

    try:
        (results,) = usage.restarting(run)
        return all(results) and global_names(_example.__code__) == ("_is_missing", "hasattr")
    except Exception:  # `dis` or frames have changed
        return False


def require_supported_python() -> None:
    """Raise RuntimeError if rules could be misread on this version of Python."""
    if not _reads_bytecode_rightly():
        raise RuntimeError(
            f"mpiddl cannot read rules on Python {sys.version.split()[0]}; upgrade mpiddl, or use "
            "Python 3.15"
        )
