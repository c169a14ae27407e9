"""Tell a user's code from that of libraries, and find the values that it compares with None.

Python has no hook for `is`, so those comparisons are found in the bytecode, as are the globals that
a function uses. Bytecode changes with every version of Python; `self_test` checks these readings.
"""

import dis
import linecache
import re
import sys
from collections.abc import Callable, Collection
from functools import lru_cache
from traceback import walk_tb
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

from mpiddl.system.lazy import variables_of

# Besides installed packages.
LIBRARIES = sys.stdlib_module_names | {"bench", "mpiddl", "mpiddl_extras", "theory"}
CACHED_FUNCTIONS = 1024
VARIABLE_ACCESSES = "_FAST", "_DEREF", "_GLOBAL"
CONSTANT_LOADS = "LOAD_CONST", "LOAD_COMMON_CONSTANT"  # the second loads None


def is_library(module: object) -> bool:
    """Return whether the module of this name belongs to Python, mpiddl or an installed package."""
    name = str(module)
    file = getattr(sys.modules.get(name), "__file__", None) or ""
    return name.partition(".")[0] in LIBRARIES or "-packages" in file


def is_raised_by_user(error: BaseException) -> bool:
    """Return whether `error` comes from an `assert` or a `raise` in the user's own code."""
    *_, (frame, number) = walk_tb(error.__traceback__)
    if is_library(frame.f_globals.get("__name__")):
        return False
    line = linecache.getline(frame.f_code.co_filename, number)
    return isinstance(error, AssertionError) or re.search(r"(^|:)\s*raise\b", line) is not None


@lru_cache(maxsize=CACHED_FUNCTIONS)
def _instructions(code: CodeType) -> list[dis.Instruction]:
    return [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]


@lru_cache(maxsize=CACHED_FUNCTIONS)
def global_names(code: CodeType) -> tuple[str, ...]:
    """Return the global variables that `code` or a function inside it uses."""
    names = {step.argval for step in _instructions(code) if step.opname.endswith("_GLOBAL")}
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names.update(global_names(constant))
    return tuple(sorted(names))


def globals_of(function: FunctionType) -> dict[str, Any]:
    """Return the global variables that `function` uses, as far as they exist."""
    return variables_of(function.__globals__, global_names(function.__code__))


def members_of(owner: type | ModuleType) -> dict[str, Any]:
    """Return the variables of a class or a module."""
    return variables_of(vars(owner)) if isinstance(owner, ModuleType) else dict(vars(owner))


@lru_cache(maxsize=CACHED_FUNCTIONS)
def _tests(code: CodeType) -> dict[int, dis.Instruction]:
    """Return the instruction that gives each test its operand, by the offset of the test."""
    steps = _instructions(code)
    return {
        step.offset: operand
        for operand, step, after in zip(steps, steps[1:], steps[2:], strict=False)
        if step.opname.endswith("_NONE")
        or (step.opname in CONSTANT_LOADS and step.argval is None and after.opname == "IS_OP")
    }


def has_none_tests(code: CodeType) -> bool:
    """Return whether `code` or a function inside it compares anything with None."""
    inner = (constant for constant in code.co_consts if isinstance(constant, CodeType))
    return bool(_tests(code)) or any(map(has_none_tests, inner))


def is_compared_with_none(code: CodeType, offset: int) -> bool:
    """Return whether the result of the instruction at `offset` goes straight to `is None`."""
    return any(operand.offset == offset for operand in _tests(code).values())


def watching_none_tests[T](
    action: Callable[[], T], check: Callable[[object], None], files: Collection[str]
) -> T:
    """Return `action()`, and pass to `check` each variable that it tests for None.

    The tests in `files` count, and those in any code outside libraries.
    """

    def on_instruction(frame: FrameType, event: str, _: object) -> Any:
        operand = _tests(frame.f_code).get(frame.f_lasti) if event == "opcode" else None
        if operand and any(access in operand.opname for access in VARIABLE_ACCESSES):
            # One instruction can access two variables, of which the last is tested.
            name = operand.argval[-1] if isinstance(operand.argval, tuple) else operand.argval
            check(frame.f_locals.get(name, frame.f_globals.get(name)))
        return on_instruction

    def on_call(frame: FrameType, *_: object) -> Any:
        code = frame.f_code
        is_users = code.co_filename in files or not is_library(frame.f_globals.get("__name__"))
        if not (is_users and _tests(code)):
            return None
        frame.f_trace = on_instruction
        frame.f_trace_opcodes = True
        return on_instruction

    def traced_action() -> T:
        sys.settrace(on_call)
        return action()

    previous = sys.gettrace()
    sys.settrace(None)
    try:
        return sys.call_tracing(traced_action, ())  # a plain call is not traced inside a debugger
    finally:
        sys.settrace(previous)
