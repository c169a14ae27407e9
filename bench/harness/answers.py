"""The questions of the default run, and their answers in words, for the terminal and the report.

An answer is computed from the records of one part of the run. It starts with "Yes" only if all
their checks hold, and otherwise names those that do not.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from bench.fastest import table as fastest
from bench.output.numbers import count
from bench.output.schema import BoundRecord, ExponentRecord, LawRecord, SpeedupRecord, by_method
from bench.rates import table as rates
from bench.schedules.table import ScheduleRecord, overlap_gains

QUESTIONS = {  # by the part of the run
    "curves": "Do the loss curves follow theory?",
    "rates": "Are the proved rates attained?",
    "laws": "Do gradient noise and the drift between workers scale as predicted?",
    "fastest": "Which method is fastest?",
    "schedules": "Does overlap hide communication?",
    "bounds": "Do runs meet the bounds that a program derives from each update rule?",
}
NOISE_LAW = "linear speed-up"
DRIFT_CAUSES = {  # by the name of any other law
    "period": "the period",
    "spectral gap": "a poor graph",
    "delay": "the delay",
    "top-k density": "top-k",
}
PLAIN_NAMES = {  # of the rows and columns of speed-ups whose titles need their table
    "Signs": "One-bit compression",
    "nothing slow": "fast links and equal workers",
}
NOT_MEASURED = "Not measured in this run."
NEGLIGIBLE_SHARE = 0.1  # of the time for communication; twice the tolerance of a step time


class RowVerdict(NamedTuple):
    """The fields of a row in table.json on which the answer about curves depends."""

    problem: str
    name: str
    verdict: str
    evidence: str


def by_part(
    *,
    rows: Sequence[RowVerdict],
    laws: Sequence[LawRecord],
    exponents: Sequence[ExponentRecord],
    speedups: Sequence[SpeedupRecord],
    schedules: Sequence[ScheduleRecord],
    bounds: Sequence[BoundRecord],
) -> dict[str, str]:
    """Return the answer of each part that has results, in the order of `QUESTIONS`."""
    answers = {
        "curves": about_curves(rows),
        "rates": about_rates(exponents),
        "laws": about_laws(laws),
        "fastest": about_speedups(speedups),
        "schedules": about_schedules(schedules),
        "bounds": about_bounds(bounds),
    }
    return {part: answer for part, answer in answers.items() if answer != NOT_MEASURED}


def about_curves(rows: Sequence[RowVerdict]) -> str:
    """Answer whether the loss curves follow theory."""
    verdicts = [(f"{row.name} on {row.problem}", row.verdict) for row in rows]
    if objection := _objection("row", verdicts):
        return objection

    evidence = Counter(row.evidence for row in rows)
    if evidence[""]:
        return "Every row passes its checks, but these results do not record on what evidence."

    equality = "Every MPI run equals its NumPy version."
    predicted = evidence["theory"] + evidence["samples"]
    if not predicted:
        return f"Not tested, since no row has a predicted curve. {equality}"

    sentences = [f"Yes, in the {count(predicted, 'row')} with a predicted curve."]
    if sampled := evidence["samples"]:
        sentences.append(
            f"In {sampled} of them it is the mean of a second program's random runs, which is "
            "weaker evidence than a formula."
        )
    if predicted < len(rows):
        sentences.append(f"There is no usable prediction for the other {len(rows) - predicted}.")
    return " ".join([*sentences, equality])


def about_laws(laws: Sequence[LawRecord]) -> str:
    """Answer whether noise and drift scale as predicted."""
    verdicts = [(f"{law.law} on {law.problem}", law.verdict) for law in laws]
    if objection := _objection("law", verdicts):
        return objection

    findings = []
    if any(law.law == NOISE_LAW for law in laws):
        findings.append("The error from noise falls as 1/n.")
    if exact := _drift_causes(law for law in laws if law.relation == "="):
        findings.append(f"The drift grows as predicted with {exact}.")
    if bounded := _drift_causes(law for law in laws if law.relation != "="):
        findings.append(f"The drift from {bounded} stays below its bound.")
    return " ".join(["Yes, under MPI.", *findings])


def _drift_causes(laws: Iterable[LawRecord]) -> str:
    """Return what these laws vary, as a list in words."""
    names = dict.fromkeys(law.law for law in laws if law.law != NOISE_LAW)
    causes = [DRIFT_CAUSES.get(name, name) for name in names]
    return " and ".join(filter(None, [", ".join(causes[:-1]), *causes[-1:]]))


def about_rates(exponents: Sequence[ExponentRecord]) -> str:
    """Answer whether the proved rates are attained."""
    rows = by_method(exponents)
    verdicts = [
        (method, rates.row_verdict(row))
        for method, row in rows.items()
        if rates.measured_verdicts(row)
    ]
    if objection := _objection("method", verdicts):
        return objection

    is_complete = all(record.verdict not in rates.NOT_COUNTED for record in exponents)
    cells = {(record.method, record.losses) for record in exponents}
    subject = "the library's error" if rates.is_from_library(exponents) else "the error in NumPy"
    sentences = ["Yes." if is_complete else "Yes, as far as measured."]
    finding = "falls at least as fast as proved"
    if rates.has_cell_bounds(exponents):
        finding = f"stays below the bound, and {finding},"
    sentences.append(f"On hard functions, {subject} {finding} in {count(len(cells), 'cell')}.")

    better = [record for record in exponents if record.faster_than_theorem]
    if own := {(record.method, record.losses) for record in better if record.variable != "n"}:
        sentences.append(f"It beats the proved order in {len(own)} of them.")
    if with_workers := {record.method for record in better if record.variable == "n"}:
        methods = count(len(with_workers), "method")
        sentences.append(f"Added workers help more than proved for {methods}.")
    return " ".join(sentences)


def about_speedups(speedups: Sequence[SpeedupRecord]) -> str:
    """Answer which method is fastest."""
    if not speedups:
        return NOT_MEASURED
    checked = [record for record in speedups if record.verdict]
    verdicts = [(f"{record.method} with {record.cluster}", record.verdict) for record in checked]
    if faults := _faults("round time", verdicts):
        return f"The simulated times cannot be trusted. {faults}"

    if max(len(record.speedups) for record in speedups) == 1:
        return "Undecided, since one seed cannot tell a winner from luck."

    winners = {record.cluster: record.method for record in speedups if record.standing == "wins"}
    open_clusters = [name for name in fastest.clusters(speedups) if name not in winners]
    if not winners:
        return "No method is clearly the fastest on any of the simulated clusters."

    sentences = ["It depends on what is slow."] if len(set(winners.values())) > 1 else []
    wins = (
        f'"{_plain(method)}" wins with {_plain(cluster)}' for cluster, method in winners.items()
    )
    sentences.append(f"In the simulator, at these step sizes and seeds, {'; '.join(wins)}.")
    if open_clusters:
        clusters = ", nor with ".join(map(_plain, open_clusters))
        sentences.append(f"There is no clear winner with {clusters}.")
    return " ".join(sentences)


def _plain(name: str) -> str:
    return PLAIN_NAMES.get(name, name)


def about_schedules(records: Sequence[ScheduleRecord]) -> str:
    """Answer whether overlap hides communication."""
    verdicts = [(f"{record.method} on {record.model}", record.verdict) for record in records]
    if faults := _faults("step time", verdicts):
        return f"The simulated times cannot be trusted. {faults}"

    gains = overlap_gains(records)
    if not gains:
        return NOT_MEASURED
    if all(gain.hidden_share >= 1 - NEGLIGIBLE_SHARE for gain in gains):
        conclusion = "Yes"
    elif all(gain.hidden_share <= NEGLIGIBLE_SHARE for gain in gains):
        conclusion = "No"
    else:
        conclusion = "Partly"

    amounts = []
    for model in dict.fromkeys(gain.best.model for gain in gains):
        shares = sorted(gain.hidden_share for gain in gains if gain.best.model == model)
        ends = dict.fromkeys(f"{share:.0%}" for share in shares)
        amounts.append(f"{' to '.join(ends)} for {model}")
    hidden = ", and ".join(amounts)
    return (
        f"{conclusion}. Of the simulated time for communication, the best schedules hide {hidden}."
    )


def about_bounds(bounds: Sequence[BoundRecord]) -> str:
    """Answer whether runs stay within the bounds that the prover derives."""
    if objection := _objection("algorithm", [(bound.rule, bound.verdict) for bound in bounds]):
        return objection

    where = " in the simulator" if all(bound.backend == "simulator" for bound in bounds) else ""
    total = count(len(bounds), "algorithm")
    answer = f"Yes, for {len(bounds)} of {total}{where}, up to sampling error."
    if ratios := [bound.looseness for bound in bounds if bound.looseness]:
        answer += (
            f" At the last step, the bounds are {min(ratios):.1f} to {max(ratios):.1f} times the "
            "measured values."
        )
    return answer


def _objection(noun: str, verdicts: Sequence[tuple[str, str]]) -> str:
    """Return the answer if it cannot be yes, given the name and verdict of each thing checked."""
    if not verdicts:
        return NOT_MEASURED
    faults = _faults(noun, verdicts)
    if _names_with("FAILS", verdicts):
        return f"No. {faults}"
    return f"Undecided. {faults}" if faults else ""


def _faults(noun: str, verdicts: Sequence[tuple[str, str]]) -> str:
    """Return sentences that name whatever fails or is undecided; empty if nothing does."""
    sentences = []
    total = count(len(verdicts), noun)
    for verdict, verb in ("FAILS", "fails"), ("UNDECIDED", "is undecided"):
        if names := _names_with(verdict, verdicts):
            sentences.append(f"A check {verb} for {len(names)} of {total}: {'; '.join(names)}.")
    return " ".join(sentences)


def _names_with(wanted: str, verdicts: Iterable[tuple[str, str]]) -> list[str]:
    return [name for name, verdict in verdicts if verdict == wanted]
