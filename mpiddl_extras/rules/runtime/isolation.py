"""Give each worker and each run its own copy of the variables that a rule's function can reach.

Under MPI every worker is a process. Workers in one process would otherwise share a global counter,
and a run would continue the count of the run before.
"""

import gc
import pickle
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from hashlib import sha256
from inspect import unwrap
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

import numpy as np

from mpiddl.arrays import Array
from mpiddl_extras.rules.runtime.copying import copy_of
from mpiddl_extras.rules.runtime.private_arrays import may_be_written
from mpiddl_extras.rules.runtime.self_test import require_supported_python
from mpiddl_extras.rules.runtime.state import Restart, StateUsage
from mpiddl_extras.rules.runtime.users_code import globals_of, is_library, members_of

RuleFunction = Callable[..., object]
CODE = FunctionType, type, ModuleType
PLAIN_VALUES = int, float, str, bytes, type(None)
MAX_CHOSEN_SEED = 2**64  # NumPy takes 128 bits from the system for a generator without a seed

_running: ContextVar[IsolatedFunction] = ContextVar("running")


def code_of(function: RuleFunction) -> CodeType | None:
    """Return the Python code behind a function, a partial function or a callable object."""
    if isinstance(function, partial):
        return code_of(function.func)
    inner = unwrap(function)
    return getattr(inner, "__code__", None) or getattr(type(inner).__call__, "__code__", None)


class IsolatedFunction:
    """A `function` with copies of its globals, closure, defaults and attributes.

    So are the functions of its module that it calls. Modules, classes, generators of random numbers
    without a seed, and the parts that Python cannot copy stay shared.

    An object that shared code reaches too, such as one that its class lists, is *pinned*: a copy
    would not be the object that this code knows. So it keeps its identity, and has this function's
    copy of its attributes while the function is `running`.
    """

    def __init__(self, function: RuleFunction, usage: StateUsage) -> None:
        require_supported_python()
        self._usage = usage
        values = _reachable([function])
        self._arrays = usage.large_arrays.copies_of(values)
        self._copy_all(function, pinned=[])
        shared_code = [v for v in values if isinstance(v, CODE) and id(v) not in self._copies]
        pinned = [v for v in _reachable(shared_code) if id(v) in self._copies and _can_be_pinned(v)]
        if pinned:
            self._copy_all(function, pinned)

    def _copy_all(self, function: RuleFunction, pinned: list[object]) -> None:
        # By the id of the original; also the memo of `deepcopy`.
        self._copies: dict[int, Any] = self._arrays | {id(value): value for value in pinned}
        self._functions: list[FunctionType] = []
        self.function: RuleFunction = self._copy(function)
        # Each pinned object, with the attributes that it does not have at the moment.
        self._set_aside = [(value, self._copy(attributes_of(value))) for value in pinned]

    def _swap_attributes(self) -> None:
        for index, (value, attributes) in enumerate(self._set_aside):
            former = attributes_of(value)
            for name in former:
                object.__delattr__(value, name)
            for name, attribute in attributes.items():
                object.__setattr__(value, name, attribute)
            self._set_aside[index] = value, former

    @contextmanager
    def running(self) -> Iterator[None]:
        """Give the pinned objects this function's attributes. Other workers need `suspended`."""
        token = _running.set(self)
        self._swap_attributes()
        try:
            yield
        finally:
            self._swap_attributes()
            _running.reset(token)

    def __call__(self, *arguments: object) -> None:
        """Call the function. Raises Restart if its state has to be read differently."""
        try:
            with self.running():
                self.function(*arguments)
        except Restart:
            raise
        except Exception as error:
            if finding := self._usage.remedy_for(error):
                raise Restart(finding) from error
            raise

    def _copy(self, value: Any) -> Any:
        if id(value) in self._copies:
            return self._copies[id(value)]
        if isinstance(value, FunctionType):
            return self._copy_function(value)
        if isinstance(value, partial):
            keywords = self._copy_values(value.keywords)
            return partial(self._copy(value.func), *map(self._copy, value.args), **keywords)
        if isinstance(value, ModuleType) or is_unseeded(value):
            return value
        return copy_of(value, self._copies)

    def _copy_values(self, values: dict[str, object]) -> dict[str, object]:
        return {name: self._copy(value) for name, value in values.items()}

    def _copy_function(self, original: FunctionType) -> FunctionType:
        module = original.__globals__
        namespace = self._copies.setdefault(id(module), dict(module))
        closure = original.__closure__ or ()
        cells = tuple(self._copies.setdefault(id(cell), CellType()) for cell in closure)
        function = FunctionType(original.__code__, namespace, original.__name__, None, cells)
        self._copies[id(original)] = function
        self._functions.append(function)

        function.__defaults__ = tuple(map(self._copy, original.__defaults__ or ()))
        function.__kwdefaults__ = self._copy_values(original.__kwdefaults__ or {})
        vars(function).update(self._copy_values(vars(original)))

        for cell, source in zip(cells, closure, strict=True):
            with suppress(ValueError):  # an empty cell
                cell.cell_contents = self._copy(source.cell_contents)
        for name, value in globals_of(original).items():
            is_foreign = isinstance(value, FunctionType) and value.__globals__ is not module
            namespace[name] = value if is_foreign else self._copy(value)
        return function

    def snapshot(self) -> list[bytes]:
        """Return something that changes whenever one of the variables does."""
        values: list[object] = [self.function]
        for function in self._functions:
            values += _variables(function)
        values += [attributes for _, attributes in self._set_aside]
        unwritten = {copy.ctypes.data for copy in self._arrays.values() if not may_be_written(copy)}
        return [contents_of(value, unwritten) for value in values]


