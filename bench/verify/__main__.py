"""`make verify-theory`: the proofs on all cores, the trials under MPI, and a summary.

Options other than --ranks and --verbose are those of `python -m mpiddl bench verify`.
"""

import argparse
import gc
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stdout
from functools import partial
from io import StringIO, TextIOWrapper
from pathlib import Path

# SymPy reads this on import. A proof's mutants repeat most of its algebra, beyond the default 1000.
os.environ.setdefault("SYMPY_CACHE_SIZE", "100000")

from rich.console import Console

from bench.cli import parse
from bench.output.files import check_folder, write
from bench.output.ownership import Signature, json_keys
from bench.verify import RESULT_FILES, overview, report, require_ranks, weights
from bench.verify.options import VerifyOptions
from bench.verify.selection import select
from bench.verify.summary import Failure, Results, closing_lines
from mpiddl.errors import ConfigurationError
from mpiddl.system.commands import run_command
from mpiddl.system.saving import save_text
from theory.__main__ import main as theory_command
from theory.catalogue import THEOREMS
from theory.verify import command as verification
from theory.verify.error_rate import ERROR_RATE, required_seeds
from theory.verify.report import TheoremReport

THEORY_FILE = Path("out/theory.json")
RATES_FILE = Path("out/theory-rates.txt")
STEP_1_FILES = {
    THEORY_FILE.name: json_keys("name symbolic"),
    RATES_FILE.name: Signature(("linear speed",)),
}
PASSED_ON_HELP = """\
options that are passed on to `python -m mpiddl bench verify`:
  --only NAME,..  which theorems; default: all
  --seed N        the random seed; default: 0
  --quick         fewer runs, and no rates or altered proofs
  --out DIR       folder for theory-report.json; default: this one"""
TRUSTED = f"""\
What is trusted
  These are not formal proofs. They use textbook inequalities, and facts about each algorithm, that
  are only tested on random examples. SymPy, the proof checker and the NumPy algorithms are trusted.
  The search can miss a counterexample, and a test run whose bound is loose says little about it.
  By chance, a correct installation fails for at most {100 * ERROR_RATE:g} % of the random seeds."""
SKIPPED_IF_QUICK = """\
Left out, because this run had --quick
  A plain `make verify-theory` also measures the rates, and checks that altered proofs are rejected.
  It has more MPI runs too."""


