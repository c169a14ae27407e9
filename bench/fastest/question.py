"""Which method is fastest? The answer, and where its records are stored and shown."""

from collections.abc import Sequence

from bench.fastest import table
from bench.fastest.record import SpeedupRecord
from bench.fastest.section import sections
from bench.harness.answers import NOT_MEASURED, faults_of
from bench.output.ownership import json_keys
from bench.question import Question
from bench.report.results import read_records

PLAIN_NAMES = {  # of the rows and columns of speed-ups whose titles need their table
    "Signs": "One-bit compression",
    "nothing slow": "fast links and equal workers",
}


def answer(speedups: Sequence[SpeedupRecord]) -> str:
    """Answer which method is fastest."""
    if not speedups:
        return NOT_MEASURED
    checked = [record for record in speedups if record.verdict]
    verdicts = [(f"{record.method} with {record.cluster}", record.verdict) for record in checked]
    if faults := faults_of("round time", verdicts):
        return f"The simulated times cannot be trusted. {faults}"

    if max(len(record.speedups) for record in speedups) == 1:
        return "Undecided, since one seed cannot tell a winner from luck."

    winners = {record.cluster: record.method for record in speedups if record.standing == "wins"}
    open_clusters = [name for name in table.clusters(speedups) if name not in winners]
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


def _verdicts(records: Sequence[SpeedupRecord]) -> list[tuple[str, str]]:
    return [(record.verdict, "round time") for record in records if record.verdict]


QUESTION = Question(
    text="Which method is fastest?",
    noun="round time",
    files={"fastest.json": json_keys("method variant cluster speedups")},
    read=lambda folder: read_records(SpeedupRecord, folder / "fastest.json"),
    answer=answer,
    verdicts=_verdicts,
    link=("fastest", "Speed-ups in the simulator"),
    sections=sections,
)