@contextmanager
def suspended() -> Iterator[None]:
    """Let other workers run while the running function, if any, waits for them."""
    function = _running.get(None)
    if function:
        function._swap_attributes()
    try:
        yield
    finally:
        if function:
            function._swap_attributes()


def _variables(function: FunctionType) -> list[object]:
    """Return the globals, closure, defaults and attributes of a function."""
    values = [*globals_of(function).values()]
    values += [function.__defaults__, function.__kwdefaults__, vars(function)]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # an empty cell
            values.append(cell.cell_contents)
    return values


def is_users(code: FunctionType | type | ModuleType) -> bool:
    """Return whether a function, class or module is outside all libraries."""
    return not is_library(code.__name__ if isinstance(code, ModuleType) else code.__module__)


def _reachable(roots: Iterable[object]) -> list[object]:
    """Return `roots` and all that they hold, except what the code of libraries holds."""
    found: dict[int, object] = {}
    pending = list(roots)
    while pending:
        value = pending.pop()
        if isinstance(value, PLAIN_VALUES) or id(value) in found:
            continue
        found[id(value)] = value
        if not isinstance(value, CODE):
            pending += gc.get_referents(value)
        elif isinstance(value, FunctionType):
            pending += _variables(value) if is_users(value) else ()
        elif is_users(value):
            pending += members_of(value).values()
    return [*found.values()]


def arrays_in(*roots: object) -> list[Array]:
    """Return the arrays that `roots` hold, however deeply."""
    return [value for value in _reachable(roots) if isinstance(value, np.ndarray)]


def users_functions(function: RuleFunction) -> list[FunctionType]:
    """Return the rule's own function, and those outside libraries that it can reach."""
    own_code = code_of(function)
    found = (value for value in _reachable([function]) if isinstance(value, FunctionType))
    return [value for value in found if is_users(value) or value.__code__ is own_code]


def digest_of_variables(function: RuleFunction) -> bytes:
    """Return something short that changes with the variables that a rule's function can reach."""
    digest = sha256(contents_of(function, set()))
    for reached in users_functions(function):
        for value in _variables(reached):
            digest.update(contents_of(value, set()))
    return digest.digest()


def _can_be_pinned(value: object) -> bool:
    """Return whether `value` is an object of the user's, and has no state but its attributes."""
    kind = type(value)
    if kind is not object and not is_users(kind):
        return False
    try:
        object.__new__(kind)
    except TypeError:  # a base class that is written in C has state of its own
        return False
    return True


def attributes_of(value: object) -> dict[str, object]:
    """Return the contents of an object's `__dict__` and slots."""
    state: Any = object.__getstate__(value)
    in_dict, in_slots = state if isinstance(state, tuple) else (state, {})
    return {**(in_dict or {}), **in_slots}


def contents_of(value: object, unwritten: set[int]) -> bytes:
    """Return a pickle or a text, without the entries of the arrays at the addresses `unwritten`."""

    def is_included(buffer: pickle.PickleBuffer) -> bool:
        return np.frombuffer(buffer.raw(), np.uint8).ctypes.data not in unwritten

    if isinstance(value, FunctionType | ModuleType):
        return b""
    if isinstance(value, partial):  # pickle would search all modules for its function
        parts = value.func, *value.args, *value.keywords.values()
        return b"".join(contents_of(part, unwritten) for part in parts)
    if not isinstance(value, type):
        with suppress(Exception):
            return pickle.dumps(value, 5, buffer_callback=is_included)
    return repr((value, getattr(value, "__dict__", None))).encode()


def is_unseeded(value: object) -> bool:
    """Return whether `value` is a NumPy generator that was given no seed."""
    if not isinstance(value, np.random.Generator):
        return False
    entropy = getattr(value.bit_generator.seed_seq, "entropy", None)
    return isinstance(entropy, int) and entropy > MAX_CHOSEN_SEED
