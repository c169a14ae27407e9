"""The MPI program that runs bench commands on mutated libraries.

Starting MPI and importing SymPy take longer than checking a row, so one job runs many commands.
For each mutant it imports `mpiddl` and `bench` afresh, with the bug applied in memory. The commands
run as they do for a user, except that they draw no HTML report.
"""

from __future__ import annotations

import gc
import os
import pickle
import sys
import traceback
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType
from unittest.mock import patch

from bench.mutants.mutant import Mutant

PACKAGES = ("mpiddl", "bench")


@cache
def _original(name: str, path: str) -> CodeType | None:
    return SourceFileLoader(name, path).get_code(name)


class _Loader(SourceFileLoader):
    """Loads a module without writing mutated bytecode to the cache."""

    mutant: Mutant | None = None

    def get_code(self, fullname: str) -> CodeType | None:
        if self.mutant and self.mutant.path.samefile(self.path):
            return compile(self.mutant.source(), self.path, "exec", dont_inherit=True)
        return _original(fullname, self.path)


class _Finder:
    """Imports the packages with the current mutant, if there is one."""

    def __init__(self) -> None:
        self.mutant: Mutant | None = None

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name.partition(".")[0] in PACKAGES else None
        if spec and spec.origin:
            spec.loader = loader = _Loader(name, spec.origin)
            loader.mutant = self.mutant
        return spec

    def switch(self, mutant: Mutant | None) -> None:
        if mutant is not self.mutant:
            self.mutant = mutant
            for name in [name for name in sys.modules if name.partition(".")[0] in PACKAGES]:
                del sys.modules[name]


def _execute(arguments: Sequence[str], rank: int) -> object:
    """Run a bench command and return its exit code."""
    with ExitStack() as stack:
        stack.enter_context(patch("bench.commands.run.command.timelines", lambda *_: []))
        for module in ("bench.curves.folder", "bench.html") if rank == 0 else ():
            stack.enter_context(patch(f"{module}.write_report"))
        try:
            import_module("bench.__main__")._execute(arguments)
        except SystemExit as stop:
            return stop.code
    return 0


def main() -> None:
    """Run the tasks in the working directory; task i leaves its results in i/ and i.exit."""
    from mpiddl.comm.mpi import MPICommunicator

    finder = _Finder()
    sys.meta_path.insert(0, finder)
    gc.set_threshold(50_000)  # imports create many objects and little garbage
    with MPICommunicator() as comm:
        for index, command, mutant in pickle.loads(Path("tasks").read_bytes()):
            try:
                finder.switch(mutant)
                code = _execute([*command.arguments, "--out", str(index)], comm.rank)
            except Exception as error:
                Path(f"{index}.error").write_text(repr(error), "utf-8")
                traceback.print_exc()
                comm.abort(1)
            comm.rendezvous()
            if comm.rank == 0:
                Path("exit").write_text(str(code), "utf-8")
                os.replace("exit", f"{index}.exit")


if __name__ == "__main__":
    main()
