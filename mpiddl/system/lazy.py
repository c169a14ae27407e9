"""Submodules load on first use, so `import mpiddl` is enough for every name in the manual."""

import sys
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType


def submodule(package: str, name: str) -> ModuleType:
    """Import a submodule of `package`; AttributeError if there is none."""
    if name.startswith("_") or not name.isidentifier() or find_spec(f"{package}.{name}") is None:
        raise AttributeError(f"module {package!r} has no attribute {name!r}")
    return import_module(f"{package}.{name}")


def load_submodules_on_use(package: str) -> None:
    """Give `package` a `__getattr__`, which type checkers do not see."""
    vars(sys.modules[package])["__getattr__"] = partial(submodule, package)
