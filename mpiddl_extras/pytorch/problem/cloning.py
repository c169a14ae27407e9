"""Copy a module and its loss so that the copy behaves like the original.

`copy.deepcopy` alone drops the hooks and attributes of parameters, and fails on computed tensors
such as the weight under `weight_norm`. It also shares functions, so a hook or a loss that refers to
the module by a closure or a global variable would still read the original.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from copy import copy, deepcopy
from dis import get_instructions
from functools import partial
from types import CellType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, TypeGuard

import torch
from torch import nn

from mpiddl.errors import ConfigurationError
from mpiddl.system.lazy import variables_of
from mpiddl_extras.pytorch.internals import TENSOR_HOOKS, lazy_clone
from mpiddl_extras.pytorch.problem.batches import leaves

# of the search for references
MAX_DEPTH = 5
MAX_CONTAINER_SIZE = 4096

MIN_SHARED_BYTES = 2**14  # smaller tensors, such as batch norm's statistics, are simply copied


def combine(module: Any, loss: Any) -> Any:
    """Return one module that contains `module` and, if it is a module or its method, `loss`."""
    owner = getattr(loss, "__self__", loss)
    loss_module = owner if isinstance(owner, nn.Module) else None
    combined = nn.ModuleDict({"module": module})
    combined.add_module("loss", loss_module)
    return combined


class FrozenTensors:
    """Lets the copies of a module share each frozen tensor, until one of them writes to it.

    They share a private copy: the original may be a mapped file, or have views in NumPy.
    """

    def __init__(self) -> None:
        self._shared: dict[int, torch.Tensor] = {}  # by the id of the original

    def copies(self, values: list[object]) -> dict[int, torch.Tensor]:
        """Return copies of the large frozen tensors among `values`, by the id of the original."""
        tensors = {id(value): value for value in values if _is_plain_tensor(value)}
        uses = Counter(one.untyped_storage().data_ptr() for one in tensors.values())

        copies: dict[int, torch.Tensor] = {}
        for key, tensor in tensors.items():
            has_views = uses[tensor.untyped_storage().data_ptr()] > 1  # deepcopy keeps them tied
            if tensor.requires_grad or tensor.nbytes < MIN_SHARED_BYTES:
                continue
            if isinstance(tensor, nn.Parameter):
                copies[key] = nn.Parameter(self._copy(tensor), requires_grad=False)
            elif not has_views:
                copies[key] = self._copy(tensor)
                vars(copies[key]).update(vars(tensor))
        return copies

    def _copy(self, tensor: torch.Tensor) -> torch.Tensor:
        shared = self._shared.get(id(tensor))
        if shared is None or shared.dtype != tensor.dtype or not torch.equal(shared, tensor):
            shared = self._shared[id(tensor)] = tensor.clone()
        return lazy_clone(shared)


def _is_plain_tensor(value: Any) -> TypeGuard[torch.Tensor]:
    is_dense = type(value) in (torch.Tensor, nn.Parameter) and value.layout == torch.strided
    return is_dense and value.is_cpu and not (value.is_quantized or value.is_nested)


def clone(module: Any, loss: Any, frozen: FrozenTensors | None = None) -> tuple[Any, Any]:
    """Return copies of `module` and `loss`; the caller must assign `.data` of trainable parameters.

    Until then these share memory with the originals.
    """
    combined = combine(module, loss)
    values = leaves([vars(part) for part in combined.modules()])
    memo: dict[int, Any] = frozen.copies(values) if frozen else {}
    for parameter in combined.parameters():
        if parameter.requires_grad and type(parameter) is nn.Parameter:
            memo[id(parameter)] = nn.Parameter(parameter.data)
    for value in values:
        if isinstance(value, torch.Tensor) and not value.is_leaf:
            memo[id(value)] = value.detach().clone()

    try:
        with torch.no_grad():  # or a module's own `__deepcopy__` may give no leaves
            copied = deepcopy(combined, memo)
    except (TypeError, RuntimeError) as error:
        raise ConfigurationError(
            f"every worker needs a copy of the module and the loss, but copy.deepcopy failed "
            f"({error}): remove that attribute, or define __deepcopy__"
        ) from error

    # deepcopy shares functions, so hooks and closures still refer to the original.
    parameters = [*zip(combined.parameters(), copied.parameters(), strict=True)]
    memo.update((id(old), new) for old, new in parameters)
    redirect = _Redirect(memo)
    for old, new in parameters:
        new.requires_grad_(old.requires_grad)
        vars(new).update({name: redirect(value) for name, value in vars(old).items()})
        for hooks, register in TENSOR_HOOKS.items() if old.requires_grad else ():
            for hook in (getattr(old, hooks) or {}).values():
                getattr(new, register)(redirect(hook))

    for part in copied.modules():
        attributes = vars(part)
        for table in (attributes, *attributes.values()):
            if isinstance(table, dict | list):
                entries = table.items() if isinstance(table, dict) else enumerate(table)
                for key, value in list(entries):
                    if isinstance(value, FunctionType | partial | frozendict):
                        table[key] = redirect(value)
    return copied["module"], redirect(loss)


class _Redirect:
    """Maps a value to one that refers to the copies in `memo`, or to itself if it needs none."""

    def __init__(self, memo: dict[int, Any]) -> None:
        self._results = {id(value): value for value in memo.values()} | memo
        self._visited: list[Any] = []  # keeps their ids from being reused

    def __call__(self, value: Any, depth: int = MAX_DEPTH) -> Any:
        if id(value) not in self._results and depth:
            self._visited.append(value)
            self._results[id(value)] = value  # ends cycles
            self._results[id(value)] = self._rebuild(value, depth - 1)
        return self._results.get(id(value), value)

    def _changed_items(self, table: dict[Any, Any], depth: int) -> dict[Any, Any]:
        changed = {}
        for key, old in list(table.items()):
            new = self(old, depth)
            if new is not old:
                changed[key] = new
        return changed

    def _rebuild(self, value: Any, depth: int) -> Any:
        if isinstance(value, FunctionType):
            return self._rebuild_function(value, depth)
        if isinstance(value, MethodType):
            owner = self(value.__self__, depth)
            return value if owner is value.__self__ else MethodType(value.__func__, owner)
        if isinstance(value, partial):
            old = value.func, value.args, value.keywords
            new = self(old, depth + 1)
            return value if new is old else partial(new[0], *new[1], **new[2])

        if type(value) in (list, tuple) and len(value) <= MAX_CONTAINER_SIZE:
            if changes := self._changed_items(dict(enumerate(value)), depth):
                return type(value)(changes.get(index, one) for index, one in enumerate(value))
        elif type(value) is frozendict:
            table = dict(value)
            if (changed := self(table, depth + 1)) is not table:
                return frozendict(changed)
        elif isinstance(value, dict) and len(value) <= MAX_CONTAINER_SIZE:
            items = [*value.items()]
            if (redirected := self(items, depth + 2)) is not items:
                value = copy(value)
                value.clear()
                value.update(redirected)
        elif not isinstance(value, type | ModuleType | torch.Tensor):
            if changes := self._changed_items(getattr(value, "__dict__", {}), depth):
                value = copy(value)
                vars(value).update(changes)
        return value

    def _rebuild_function(self, function: FunctionType, depth: int) -> FunctionType:
        scope = function.__globals__
        cells = [*(function.__closure__ or ())]
        free = {}
        for index, cell in enumerate(cells):
            with suppress(ValueError):  # not assigned yet
                free[index] = cell.cell_contents

        in_torch = scope.get("__name__", "").startswith("torch.")
        names = () if in_torch else _global_names(function.__code__, "LOAD_GLOBAL")
        rebound = self._changed_items(variables_of(scope, names), depth)
        if rebound and (stored := next(_global_names(function.__code__, "STORE_GLOBAL"), None)):
            raise ConfigurationError(
                f"{function.__name__} reads the module through the global {next(iter(rebound))} "
                f"and assigns the global {stored}, so it cannot be copied for each worker: "
                f"keep {stored} in an attribute of the module or in a list"
            )

        free = self._changed_items(free, depth)
        old = function.__defaults__, function.__kwdefaults__
        defaults = self(old, depth + 1)
        if not rebound and not free and defaults is old:
            return function

        closure = tuple(CellType(free[k]) if k in free else cell for k, cell in enumerate(cells))
        scope = _Globals(scope, rebound) if rebound else scope
        new = FunctionType(function.__code__, scope, function.__name__, defaults[0], closure)
        new.__kwdefaults__ = defaults[1]
        vars(new).update(vars(function))
        return new


class _Globals(dict[str, Any]):
    """Global variables of which some are replaced; the others keep following `scope`."""

    def __init__(self, scope: dict[str, Any], replaced: dict[str, Any]) -> None:
        super().__init__({name: scope[name] for name in scope if name.startswith("__")} | replaced)
        self._scope = scope

    def __missing__(self, name: str) -> Any:
        return self._scope[name]

    def __contains__(self, name: object) -> bool:
        return name in self._scope


def _global_names(code: CodeType, operation: str) -> Iterator[str]:
    """Yield the global variables that `code` and the functions inside it load or store."""
    yield from (one.argval for one in get_instructions(code) if one.opname == operation)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _global_names(constant, operation)
