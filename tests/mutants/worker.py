"""The MPI program that runs bench commands on mutated libraries.

Starting MPI and importing SymPy take longer than checking a row, so one job runs many commands.
For each mutant it imports `mpiddl` and `bench` afresh, with the bug applied in memory. The commands
run as they do for a user, except that they draw no HTML report.
"""

import gc
import os
import pickle
import sys
import traceback
from collections.abc import Sequence
from contextlib import ExitStack
from importlib import import_module
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType
from unittest.mock import patch

from tests.mutants.mutant import Mutant

PACKAGES = ("mpiddl", "mpiddl_extras", "bench")
_original_code = SourceFileLoader.get_code


class _Importer:
    """Supplies the code of the packages, with the current mutant if there is one.

    It replaces `SourceFileLoader.get_code`, so it works whichever finder locates a module, and
    mutated bytecode never reaches the cache on disk.
    """

    def __init__(self) -> None:
        self.mutant: Mutant | None = None
        self._code: dict[str, CodeType | None] = {}

    def get_code(self, loader: SourceFileLoader, name: str) -> CodeType | None:
        if name.partition(".")[0] not in PACKAGES:
            return _original_code(loader, name)
        if self.mutant and self.mutant.path.samefile(loader.path):
            return compile(self.mutant.source(), loader.path, "exec", dont_inherit=True)
        if name not in self._code:
            self._code[name] = _original_code(loader, name)
        return self._code[name]

    def switch(self, mutant: Mutant | None) -> None:
        """Make `mutant` the current one, and unload the packages if that is a change."""
        if mutant is not self.mutant:
            self.mutant = mutant
            for name in [name for name in sys.modules if name.partition(".")[0] in PACKAGES]:
                del sys.modules[name]


def _execute(arguments: Sequence[str], rank: int) -> object:
    """Run a bench command and return its exit code."""
    with ExitStack() as stack:
        stack.enter_context(patch("bench.run.command.timelines", lambda *_: []))
        if rank == 0:
            stack.enter_context(patch("bench.run.results.write_report"))
            stack.enter_context(patch("bench.run.report.write_report"))

        try:
            import_module("bench.__main__")._execute(arguments)
        except SystemExit as stop:
            return stop.code
    return 0


def main() -> None:
    """Run the tasks in the working directory; task i leaves its results in i/ and i.exit."""
    from mpiddl.comm.mpi import MPICommunicator

    importer = _Importer()
    patch.object(SourceFileLoader, "get_code", lambda *args: importer.get_code(*args)).start()
    gc.set_threshold(50_000)  # imports create many objects and little garbage

    with MPICommunicator() as comm:
        for index, command, mutant in pickle.loads(Path("tasks").read_bytes()):
            try:
                importer.switch(mutant)
                code = _execute([*command.arguments, "--out", str(index)], comm.rank)
            except Exception as error:
                Path(f"{index}.error").write_text(repr(error), "utf-8")
                traceback.print_exc()
                comm.abort(1)
            comm.rendezvous()
            if comm.rank == 0:
                # Renamed when complete, since the supervisor reads it as soon as it exists.
                Path("exit").write_text(str(code), "utf-8")
                os.replace("exit", f"{index}.exit")


if __name__ == "__main__":
    main()
