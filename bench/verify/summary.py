"""What `make verify-theory` found: each theorem's verdict, the counts, and every failure."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import inf, isnan, nan
from typing import Any, NamedTuple

from bench.verify.judging import RUN_CHECKS
from bench.verify.overview import FAILS, HOLDS, UNDECIDED, Finding
from bench.verify.report import FAILURES_KEY
from theory.verify.command import Result, failures_of
from theory.verify.report import TheoremReport
from theory.verify.vacuous import Vacuous

VACUOUS = "test only the proof's steps: their bound is above the initial error"


class Count(NamedTuple):
    """How many checks of one kind passed, or fit the description."""

    passed: int
    total: int
    description: str

    @classmethod
    def of(cls, verdicts: Iterable[bool], description: str) -> Count:
        """Count the true `verdicts`."""
        listed = list(verdicts)
        return cls(sum(listed), len(listed), description)

    def __str__(self) -> str:
        return f"{self.passed:6} of {self.total:<5} {self.description}"


class Failure(NamedTuple):
    """A failed check."""

    subject: str
    reason: str


def theory_counts(reports: Sequence[TheoremReport]) -> list[Count]:
    """Count the checks of `theory verify`."""
    proofs = [report.symbolic for report in reports]
    searches = [proof.search for proof in proofs]
    return [
        Count.of((report.ok for report in reports), "theorems pass their proofs and NumPy trials"),
        Count(
            sum(proof.lines.num_tested - bool(proof.lines.failure) for proof in proofs),
            sum(proof.lines.num_tested for proof in proofs),
            "lines of proofs hold as numbers on runs",
        ),
        Count.of(
            (not (search.untested or search.refuted) for search in searches),
            "statements withstand a search for a counterexample",
        ),
        Count.of(
            (search.is_close for search in searches),
            "bounds are approached within a factor of ten in that search",
        ),
        Count(
            sum(proof.num_detected for proof in proofs),
            sum(proof.num_mutants for proof in proofs),
            "proofs with a deliberate mistake are rejected",
        ),
        Count.of(
            (slope.ok for report in reports for slope in report.slopes or ()),
            "slopes of a leading term are no flatter than the bound's, within the tolerance",
        ),
    ]


def group_counts(results: Sequence[Result], description: str) -> list[Count]:
    """Count the checks of a group that pass, and apart from them those with a vacuous bound."""
    informative = [result for result in results if not isinstance(result, Vacuous)]
    counts = [Count.of((not failures_of(result) for result in informative), description)]
    if vacuous := len(results) - len(informative):
        counts.append(Count(vacuous, len(results), f"such runs {VACUOUS}"))
    return counts


def _passes(result: Mapping[str, Any], of_library: bool) -> bool:
    """Return whether a trial passes the checks of the library's run, or else all its others."""
    stages = result["stages"]
    return all(stage["ok"] for stage in stages if (stage["name"] in RUN_CHECKS) == of_library)


def _is_judged(result: Mapping[str, Any]) -> bool:
    """Return whether `bench verify` also tested the trial's claim."""
    return any(stage["name"] not in RUN_CHECKS for stage in result["stages"])


def trial_counts(entries: Sequence[Mapping[str, Any]]) -> list[Count]:
    """Count the checks of `bench verify`, given the theorems of its report."""
    runs = [run for entry in entries for run in entry["mpi"]["runs"]]
    controls = [control for entry in entries for control in entry["mpi"]["controls"]]

    return [
        Count.of(
            (_passes(result, of_library=True) for result in runs + controls),
            "library runs under MPI equal the simulator and their recursions",
        ),
        Count.of(
            (_passes(run, of_library=False) for run in runs if _is_judged(run)),
            "asynchronous trials meet every line of their proofs in the library's form",
        ),
        Count.of(
            (control["ok"] for control in controls if _is_judged(control)),
            "negative controls (runs with a deliberate fault) fail in that form too",
        ),
    ]


