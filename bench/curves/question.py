"""Do the loss curves follow theory? The answer, and where its records are stored and shown."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from bench.curves import background, details, section, slide
from bench.harness.answers import objection_to
from bench.output.numbers import count
from bench.output.ownership import json_keys
from bench.output.schema import RowRecord
from bench.question import Question
from bench.report.results import read_records


class RowVerdict(NamedTuple):
    """The fields of a row in table.json on which the answer about curves depends."""

    problem: str
    name: str
    verdict: str
    evidence: str


def answer(rows: Sequence[RowVerdict]) -> str:
    """Answer whether the loss curves follow theory."""
    verdicts = [(f"{row.name} on {row.problem}", row.verdict) for row in rows]
    if objection := objection_to("row", verdicts):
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


def _read(folder: Path) -> list[RowVerdict]:
    rows = read_records(RowRecord, folder / "table.json")
    return [
        RowVerdict(one.problem, one.name, one.verdict, one.evidence) for one in rows if one.verdict
    ]


QUESTION = Question(
    text="Do the loss curves follow theory?",
    noun="row",
    files={
        "table.json": json_keys("problem variant servers gap_low bytes_formula"),
        "curves.json": json_keys("variant problem chosen clock"),
        "plots.json": json_keys("problem name series"),
    },
    read=_read,
    answer=answer,
    verdicts=lambda rows: [(row.verdict, row.evidence) for row in rows],
    link=("problem-", "Curves from MPI and NumPy"),
    sections=section.sections,
    details=details.sections,
    background=background.sections,
    introduction=section.introduction,
    slides=slide.slides,
)
