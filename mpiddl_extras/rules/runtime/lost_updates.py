"""Find a line such as `m += g` that was meant to change a vector in place.

Vectors are values, so that line gives the variable m a new vector and leaves the old one behind.
NumPy would change the old one. The two meanings differ only if **the old vector is read again**:

    m = state.m
    m += g              # leaves state.m behind, and reads it again in the next round

1. `WatchedArray.leave_for` marks the old vector with the line of the `+=`.
2. `WatchedArray.unmark_if_related` removes the mark if the rule shows that it knows of both
   vectors: it stores the result (`state.m = m`), or computes with both (`m - state.m`).
   Overwriting the old vector (`state.m[:] = m`) removes the mark too.
3. `note_read` reports the line if a marked vector is read.
4. `refuse_lost_updates` turns the first report into an error, after the round.

Reads say nothing about two kinds of vector. Reading the old model is normal, since local steps
begin with `y = state.x; y -= v`. And reading a vector through its layers cannot be seen. For
these, a line is also reported if a write has no effect:

- The function never uses m again (`_unused_updates`).
- The rule writes to the old vector's layers, and then drops that vector (`note_dropped`).
"""

import ast
import inspect
from collections.abc import Collection
from contextvars import ContextVar
from functools import lru_cache
from textwrap import dedent
from types import CodeType, FrameType
from typing import Any, Self

import numpy as np

from mpiddl_extras.rules.runtime.unsent import sample_of

Line = tuple[str, int]  # a file, and a line's number
SHAPE_FUNCTIONS = "_like", "shape", "size", "ndim"  # of NumPy, by suffix; they read no entry
LOST_UPDATE = (
    "{}, line {} may have lost an update, since `m += v` only gives the variable m a new vector: "
    "write `m[:] += v` to change the old one, or `m = m + v` to leave it"
)

# The reported lines of the running worker
lost_lines: ContextVar[list[Line]] = ContextVar("lost_lines")
# The first vector with layers that each line has left behind in the running worker's round
left_with_layers: ContextVar[dict[Line, WatchedArray]] = ContextVar("left_with_layers")


class LostUpdateError(Exception):
    """A line of the rule does something else than in NumPy."""


class WatchedArray(np.ndarray[Any, Any]):
    """An array that knows whether `+=` has left it behind."""

    left_at: Line | None = None  # the mark: the line that has left it behind
    lineage: object = None  # a token that it shares with all that `+=` has made of it
    is_model = False  # whether it is or was `state.x`
    is_replaced = False  # whether another vector has since become `state.x`
    has_layers = False  # whether the rule has taken views of its layers
    last_sample = b""  # with layers: some entries, from when it was left behind or last read

    def leave_for(self, result: WatchedArray, frame: FrameType) -> None:
        """Note that the `+=` at which `frame` is has put `result` in this array's place."""
        code = frame.f_code
        self.left_at = (code.co_filename, frame.f_lineno)
        self.lineage = self.lineage or object()
        result.lineage = self.lineage

        # Where reads say nothing, look for a write without effect.
        is_current_model = self.is_model and not self.is_replaced
        needs_source = is_current_model or self.has_layers
        if needs_source and frame.f_lineno in _unused_updates(code, code.co_filename):
            _report(self.left_at)
        if self.has_layers:
            self.last_sample = _sample(self)
            left_with_layers.get({}).setdefault(self.left_at, self)

    def unmark_if_related(self, other: object) -> None:
        """Remove the mark if `+=` links this array to `other`, which replaces it or is used too."""
        if isinstance(other, WatchedArray) and other.lineage is self.lineage and other is not self:
            self.left_at = None

    def __setitem__(self, index: Any, value: Any) -> None:
        """Write entries. Writing a slice, as in `m[:] = v`, removes the mark."""
        if index is ... or isinstance(index, slice):
            self.left_at = None
        super().__setitem__(index, value)

    def __array_function__(self, function: Any, types: Any, args: Any, kwargs: Any) -> Any:
        """Call a NumPy function, which counts as a read unless it needs only the shape."""
        if not function.__name__.endswith(SHAPE_FUNCTIONS):
            note_read(self, *args)
        return super().__array_function__(function, types, args, kwargs)

    def copy(self, order: Any = "C") -> Self:
        """Return a copy, which counts as a read."""
        note_read(self)
        return super().copy(order)


def note_read(*operands: object) -> None:
    """Report the lines that have left behind any of the `operands` of one operation."""
    for operand in operands:
        if not isinstance(operand, WatchedArray):
            continue
        if operand.last_sample:  # the writes to its layers so far have had an effect
            operand.last_sample = _sample(operand)
        if not operand.left_at:
            continue

        for other in operands:
            operand.unmark_if_related(other)
        if operand.left_at and not operand.is_model:
            _report(operand.left_at)


def _report(line: Line) -> None:
    """Keep `line` for `refuse_lost_updates`. Outside a running rule, this does nothing."""
    lost_lines.get([]).append(line)


def refuse_lost_updates() -> None:
    """Raise LostUpdateError for the first reported line; call it outside the rule."""
    if lines := lost_lines.get():
        raise LostUpdateError(LOST_UPDATE.format(*lines[0]))


# --- Writes without effect ---


def note_dropped(kept: Collection[object]) -> None:
    """End a round: report the old vectors that were written to, and are neither read nor `kept`."""
    left_behind = left_with_layers.get()
    for line, vector in left_behind.items():
        has_unread_write = _sample(vector) != vector.last_sample
        if has_unread_write and not any(vector is other for other in kept):
            _report(line)
    left_behind.clear()


def _sample(vector: WatchedArray) -> bytes:
    return bytes(sample_of(np.asarray(vector).ravel()).tobytes())


@lru_cache(maxsize=1024)
def _unused_updates(code: CodeType, file: str) -> set[int]:
    """Return the lines on which every `m += v` sets a variable that is never read again.

    The `file` is a part of the cache's key, since equal code may come from several.
    """
    try:
        lines, first_line = inspect.getsourcelines(code)
        nodes = list(ast.walk(ast.parse(dedent("".join(lines)))))
    except OSError, SyntaxError:  # no source, as for code that was typed at a prompt
        return set()

    private_names = set(code.co_varnames) - set(code.co_cellvars)  # no other function sees these
    updates = [node for node in nodes if isinstance(node, ast.AugAssign)]
    all_lines = {update.lineno for update in updates}
    used_lines = {update.lineno for update in updates if _may_be_read(update, nodes, private_names)}
    return {first_line + line - 1 for line in all_lines - used_lines}


def _may_be_read(update: ast.AugAssign, nodes: list[ast.AST], private_names: set[str]) -> bool:
    """Return whether the result of `update` may be read, given all `nodes` of its function."""
    target = update.target
    if not isinstance(target, ast.Name) or target.id not in private_names:
        return True

    # In a loop, earlier lines run later too.
    loops = [node for node in nodes if isinstance(node, ast.For | ast.While)]
    enclosing_loops = [loop for loop in loops if update in ast.walk(loop)]
    start = min(node.lineno for node in (update, *enclosing_loops))

    # A read within the update itself, as in `m += 2 * m`, does not count.
    uses = [node for node in nodes if isinstance(node, ast.Name) and node.id == target.id]
    later_reads = [use for use in uses if isinstance(use.ctx, ast.Load) and use.lineno >= start]
    return any(read not in ast.walk(update) for read in later_reads)
