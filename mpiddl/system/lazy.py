"""Imports on first use.

Our submodules load so, which makes `import mpiddl` enough for every name in the manual. A user's
`lazy` imports are carried out before their variables are inspected.
"""

import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from types import LazyImportType, ModuleType
from typing import Any


def submodule(package: str, name: str) -> ModuleType:
    """Import a submodule of `package`; AttributeError if there is none."""
    if name.startswith("_") or not name.isidentifier() or find_spec(f"{package}.{name}") is None:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    return import_module(f"{package}.{name}")


def load_submodules_on_use(package: str) -> None:
    """Give `package` a `__getattr__`, which type checkers do not see."""
    vars(sys.modules[package])["__getattr__"] = partial(submodule, package)


def variables_of(namespace: dict[str, Any], names: Iterable[str] | None = None) -> dict[str, Any]:
    """Return the variables of a module's `namespace`, or those of `names` that it has.

    A lazy import is only a placeholder there, so it is carried out. One that fails is left to fail
    where it is used, which may be never.
    """
    present = [*namespace] if names is None else [name for name in names if name in namespace]
    for name in present:
        if isinstance(namespace[name], LazyImportType):
            with suppress(Exception):
                namespace[name] = namespace[name].resolve()
    return {name: namespace[name] for name in present}
