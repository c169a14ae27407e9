"""Find a line such as `m += g` that was meant to change a vector in place.

Vectors are values, so that line gives the variable m a new vector, and leaves the old one alone.
Four signs show that an update was lost:

- The function never reads m again, as in a helper that means to change its argument, or a loop that
  means to change the items of a list.
- m was the old vector's only name, yet the rule goes on writing into that vector's layers.
- The line meets the same kept vector round after round, as after `m = state.m`. A correct rule may
  start from one too, but it stores a result sooner or later, so only the end of a run tells.
- The line meets one vector again, and in the whole run meets only zeros, as with a momentum that is
  passed to a helper. The function does not store m back either.
"""

import ast
import inspect
import sys
import weakref
from dataclasses import dataclass
from itertools import chain
from textwrap import dedent
from types import FrameType

import numpy as np

from mpiddl.rules.runtime.arrays import Vector, on_rebinding
from mpiddl.rules.runtime.execution import RunningWorker
from mpiddl.rules.runtime.isolation import arrays_in
from mpiddl.rules.runtime.unsent import sample_of
from mpiddl.runtime.replicas import checksum


@dataclass
class _Target:
    """The first vector on the left of a line's assignment."""

    vector: weakref.ref[Vector]
    first_round: int
    summary: tuple[int, int] | None = None  # from when a later round first met it there again
    is_lost: bool = False
    stays_zero: bool = False  # on every visit, and the result is not stored back
    is_met_again: bool = False
    has_later_round: bool = False
    replaced: Vector | None = None  # kept for one round, if it has layers
    replaced_checksum: int = 0

    def check_replaced(self) -> None:
        """Note if the replaced vector was written to, and free it."""
        if self.replaced is not None:
            self.is_lost |= _checksum(self.replaced) != self.replaced_checksum
            self.replaced = None


@dataclass
class _Variable:
    """A local variable on the left of an assignment, and the code that may see its new value."""

    name: str
    later_code: list[ast.stmt]

    def is_read(self) -> bool:
        return any(_has_name(statement, self.name, ast.Load) for statement in self.later_code)

    def is_stored(self) -> bool:
        """Return whether the vector itself is assigned or returned, alone or in a tuple."""
        for statement in self.later_code:
            if isinstance(statement, ast.Assign | ast.Return):
                value = statement.value
                items = value.elts if isinstance(value, ast.Tuple) else [value]
                if any(isinstance(item, ast.Name) and item.id == self.name for item in items):
                    return True
        return False


class LostUpdates:
    """Watches the augmented assignments of a worker that has not run yet."""

    def __init__(self, running: RunningWorker) -> None:
        self._state = running.state
        self._log = running.log
        self._targets: dict[tuple[str, int], _Target] = {}  # by file and line
        assert running.greenlet.gr_context is not None
        running.greenlet.gr_context.run(on_rebinding.set, self._note)

    def place(self) -> str | None:
        """Return a line that is known to have lost an update."""
        for (file, line), target in self._targets.items():
            if target.is_lost:
                return f"{file}, line {line}"
        return None

    def finish(self) -> None:
        """Look for the signs that only the end of a run shows."""
        for target in self._targets.values():
            target.check_replaced()
            target.is_lost |= target.stays_zero and target.is_met_again and target.has_later_round
            vector = target.vector()
            if target.summary and vector is not None:
                target.is_lost |= target.summary == self._summary(vector)

    def _note(self, vector: Vector) -> None:
        frame = sys._getframe(2)  # the caller of the operator
        place = frame.f_code.co_filename, frame.f_lineno
        target = self._targets.get(place)
        if target is None:
            self._targets[place] = self._first_target(vector, frame)
            return

        target.stays_zero = target.stays_zero and _looks_zero(vector)
        target.is_met_again |= target.vector() is vector
        if target.first_round < self._log.rounds:
            target.has_later_round = True
            target.check_replaced()
            if target.vector() is vector:
                target.summary = target.summary or self._summary(vector)

    def _first_target(self, vector: Vector, frame: FrameType) -> _Target:
        target = _Target(weakref.ref(vector), self._log.rounds)
        if variable := _updated_variable(frame):
            target.is_lost = not variable.is_read()
            target.stays_zero = _looks_zero(vector) and not variable.is_stored()

        if vector.has_layers:
            named = [*frame.f_locals.values(), *arrays_in(vars(self._state))]
            if sum(value is vector for value in named) <= 1:
                target.replaced = vector
                target.replaced_checksum = _checksum(vector)
        return target

    def _summary(self, vector: Vector) -> tuple[int, int]:
        """Return what changes if a result is stored, be it in `vector` or beside it."""
        return _checksum(vector), len(arrays_in(vars(self._state)))


def _checksum(vector: Vector) -> int:
    return checksum(np.asarray(vector).ravel())


def _looks_zero(vector: Vector) -> bool:
    return not sample_of(np.asarray(vector).ravel()).any()


def _updated_variable(frame: FrameType) -> _Variable | None:
    """Return the variable, if the source shows that `frame` is at `name += v`."""
    code = frame.f_code
    try:
        lines, first_line = inspect.getsourcelines(code)
        function = ast.parse(dedent("".join(lines)))
    except (OSError, SyntaxError):  # no source, as for code that was typed at a prompt
        return None
    line = frame.f_lineno - first_line + 1

    private = set(code.co_varnames) - set(code.co_cellvars)  # which no other function can see
    for node in ast.walk(function):
        match node:
            case ast.AugAssign(target=ast.Name(id=name)) if node.lineno == line and name in private:
                return _Variable(name, _statements_after(node, name, function))
    return None


def _statements_after(update: ast.AugAssign, name: str, function: ast.Module) -> list[ast.stmt]:
    """Return the statements that may see the value which `update` gives to the variable `name`."""
    # The variable of a `for` loop keeps a value only until the end of the loop's body.
    body = function.body
    for node in ast.walk(function):
        if isinstance(node, ast.For) and _has_name(node.target, name, ast.Store):
            if update in ast.walk(node):
                body = node.body

    # Inside any other loop, its earlier lines run later too.
    statements = []
    for node in chain.from_iterable(map(ast.walk, body)):
        if isinstance(node, ast.stmt) and node is not update:
            is_repeated = isinstance(node, ast.For | ast.While) and update in ast.walk(node)
            if node.lineno >= update.lineno or is_repeated:
                statements.append(node)
    return statements


def _has_name(tree: ast.AST, name: str, use: type[ast.expr_context]) -> bool:
    variables = (node for node in ast.walk(tree) if isinstance(node, ast.Name))
    return any(variable.id == name and isinstance(variable.ctx, use) for variable in variables)
