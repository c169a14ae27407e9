"""A rule may depend on nothing but its arguments and on constants.

Otherwise a few traced rounds say nothing about later ones: a clock, a generator or a counter in
another module could change the algorithm at any time. So everything that the rule's function can
reach is inspected, and what cannot be inspected is refused.

Functions are inspected in their bytecode, which changes with every version of Python. So the
inspection is first tried on examples, and there is no proof if it misjudges one.
"""

import builtins
import dataclasses
import dis
import sys
from collections import deque
from collections.abc import Iterator
from functools import cache, lru_cache, partial
from inspect import unwrap
from numbers import Number
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MethodType,
    ModuleType,
    SimpleNamespace,
)

import numpy as np

from mpiddl.system.lazy import variables_of
from mpiddl_extras.rules.checker.errors import NoProofError
from mpiddl_extras.rules.runtime.recording import Vector

PURE_MODULES = "collections copy fractions functools itertools math numpy operator".split()
# Without those that read the world, such as open, or tell a trace from a run, such as isinstance.
PURE_BUILTINS = frozenset(
    "abs all any bool dict divmod enumerate filter float frozendict getattr hasattr int len list "
    "map max min pow print range reversed round setattr sorted str sum super tuple zip".split()
)
PLAIN_VALUES = (type(None), Number, str, bytes, range, np.generic)
PYTHON_CLASS = 1 << 9  # the flag of a class that is not built in
NUMPY_CALLABLES = (np.ufunc, type(np.sum))
PURE_SUBMODULES = ("math.integer", "numpy.linalg")  # the first has math.isqrt
ANNOTATION_FUNCTIONS = ("__annotate__", "__annotate_func__")  # of a class
# One for each kind of instruction that `_variables` looks for, with a part of its refusal.
IMPURE_EXAMPLES = {
    "def rule(): return x.random": "random numbers",
    "def rule():\n try: x()\n except: pass": "handles exceptions",
    "def rule(): global x; x = 1": "keeps x",
    "def rule(): global x; del x": "keeps x",
    "def rule(state): del state.m": "deletes m",
    "def rule(): import time": "uses time",
    "def rule(): return lambda: open": "uses open",
    "def rule():\n class Inner: file = open": "uses open",
    "import time\ndef rule(): return time.monotonic()": "uses monotonic",
    "rule = (lambda captured: lambda: captured)(open)": "uses open",
}


def constants_of(function: object) -> list[object]:
    """Return a list that changes whenever anything changes that `function` can reach."""
    if not _refuses_impure_examples():
        raise NoProofError(
            f"mpiddl cannot inspect functions on Python {sys.version.split()[0]}; upgrade mpiddl, "
            "or use Python 3.15"
        )
    return _constants_of(function)


@cache
def _refuses_impure_examples() -> bool:
    for source, reason in IMPURE_EXAMPLES.items():
        namespace: dict[str, object] = {"__name__": "example"}
        exec(source, namespace)
        try:
            _constants_of(namespace["rule"])
        except NoProofError as error:
            if reason in str(error):
                continue
        return False
    return True


def _constants_of(function: object) -> list[object]:
    found: list[object] = []
    seen: dict[int, object] = {}  # holds the objects, so that no id is used twice
    pending = [function]
    while pending:
        value = pending.pop()
        if isinstance(value, PLAIN_VALUES):
            found.append(repr(value))
        elif id(value) not in seen:
            seen[id(value)] = value
            contents = _contents(value)
            found.append((type(value).__name__, len(contents)))
            pending += contents
    return found


def _contents(value: object) -> list[object]:
    """Return what a rule can reach through a value, or raise NoProofError if that is unknown."""
    if _is_pure_library(value):
        return [getattr(value, "__name__", "")]
    if isinstance(value, Vector):
        raise NoProofError("the rule keeps a vector outside its state")

    # Containers.
    if isinstance(value, np.ndarray):
        return [value.tolist() if value.dtype == object else value.tobytes()]
    if isinstance(value, SimpleNamespace):
        return [vars(value)]
    if isinstance(value, tuple | list | set | frozenset | deque):
        return list(value)
    if isinstance(value, dict | frozendict):
        return [*value, *value.values()]

    # Functions, and what wraps them.
    if isinstance(value, partial):
        return [value.func, *value.args, *value.keywords.values()]
    if isinstance(value, MethodType):
        return [value.__func__, value.__self__]
    if isinstance(value, staticmethod | classmethod):
        return [value.__func__]
    if isinstance(value, FunctionType):
        return list(_variables(value))

    # The user's classes, and their instances.
    if isinstance(value, type) and _is_python_class(value):
        return list(_members(value))
    if _is_python_class(type(value)) and hasattr(value, "__dict__"):
        return [type(value), *vars(value), *vars(value).values()]
    raise _impure(getattr(value, "__name__", f"a {type(value).__name__}"))