@dataclass(frozen=True)
class Results:
    """The results of both steps.

    `tasks` are those of step 1: the theorems, the lemmas, and the members of `groups`, which lists
    the other checks by their description. `entries` are the theorems in the report of step 2, and
    `exit_code` is that of its mpirun.
    """

    tasks: Mapping[str, Result]
    groups: Mapping[str, Sequence[str]]
    entries: Sequence[Mapping[str, Any]]
    exit_code: int

    @property
    def reports(self) -> list[TheoremReport]:
        """The theorems' results in step 1."""
        return [result for result in self.tasks.values() if isinstance(result, TheoremReport)]

    @property
    def other_checks(self) -> list[str]:
        """The names of the tasks in `groups`."""
        return [name for members in self.groups.values() for name in members]

    @property
    def lemmas(self) -> list[str]:
        """The names of the tasks on which any proof may rest."""
        excluded = {*self.other_checks, *(report.name for report in self.reports)}
        return [name for name in self.tasks if name not in excluded]

    @property
    def has_finished(self) -> bool:
        """Whether step 2 wrote its report, and exited as that report implies."""
        expected_code = int(not all(entry["ok"] for entry in self.entries))
        return bool(self.entries) and self.exit_code == expected_code

    def failures(self) -> list[Failure]:
        """Return every failed check."""
        failures = []
        for name, result in self.tasks.items():
            failures += [Failure(name, reason) for reason in failures_of(result)]
        for entry in self.entries:
            of_step_2 = [text for text in entry[FAILURES_KEY] if not text.startswith("theory:")]
            failures += [Failure(entry["name"], reason) for reason in of_step_2]
        if not self.has_finished:
            reason = f"stopped with exit code {self.exit_code}; see its output above"
            failures.append(Failure("mpirun", reason))
        return failures

    def findings(self) -> dict[str, Finding]:
        """Return each theorem's largest ratio and verdict."""
        failed = set()
        for subject, reason in self.failures():
            failed.add(subject)
            # Another check of a theorem has that theorem's name at the start of its own name, or
            # of its reason.
            if subject in self.other_checks:
                failed |= {subject.partition(" on ")[0], reason.partition(":")[0]}

        is_decided = self.has_finished and failed.isdisjoint(self.lemmas)
        unless_failed = HOLDS if is_decided else UNDECIDED
        findings = {}
        for report in self.reports:
            verdict = FAILS if report.name in failed else unless_failed
            findings[report.name] = Finding(self._largest_ratio(report), verdict)
        return findings

    def _largest_ratio(self, report: TheoremReport) -> float | None:
        """Return the largest error / bound in either step; NaN counts as the largest."""
        ratios = [report.largest_ratio, *(run.exact_ratio for run in report.runs)]
        for entry in self.entries:
            if entry["name"] == report.name:
                stages = [stage for run in entry["mpi"]["runs"] for stage in run["stages"]]
                stored = [stage["low"] for stage in stages if stage["name"] == "bound"]
                ratios += [nan if low is None else float(low) for low in stored]  # JSON has no NaN
        measured = [max(ratio, 0.0) for ratio in ratios if ratio is not None]
        return max(measured, key=lambda ratio: inf if isnan(ratio) else ratio, default=None)

    def all_counts(self) -> list[Count]:
        """Return a count for each kind of check that ran."""
        counts = theory_counts(self.reports)
        groups = {f"sets of lemmas hold: {'; '.join(self.lemmas)}": self.lemmas, **self.groups}
        for description, members in groups.items():
            counts += group_counts([self.tasks[name] for name in members], description)
        return [count for count in counts + trial_counts(self.entries) if count.total]

    def main_counts(self) -> list[Count]:
        """Return the counts of the short output, whose descriptions need no manual."""
        _, lines, searches, _, mutants, _ = theory_counts(self.reports)
        runs = [run for entry in self.entries for run in entry["mpi"]["runs"]]
        controls = [control.ok for report in self.reports for control in report.controls]
        others = [self.tasks[name] for name in self.lemmas + self.other_checks]

        counts = [
            Count.of(
                (report.symbolic.is_derived for report in self.reports),
                "bounds were derived again from their assumptions; SymPy checked the algebra.",
            ),
            lines._replace(description="lines of these derivations held as numbers on test runs."),
            searches._replace(
                description="bounds withstood a numerical search for a counterexample."
            ),
            Count.of(
                (_passes(run, of_library=True) for run in runs),
                "MPI runs of the library equal their NumPy algorithm at every step.",
            ),
            mutants._replace(
                description="mistakes that were put into proofs on purpose were caught."
            ),
            Count.of(
                controls, "runs that break an algorithm or an assumption on purpose were caught."
            ),
            Count.of(
                (not failures_of(result) for result in others),
                "checks of lemmas and of simulated asynchronous runs passed.",
            ),
        ]
        return [count for count in counts if count.total]


def closing_lines(failures: Sequence[Failure]) -> list[str]:
    """Return every failure in full, and the verdict as the last line."""
    if not failures:
        return ["verify-theory: passed"]
    return [
        "Failures",
        *(f"  {subject}: {reason}" for subject, reason in failures),
        "",
        f"verify-theory FAILS: {len(failures)} failure{'s' if len(failures) > 1 else ''}",
    ]
