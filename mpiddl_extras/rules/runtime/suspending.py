"""A worker that stops at each gradient, so that the user's own loop can compute it.

Its run cannot start again, because that loop's batches are gone. So it decides at once what an
unassigned name reads as, and refuses a rule for which only a restart could tell (see `state`).
The process has no other worker, so the rule's function runs as it is, with its own globals.
"""

import inspect
import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from traceback import walk_stack
from types import CodeType, FrameType

import numpy as np

from mpiddl.arrays import Array
from mpiddl.compression import Shapes
from mpiddl.system.inputs.errors import source_error
from mpiddl_extras.rules.runtime.arrays import ArrayState, Zero
from mpiddl_extras.rules.runtime.draws import SharedDraws
from mpiddl_extras.rules.runtime.execution import (
    GRADIENT,
    Header,
    Processes,
    RunningWorker,
    UserRule,
    advance,
)
from mpiddl_extras.rules.runtime.isolation import RuleFunction, users_functions
from mpiddl_extras.rules.runtime.self_test import require_supported_python
from mpiddl_extras.rules.runtime.users_code import (
    has_none_tests,
    is_compared_with_none,
    watching_none_tests,
)
from mpiddl_extras.rules.runtime.worker import Call, Workload

ASKING_NAMES = frozenset({"hasattr", "getattr"})
CATCHING_NAMES = frozenset({"AttributeError", "Exception", "BaseException"})
ASSIGN_FIRST = "To train with this rule, assign its state under `if worker.round == 0:`"


class UnassignedError(AttributeError):
    """A name has no value, and it is not clear that the rule means zero."""


@lru_cache
def _may_catch(code: CodeType) -> bool:
    """Return whether a function may handle an AttributeError."""
    if not CATCHING_NAMES.isdisjoint(code.co_names):
        return True
    with suppress(OSError):
        return re.search(r"\bexcept\s*:", inspect.getsource(code)) is not None
    return bool(code.co_exceptiontable)  # without its source, any handler counts


def _may_be_a_test(frame: FrameType) -> bool:
    """Return whether a read in `frame` may be asking if the name exists."""
    if not ASKING_NAMES.isdisjoint(frame.f_code.co_names):
        return True
    return any(_may_catch(caller.f_code) for caller, _ in walk_stack(frame))  # within the greenlet


def _refuse_zero(tested_for_none: object) -> None:
    if isinstance(tested_for_none, Zero):
        raise UnassignedError("a variable that holds unassigned state is tested for None")


class LiveState(ArrayState):
    """A state that never restarts the run."""

    __slots__ = ()

    def __getattr__(self, name: str) -> Array:
        if name.startswith("__") or name in ("_usage", "_zeros"):  # as `copy` asks
            raise AttributeError(name)
        frame = sys._getframe(1)
        if is_compared_with_none(frame.f_code, frame.f_lasti):
            return None
        if _may_be_a_test(frame):
            raise UnassignedError(
                f"state.{name} has no value yet, in code with hasattr, getattr or except"
            )
        return self._zero(name)

    def __setattr__(self, name: str, value: Array) -> None:
        super().__setattr__(name, value)
        if name != "_zeros":
            self._zeros.pop(name, None)  # it is as large as the model


class SuspendingWorker(RunningWorker):
    """The worker of this rank, which starts at the model x (d,) with layers of `shapes`."""

    def __init__(
        self, rule: UserRule, x: Array, shapes: Shapes, lr: float, seed: int, processes: Processes
    ) -> None:
        require_supported_python()
        comm = processes.comm
        assert comm is not None

        like = np.broadcast_to(np.zeros((), x.dtype), x.shape)  # takes no memory
        workload = Workload(comm.size, like, shapes, self._gradients, seed, in_users_loop=True)
        super().__init__(rule, workload, lr, processes, comm.rank, SharedDraws(rule, comm.size, lr))
        self.state = LiveState(rule.usage, x)
        self.header = Header("end")

        functions = users_functions(rule.function)
        self._tests_for_none = any(has_none_tests(function.__code__) for function in functions)

    @property
    def points(self) -> Sequence[Array]:
        """The points at which the rule waits for gradients; there are none between rounds."""
        return self.call.value if self.header.kind == GRADIENT else ()

    def proceed(self) -> list[Header]:
        """Run up to the next gradient, or end the round and return the last headers; collective."""
        number = self.log.rounds
        self.resume()
        headers, _ = advance([self], self.processes, number)
        return headers

    def resume(self) -> None:
        """Return `reply` from the last call, and run until the next."""
        if self._tests_for_none or self.log.rounds == 0:
            file, _ = self.rule.source
            watching_none_tests(super().resume, _refuse_zero, {file})
        else:
            super().resume()

    def _gradients(self, rank: int, batch: int, points: Sequence[Array]) -> Sequence[Array]:
        return self.wait(Call(GRADIENT, value=points)) if points else ()

    def _function(self) -> RuleFunction:
        return self.rule.function

    def _describe_failure(self, error: BaseException) -> Header:
        computes_with_none = self._tests_for_none and "NoneType" in str(error)
        if isinstance(error, UnassignedError) or computes_with_none:
            file, first_line = self.rule.source
            return Header("", error=source_error(file, error, ASSIGN_FIRST, first_line))
        return super()._describe_failure(error)