def main(argv: Sequence[str]) -> int:
    """Run all checks; return 0 if they pass, and else 1."""
    parser = argparse.ArgumentParser(
        prog="make verify-theory",
        usage="%(prog)s [NP=N] [ARGS='OPTION ...']",
        description="derive every bound again, and test it in NumPy and on runs under MPI",
        epilog=PASSED_ON_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("--ranks", type=int, default=8, metavar="N", help="the MPI ranks, as NP; default: 8")
    add("--verbose", action="store_true", help="also print the MPI runs and every count")
    own, passed_on = parser.parse_known_args(argv)
    arguments = ["verify", "--theory", str(THEORY_FILE), "--out", ".", *passed_on]
    options = parse(arguments)
    assert isinstance(options, VerifyOptions)
    require_ranks(select(options.only, options.quick), own.ranks)
    if not shutil.which("mpirun"):
        raise ConfigurationError(
            "mpirun was not found: put it on the PATH, or run make verify-theory"
        )
    assert options.out is not None
    report_file = options.out / report.NAME
    check_folder(THEORY_FILE.parent, STEP_1_FILES)
    check_folder(options.out, RESULT_FILES)

    names = list(dict.fromkeys(options.only or THEOREMS))
    groups = {} if options.only else _groups_of_other_checks()
    tasks = {name: task for group in groups.values() for name, task in group.items()}
    tasks |= verification.tasks_of(options.only, options.quick, options.seed)
    subject = f"{len(names)} convergence theorem{'s' if len(names) > 1 else ''}"
    print(f"Checking {subject}.")
    if supporting := len(tasks) - len(names):
        print(f"{supporting} more checks test their lemmas, and simulated asynchronous runs.")
    print()

    print("Step 1 of 2: derive each bound, and test it on its algorithm in NumPy", flush=True)
    task_results = verification.run_tasks(Console(emoji=False), tasks)
    reports = [result for result in task_results.values() if isinstance(result, TheoremReport)]
    verification.write_reports(THEORY_FILE, reports)

    print(
        f"\nStep 2 of 2: run the same algorithms in the library, on {own.ranks} MPI ranks",
        flush=True,
    )
    modified_before = _modified(report_file)
    command = ["mpirun", "-np", str(own.ranks), sys.executable, "-m", "mpiddl", "bench", *arguments]
    if not own.verbose:
        command.append("--no-table")
    with _running(command) as job:
        table_failures = _write_rates()
        statements = [overview.statement_of(THEOREMS[name]) for name in names]

    # A report that an earlier run has left does not count.
    is_new = _modified(report_file) != modified_before
    written = json.loads(report_file.read_text("utf-8")) if is_new else {}
    results = Results(
        tasks=task_results,
        groups={description: list(group) for description, group in groups.items()},
        entries=written.get("theorems", []),
        exit_code=job.returncode,
    )
    failures = results.failures() + table_failures

    details = [f"{THEORY_FILE} has the theorems' results in step 1."]
    if written:
        written["summary"] = {
            "seed": options.seed,
            "runs_per_trial": required_seeds(),
            "counts": [count._asdict() for count in results.all_counts()],
            "failures": [failure._asdict() for failure in failures],
        }
        write(report_file, written)
        details = [
            f"Every run and count is in {report_file}; ARGS=--verbose prints the counts.",
            f"{RATES_FILE} has the table of rates, and the bytes that each method sends.",
        ]
    if own.verbose:
        details.append(f"Seed {options.seed}, {required_seeds()} runs per trial.")

    findings = results.findings()
    counts = results.all_counts() if own.verbose else results.main_counts()
    _print_paragraphs(
        ["The table below has these columns:", *overview.legend_lines(statements, findings)],
        overview.table_lines(statements, findings),
        ["What was checked", *map(str, counts), *verification.untested_lines(reports)],
        [SKIPPED_IF_QUICK] if options.quick else [],
        [TRUSTED],
        details,
        closing_lines(failures),
    )
    return int(bool(failures))


@contextmanager
def _running(command: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Run `command` during the block and wait for it. SIGTERM ends it, and then this process."""

    def terminate(number: int, _: object) -> None:
        job.terminate()
        sys.exit(128 + number)

    # After Ctrl-C, `subprocess.run` would kill mpirun before that has stopped its ranks.
    with subprocess.Popen(command) as job:
        previous = signal.signal(signal.SIGTERM, terminate)
        try:
            yield job
            job.wait()
        finally:
            signal.signal(signal.SIGTERM, previous)


def _print_paragraphs(*paragraphs: Sequence[str]) -> None:
    for lines in filter(None, paragraphs):
        print("", *lines, sep="\n")


def _modified(file: Path) -> int | None:
    return file.stat().st_mtime_ns if file.exists() else None


def _write_rates() -> list[Failure]:
    """Write the table of rates, and then all theorems' rates with the exponents in THEORY_FILE."""
    with redirect_stdout(StringIO()) as tables:
        codes = {"rates": theory_command(["rates"])}
        print()
        codes["table"] = theory_command(["table", "--report", str(THEORY_FILE)])
    save_text(RATES_FILE, tables.getvalue())
    return [Failure(f"theory {name}", f"exit code {code}") for name, code in codes.items() if code]


def _groups_of_other_checks() -> Mapping[str, verification.Tasks]:
    """Return the tasks besides those of `theory verify`, by their line in the summary."""
    in_own_order: verification.Tasks = {
        f"async-weighted on {variant} with {name}": partial(weights.check_named_run, variant, name)
        for variant in weights.VARIANTS
        for name in weights.TIMINGS
    }
    on_any_data: verification.Tasks = {
        f"{variant} with {name} and a quadratic": partial(
            weights.check_quadratic_run, variant, name
        )
        for variant in weights.VARIANTS
        for name in weights.TIMINGS
    }
    return {
        "simulated runs obey async-weighted, with their orders' constants": in_own_order,
        "such runs obey async-nonconvex, async-convex and async-sc-gap too": on_any_data,
    }


if __name__ == "__main__":
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # the locale may lack a rate's symbols
    gc.freeze()  # the theorems are never garbage
    sys.exit(run_command(lambda: main(sys.argv[1:])))
