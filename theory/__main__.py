"""Inspect and verify the theorems, and apply them to your own constants and training logs."""

from __future__ import annotations

import argparse
import json
import signal
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from functools import partial
from multiprocessing import cpu_count, get_context
from pathlib import Path

try:
    from rich.console import Console
    from rich.table import Table

    from theory.catalogue import THEOREMS
except ModuleNotFoundError as error:
    print(
        f"theory: {sys.executable} lacks a dependency: {error}. Use the project's environment: "
        "make .venv/.ready && . .venv/bin/activate",
        file=sys.stderr,
    )
    sys.exit(2)
from theory.compressors import CONSTANTS
from theory.compressors.outcomes import all_objections
from theory.questions import cli
from theory.report import Report, as_json, show, table, verify


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line; return 0 on success and 1 if a check failed."""
    options = _parser().parse_args(arguments)
    if options.command in cli.COMMANDS:
        return cli.run(options)
    console = Console()
    if options.command == "list":
        console.print(_listed(), _compressors(), sep="\n")
        console.print(
            "omega: E|C(v) - v|^2 <= omega |v|^2, C unbiased; delta: E|C(v) - v|^2 <= (1 - delta) "
            "|v|^2; k of b entries are sent, s levels",
            markup=False,
        )
        return 0
    if options.command == "show":
        show(console, THEOREMS[options.name])
        return 0
    if options.json:
        options.json.parent.mkdir(parents=True, exist_ok=True)  # fail before the slow checks
    reports = _verified(console, options.names or list(THEOREMS), options.quick)
    if not options.quiet:
        _print_reports(console, reports)
        if options.quick:
            console.print("not checked (--quick): mutants and slopes")
    if options.json:
        text = json.dumps([as_json(report) for report in reports], indent=1, allow_nan=False)
        unfinished = options.json.with_name(options.json.name + ".tmp")
        unfinished.write_text(text + "\n", "utf-8")
        unfinished.replace(options.json)
    # all_objections: the failed checks of compressor constants
    wrong = [] if options.names else all_objections()
    for problem in wrong:
        console.print(problem, markup=False)
    return 0 if all(report.ok for report in reports) and not wrong else 1


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m theory", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="one line per theorem")
    show = commands.add_parser("show", help="statement, conditions, derivation and limits")
    show.add_argument("name", choices=list(THEOREMS), metavar="NAME")
    check_all = commands.add_parser("verify", help="check proofs, trials and negative controls")
    check_all.add_argument("names", nargs="*", metavar="NAME", help="all by default")
    check_all.add_argument("--json", type=Path, metavar="FILE", help="write all results to FILE")
    check_all.add_argument("--quick", action="store_true", help="skip mutants and slopes")
    check_all.add_argument("--quiet", action="store_true", help="progress only, no table")
    cli.add_commands(commands)
    return parser


def _listed() -> Table:
    listed = Table("theorem", "bounds", "source")
    for name, theorem in THEOREMS.items():
        source = f"{theorem.source.authors} {theorem.source.year}"
        listed.add_row(name, theorem.measure.value, source)
    listed.columns[0].no_wrap = True
    return listed


def _compressors() -> Table:
    listed = Table("compressor", "constant for vectors of b entries", "attained by")
    for name, constant in CONSTANTS.items():
        listed.add_row(name, str(constant), constant.attained or "-")
    return listed


def _verified(console: Console, names: Sequence[str], quick: bool) -> list[Report]:
    """Verify theorems on all cores, with live progress on a terminal and plain lines in a pipe."""
    unknown = [name for name in names if name not in THEOREMS]
    if unknown:
        known = ", ".join(THEOREMS)
        print(f"unknown theorem {', '.join(unknown)}; choose from: {known}", file=sys.stderr)
        raise SystemExit(2)
    reports = []
    # Forked workers inherit the catalogue. They ignore SIGINT, so only the parent reports it.
    cores, ignore_sigint = min(cpu_count(), len(names)), (signal.SIGINT, signal.SIG_IGN)
    with (
        get_context("fork").Pool(cores, signal.signal, ignore_sigint) as pool,
        console.status("verifying") if console.is_terminal else nullcontext() as status,
    ):
        for report in pool.imap(partial(verify, quick=quick), names):
            reports.append(report)
            if status is None:
                print(f"{report.name}: {'holds' if report.ok else 'FAILS'}", flush=True)
            else:
                status.update(f"verified {report.name}, {len(reports)} of {len(names)}")
    return reports


def _print_reports(console: Console, reports: Sequence[Report]) -> None:
    """Print the table, followed by the failed checks."""
    console.print(table(reports))
    for report in reports:
        for problem in report.problems:
            console.print(f"{report.name}: {problem}", markup=False)


if __name__ == "__main__":
    sys.exit(main())
