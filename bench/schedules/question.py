"""Does overlap hide communication? The answer, and where its records are stored and shown."""

from collections.abc import Sequence

from bench.harness.answers import NOT_MEASURED, faults_of
from bench.output.ownership import json_keys
from bench.question import Question
from bench.report.results import read_records
from bench.schedules.section import sections
from bench.schedules.table import ScheduleRecord, overlap_gains

NEGLIGIBLE_SHARE = 0.1  # of the time for communication; twice the tolerance of a step time


def answer(records: Sequence[ScheduleRecord]) -> str:
    """Answer whether overlap hides communication."""
    verdicts = [(f"{record.method} on {record.model}", record.verdict) for record in records]
    if faults := faults_of("step time", verdicts):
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


def _verdicts(records: Sequence[ScheduleRecord]) -> list[tuple[str, str]]:
    return [(record.verdict, "step time") for record in records]


QUESTION = Question(
    text="Does overlap hide communication?",
    noun="step time",
    files={"schedules.json": json_keys("model method predicted intensity")},
    read=lambda folder: read_records(ScheduleRecord, folder / "schedules.json"),
    answer=answer,
    verdicts=_verdicts,
    link=("seven-methods", "Timelines from the simulator"),
    sections=sections,
)
