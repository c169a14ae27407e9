"""Seed bugs in the library, one at a time, and report which check of the bench catches each."""

import argparse
import signal
import sys
from collections.abc import Sequence
from pathlib import Path

from bench.output.files import check_folder, write
from bench.output.ownership import json_keys
from mpiddl.errors import ConfigurationError
from mpiddl.registry import unknown_message
from mpiddl.system import launcher
from mpiddl.system.commands import run_command
from tests.mutants.catalogue import MUTANTS
from tests.mutants.launch import run
from tests.mutants.mutant import Mutant
from tests.mutants.results import Result, passed, summary


def _parser() -> argparse.ArgumentParser:
    usage = 'make mutants ARGS="[NAME ...] [OPTION ...]"'
    parser = argparse.ArgumentParser(prog="mutants", usage=usage, description=__doc__)
    help_text = "mutants, or families such as memory; default: all"
    parser.add_argument("names", nargs="*", metavar="NAME", help=help_text)
    add = parser.add_mutually_exclusive_group().add_argument
    add("--list", action="store_true", help="show the bugs and their commands without running")
    add("--export", type=Path, metavar="DIR", help="copy the packages to DIR with one bug")
    add("--out", type=Path, metavar="DIR", help="write mutants.json to DIR")
    help_text = "for each command; default: 300"
    parser.add_argument("--timeout", type=float, default=300, metavar="SECONDS", help=help_text)
    return parser


def _select(names: Sequence[str]) -> list[Mutant]:
    known: dict[str, list[Mutant]] = {}
    for mutant in MUTANTS:
        for name in (mutant.name.partition("/")[0], mutant.name):
            known.setdefault(name, []).append(mutant)
    for name in names:
        if name not in known:
            raise ConfigurationError(unknown_message("mutant", name, known))
    return [*dict.fromkeys(mutant for name in names for mutant in known[name])] or [*MUTANTS]


def _run_and_report(mutants: Sequence[Mutant], timeout: float, out: Path | None) -> int:
    if not timeout > 0:
        raise ConfigurationError(f"--timeout must be positive, got {timeout:g}")
    if (launcher.launcher_size() or ("", 1))[1] > 1:
        raise ConfigurationError("this command starts its own MPI jobs: run it without mpirun")
    if out is not None:
        check_folder(out, {"mutants.json": json_keys("suite caught control mutated")})

    results = list[Result]()
    controls = 0
    total = len({mutant.command for mutant in mutants})
    print(f"mutants: {len(mutants)}; control runs without a bug: {total}", flush=True)
    for finished in run(mutants, timeout):
        if isinstance(finished, Result):
            results.append(finished)
            print(f"[{len(results)}/{len(mutants)}] {finished}", flush=True)
        else:
            controls += 1
            if controls % 5 == 0:
                print(f"control runs: {controls}/{total}", flush=True)

    print(f"\n{summary(results)}")
    if out is not None:
        write(out / "mutants.json", [result.as_dict() for result in results])
    return 0 if passed(results) else 1


def main(argv: Sequence[str] | None = None) -> int:
    """Return 0 on success, 1 if too few are caught or a control fails, and 2 for bad input."""
    options = _parser().parse_args(argv)

    try:
        mutants = _select(options.names)
        if options.list:
            for mutant in mutants:
                print(f"{mutant.name}: {mutant.bug}")
                print(f"    mpiddl/{mutant.file}: {mutant.old!r} -> {mutant.new!r}")
                print(f"    [{mutant.command.suite}] {mutant.command}")
        elif options.export:
            if len(mutants) != 1:
                raise ConfigurationError("--export takes one mutant: choose a name from --list")
            mutants[0].export(options.export)
            print(f"in {options.export}, run: {mutants[0].command}")
        else:
            return _run_and_report(mutants, options.timeout, options.out)
    except ConfigurationError as error:
        return launcher.report_startup_error(str(error))
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))  # stops the MPI job
    sys.exit(run_command(main))
