"""A hash of the code that a sweep's runs execute: the library, the plugins and their imports."""

import ast
import sys
from collections.abc import Iterator, Sequence
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path

import numpy as np

from mpiddl.system import extras
from mpiddl.system.packages import import_own_packages

INSTALLED = {"site-packages", "dist-packages"}  # the folders of pip and of Debian
# Tables and figures are made anew each time, so their code is not listed.
SIMULATING = (
    *(prefix.removesuffix(".") for prefix in extras.LIBRARY_PREFIXES),
    "bench.harness",
    "bench.compare.sweep.problems",
)


def code_digest(plugins: Sequence[Path]) -> str:
    """Return the hash; it depends on the contents of the files, and not on where they are."""
    import_own_packages([extras.PACKAGE])  # or the search would run a user's file of that name
    files = {file for name in SIMULATING for file in _source_files(name)}
    files.update(plugins)

    # Follow the imports of the user's files, but not those from one installed package to another.
    seen = {*SIMULATING, "bench", extras.PACKAGE, *sys.stdlib_module_names}
    unread = list(plugins)
    while unread:
        for name in set(_imported_packages(unread.pop())) - seen:
            seen.add(name)
            found = _source_files(name)
            files.update(found)
            unread += [file for file in found if INSTALLED.isdisjoint(file.parts)]

    hashes = {sha256(file.read_bytes()).hexdigest() for file in files}
    return sha256(repr([np.__version__, sorted(hashes)]).encode()).hexdigest()


def _source_files(name: str) -> list[Path]:
    """Return the file of a module, or those of a package; none if there is no such module."""
    try:
        spec = find_spec(name)
    except ValueError, ModuleNotFoundError:  # made at run time, or of a missing package
        return []
    if spec is None:
        return []

    files = [Path(spec.origin)] if spec.origin else []
    for folder in spec.submodule_search_locations or ():
        files += Path(folder).rglob("*.py")
    return [file for file in files if file.is_file()]


def _imported_packages(file: Path) -> Iterator[str]:
    """Yield the top-level name of each absolute import in `file`, also inside its functions."""
    try:
        tree = ast.parse(file.read_bytes())
    except SyntaxError, ValueError:  # such as a compiled extension
        return

    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name.partition(".")[0] for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
            yield node.module.partition(".")[0]
