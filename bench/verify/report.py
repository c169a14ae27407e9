"""The verification report: proofs, NumPy recursions, MPI runs and negative controls.

For each theorem, the table shows the largest ratio of its error to its bound, which must be at most
1, and how many negative controls failed as expected. Only rank 0 imports this module.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from math import inf, isnan, nan
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.output.files import write
from bench.output.tables import plain_table
from theory.catalogue import THEOREMS
from theory.verify.report import TrialResult, format_ratio, json_types

NAME = "theory-report.json"
# in the stored reports
FAILURES_KEY = "problems"
MUTANTS_CAUGHT_KEY = "noticed"
LEGEND = """
mutants: proofs and formulas with one coefficient or inference changed; all must be caught
ratio: the theorem's largest error / bound (on random runs, a lower confidence limit), in the search
for a counterexample and in the trials; above 1, the theorem is false
slopes: exponents of T and n at the tuned step size; caught: negative controls that were detected
MPI: those that the library repeats exactly"""


@dataclass(frozen=True)
class TheoremRow:
    """One theorem's entry in the theory file, if any, and its MPI trials."""

    name: str
    theory: Mapping[str, Any] | None
    results: Sequence[TrialResult]

    @property
    def failures(self) -> list[str]:
        """Descriptions of the failed checks."""
        failures = ["missing from the theory file"] if self.theory is None else []
        failures += [f"theory: {text}" for text in (self.theory or {}).get(FAILURES_KEY, ())]
        failures += [f"MPI: {result.failure}" for result in self.results if not result.ok]
        if all(result.trial.control for result in self.results):
            failures.append("MPI: no trial was run")
        return failures

    def runs_and_controls(self) -> tuple[list[TrialResult], list[TrialResult]]:
        """Return the MPI trials as (regular runs, negative controls)."""
        runs = [result for result in self.results if result.trial.control is None]
        return runs, [result for result in self.results if result.trial.control is not None]

    def as_dict(self) -> dict[str, Any]:
        """Return the entry as a JSON-serializable dictionary."""
        runs, controls = self.runs_and_controls()
        return {
            "name": self.name,
            "ok": not self.failures,
            FAILURES_KEY: self.failures,
            "theory": self.theory,
            "mpi": {
                "runs": [_as_dict(result) for result in runs],
                "controls": [_as_dict(result) for result in controls],
            },
        }


def _as_dict(one: TrialResult) -> dict[str, Any]:
    stages = [json_types(stage) | {"ok": stage.ok} for stage in one.checks]
    return {"trial": json_types(one.trial), "stages": stages, "ok": one.ok}


def report(
    console: Console,
    out: Path | None,
    machine: Mapping[str, Any],
    theory: Sequence[Mapping[str, Any]],
    results: Sequence[TrialResult],
    only: Sequence[str] = (),
    skipped: int = 0,
    verbose: bool = True,
) -> int:
    """Print the table, write the report to the folder `out`, return the exit code.

    If given, `only` selects the theorems. `skipped` counts their trials that were not run.
    Without `verbose`, only failures are printed.
    """
    by_name = {entry["name"]: entry for entry in theory}
    entries = []
    for name in only or THEOREMS:
        trials = [result for result in results if result.trial.theorem == name]
        entries.append(TheoremRow(name, by_name.get(name), trials))

    if verbose:
        console.print()
        console.print(table(entries))
        console.print(LEGEND, markup=False, highlight=False)
    for entry in entries:
        for failure in entry.failures:
            console.print(f"{entry.name}: {failure}", markup=False)
    omitted = _not_checked(entries, skipped)
    if verbose:
        for text in omitted:
            console.print(f"not checked (--quick): {text}", markup=False)

    if out is None:
        console.print(f"nothing was written; --out DIR writes {NAME}", markup=False)
    else:
        theorems = [entry.as_dict() for entry in entries]
        write(out / NAME, {"machine": machine, "theorems": theorems, "not_checked": omitted})
        if verbose:
            console.print(f"written to {out / NAME}", markup=False)
    return int(any(entry.failures for entry in entries))


def _not_checked(entries: Sequence[TheoremRow], skipped: int) -> list[str]:
    omitted = []
    quick = sum(entry.theory is not None and entry.theory["slopes"] is None for entry in entries)
    if quick:
        omitted.append(f"mutants and slopes of {quick} of {len(entries)} theorems")
    if skipped:
        total = skipped + sum(len(entry.results) for entry in entries)
        omitted.append(f"{skipped} of {total} trials and negative controls under MPI")
    return omitted


def table(entries: Sequence[TheoremRow]) -> Table:
    """Return one row per theorem."""
    theorems = plain_table(
        "\ntheorem",
        "proof\nsteps",
        "mutants\ncaught",
        "ratio\nsearch",
        "ratio\ntrials",
        "slopes\nT, n",
        "controls\ncaught",
        "controls\nMPI",
        "\nverdict",
        narrow=True,
    )
    theorems.columns[0].no_wrap = True

    for entry in entries:
        runs, controls = entry.runs_and_controls()
        checks = [[asdict(stage) for stage in result.checks] for result in runs]
        checks += [run["stages"] for run in (entry.theory or {}).get("runs", ())]
        of_bound = [stage for stages in checks for stage in stages if stage["name"] == "bound"]
        trials_ratio = max(worst_ratio([of_bound])[0], 0.0) if of_bound else None
        proof, mutants_caught, search_ratio, slopes, controls_caught = _theory_cells(entry.theory)
        theorems.add_row(
            entry.name,
            proof,
            mutants_caught,
            search_ratio,
            format_ratio(trials_ratio),
            slopes,
            controls_caught,
            format_caught([result.ok for result in controls]),
            Text("FAILS", "bold red") if entry.failures else Text("holds", "green"),
        )
    return theorems


def _theory_cells(theory: Mapping[str, Any] | None) -> tuple[str, str, str, str, str]:
    if theory is None:
        return ("-",) * 5
    symbolic = theory["symbolic"]
    slopes = theory["slopes"] or ()
    return (
        str(len(symbolic["steps"])) if symbolic["derived"] else "fails",
        f"{symbolic[MUTANTS_CAUGHT_KEY]}/{symbolic['mutants']}" if symbolic["mutants"] else "-",
        format_ratio(symbolic.get("search", {}).get("ratio")),  # older reports have none
        " ".join(f"{float(slope['measured']['value']):.2f}" for slope in slopes) or "-",
        format_caught([control["ok"] for control in theory["controls"]]),
    )


def worst_ratio(runs: Sequence[Sequence[Mapping[str, Any]]]) -> tuple[float, str]:
    """Return the largest lower confidence limit of all checks that are ratios, and its name."""
    ratios = [stage for stages in runs for stage in stages if stage["limit"] >= 1]
    if not ratios:
        return nan, "no stage"
    worst = max(ratios, key=lambda stage: _sort_key(stage["low"]))
    return float(worst["low"]), worst["name"]


def _sort_key(low: float | str) -> float:
    """Return the sort key of a confidence limit. NaN, a string in JSON, sorts as the worst."""
    number = float(low)
    return inf if isnan(number) else number


def format_caught(controls: Sequence[bool]) -> str:
    """Format the number of negative controls that failed as expected, out of all."""
    return f"{sum(controls)}/{len(controls)}"