def _members(cls: type) -> Iterator[object]:
    for base in cls.__mro__:
        for name, member in vars(base).items():
            if not name.startswith("__") or _is_written_by_user(name, member):
                yield member


def _is_written_by_user(name: str, member: object) -> bool:
    """Return whether a special member is a method that neither Python nor `dataclass` has added."""
    if not isinstance(member, FunctionType) or name in ANNOTATION_FUNCTIONS:
        return False
    if member.__globals__ is vars(dataclasses):
        return False
    return not unwrap(member).__code__.co_qualname.startswith("__create_fn__")


def _is_python_class(cls: type) -> bool:
    """Return whether an instance can keep nothing outside its attributes."""
    library = cls.__module__.partition(".")[0]
    is_library = library in sys.stdlib_module_names and library != "__main__" or library == "numpy"
    return not is_library and all(base.__flags__ & PYTHON_CLASS for base in cls.__mro__[:-1])


def _is_pure_library(value: object) -> bool:
    is_function = isinstance(value, (FunctionType, BuiltinFunctionType, type, *NUMPY_CALLABLES))
    if isinstance(value, np.ufunc) and not any("O" in types for types in value.types):
        return True  # SciPy's name no module; one from `frompyfunc` takes objects, and calls Python
    module = getattr(value, "__module__", "") or ""
    return is_function and module.lstrip("_") in (*PURE_MODULES, *PURE_SUBMODULES)


def _variables(function: FunctionType) -> Iterator[object]:
    """Yield a function's defaults and attributes, and the outer variables that it reads."""
    yield from function.__defaults__ or ()
    yield from (function.__kwdefaults__ or {}).values()
    yield from vars(function).values()

    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    instructions = _instructions(function.__code__)
    if any(each.opcode in dis.hasname and each.argval == "random" for each in instructions):
        raise NoProofError("the rule draws random numbers of its own")

    for position, instruction in enumerate(instructions, 1):
        _require_allowed(instruction)
        name = instruction.argval
        if instruction.opname == "LOAD_DEREF" and name in cells:
            yield _attribute_of_module(cells[name].cell_contents, instructions[position:])
        if instruction.opname in ("LOAD_GLOBAL", "LOAD_NAME"):
            if found := variables_of(function.__globals__, [name]):
                yield _attribute_of_module(found[name], instructions[position:])
            elif hasattr(builtins, name) and name not in PURE_BUILTINS and "Error" not in name:
                raise _impure(name)


def _require_allowed(instruction: dis.Instruction) -> None:
    """Refuse an instruction whose effect a trace would miss."""
    if instruction.opname == "PUSH_EXC_INFO":
        raise NoProofError(
            "the rule handles exceptions, so a trace may skip what a run does; use hasattr to "
            "ask whether the state has a name"
        )

    name = instruction.argval
    if instruction.opname in ("STORE_GLOBAL", "DELETE_GLOBAL"):
        raise NoProofError(f"the rule keeps {name} outside its state")
    if instruction.opname == "DELETE_ATTR":
        raise NoProofError(f"the rule deletes {name}, which the tracer may take for zero")
    if instruction.opname == "IMPORT_NAME" and name not in PURE_MODULES:
        raise _impure(name)


def _attribute_of_module(value: object, following: list[dis.Instruction]) -> object:
    """Return what `helpers.step` means; of a module, only attributes in use are inspected."""
    for instruction in following:
        if instruction.opname != "LOAD_ATTR" or not isinstance(value, ModuleType):
            break
        value = getattr(value, instruction.argval, None)
    return value


@lru_cache
def _instructions(code: CodeType) -> list[dis.Instruction]:
    instructions = [each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            instructions += _instructions(constant)
    return instructions


def _impure(name: str) -> NoProofError:
    return NoProofError(f"the rule uses {name}, which may act differently than in its trace")
