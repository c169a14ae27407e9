"""The last screen of `make verify-theory`: the counts, every failure, and where the details are."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from bench.commands.verify.judging import RUN_CHECKS
from theory.verify.command import Result, failures_of
from theory.verify.report import TheoremReport
from theory.verify.vacuous import Vacuous

MAX_SEPARATE_FAILURES = 5  # more would not fit on the screen, so they are grouped by reason
VACUOUS = "test only the proof's steps: their bound is above the initial error"


class Count(NamedTuple):
    """How many checks of one kind passed, or fit the description."""

    passed: int
    total: int
    description: str

    @classmethod
    def of(cls, verdicts: Iterable[bool], description: str) -> "Count":
        """Count the true `verdicts`."""
        listed = list(verdicts)
        return cls(sum(listed), len(listed), description)


class Failure(NamedTuple):
    """A failed check. Its reason may end with details in parentheses."""

    subject: str
    reason: str


def theory_counts(reports: Sequence[TheoremReport]) -> list[Count]:
    """Count the checks of `theory verify`."""
    proofs = [report.symbolic for report in reports]
    searches = [proof.search for proof in proofs]
    return [
        Count.of((report.ok for report in reports), "theorems pass their proofs and NumPy trials"),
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
            "measured rates are no slower than the bounds', within the tolerance",
        ),
    ]


def group_counts(results: Sequence[Result], description: str) -> list[Count]:
    """Count the checks of a group that pass, and apart from them those with a vacuous bound."""
    informative = [result for result in results if not isinstance(result, Vacuous)]
    counts = [Count.of((not failures_of(result) for result in informative), description)]
    if vacuous := len(results) - len(informative):
        counts.append(Count(vacuous, len(results), f"such runs {VACUOUS}"))
    return counts


def trial_counts(entries: Sequence[Mapping[str, Any]]) -> list[Count]:
    """Count the checks of `bench verify`, given the theorems of its report."""
    runs = [run for entry in entries for run in entry["mpi"]["runs"]]
    controls = [control for entry in entries for control in entry["mpi"]["controls"]]

    def passes(result: Mapping[str, Any], of_library: bool) -> bool:
        stages = result["stages"]
        return all(stage["ok"] for stage in stages if (stage["name"] in RUN_CHECKS) == of_library)

    return [
        Count.of(
            (passes(result, of_library=True) for result in runs + controls),
            "library runs under MPI equal the simulator and their recursions",
        ),
        Count.of(
            (passes(run, of_library=False) for run in runs),
            "trials of these recursions meet every inequality of their proofs",
        ),
        Count.of(
            (control["ok"] for control in controls),
            "negative controls (runs with a deliberate fault) fail as they must",
        ),
    ]


def closing_lines(
    counts: Sequence[Count], failures: Sequence[Failure], notes: Sequence[str]
) -> list[str]:
    """Return the screen, whose last line is the verdict."""
    lines = [
        f"{count.passed:6} of {count.total:<5} {count.description}"
        for count in counts
        if count.total
    ]
    if failures:
        lines += ["", "Failures:", *(f"  {line}" for line in _failure_lines(failures))]
    verdict = "verify-theory: no proof, trial or negative control fails"
    if failures:
        verdict = f"verify-theory FAILS: {len(failures)} failure{'s' if len(failures) > 1 else ''}"
    return ["", "Summary", *lines, "", *notes, verdict]


def _failure_lines(failures: Sequence[Failure]) -> list[str]:
    if len(failures) <= MAX_SEPARATE_FAILURES:
        return [f"{subject}: {reason}" for subject, reason in failures]
    subjects: defaultdict[str, dict[str, None]] = defaultdict(dict)
    for subject, reason in failures:
        without_details = reason.partition(" (")[0] if reason.endswith(")") else reason
        subjects[without_details][subject] = None
    return [f"{reason}: {', '.join(names)}" for reason, names in subjects.items()]
