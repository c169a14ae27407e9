"""Are the proved rates attained? The answer, and where its records are stored and shown."""

from collections.abc import Sequence
from itertools import chain
from pathlib import Path

from bench.harness.answers import objection_to
from bench.output.numbers import count
from bench.output.ownership import json_keys
from bench.output.schema import ExponentRecord, by_method
from bench.question import Question
from bench.rates import table
from bench.rates.section import sections, slides
from bench.report.results import read_records

FILES = ("rates.json", "convex_rates.json")


def answer(exponents: Sequence[ExponentRecord]) -> str:
    """Answer whether the proved rates are attained."""
    rows = by_method(exponents)
    verdicts = [
        (method, table.row_verdict(row))
        for method, row in rows.items()
        if table.measured_verdicts(row)
    ]
    if objection := objection_to("method", verdicts):
        return objection

    is_complete = all(record.verdict not in table.NOT_COUNTED for record in exponents)
    cells = {(record.method, record.losses) for record in exponents}
    subject = "the library's error" if table.is_from_library(exponents) else "the error in NumPy"
    sentences = ["Yes." if is_complete else "Yes, as far as measured."]
    finding = "falls at least as fast as proved"
    if table.has_cell_bounds(exponents):
        finding = f"stays below the bound, and {finding},"
    sentences.append(f"On hard functions, {subject} {finding} in {count(len(cells), 'cell')}.")

    better = [record for record in exponents if record.faster_than_theorem]
    if own := {(record.method, record.losses) for record in better if record.variable != "n"}:
        sentences.append(f"It beats the proved order in {len(own)} of them.")
    if methods := dict.fromkeys(record.method for record in better if record.variable == "n"):
        sentences.append(f"Added workers help more than proved for: {'; '.join(methods)}.")
    return " ".join(sentences)


def _read(folder: Path) -> list[ExponentRecord]:
    lists = (read_records(ExponentRecord, folder / name) for name in FILES)
    return [*chain.from_iterable(lists)]


def _verdicts(records: Sequence[ExponentRecord]) -> list[tuple[str, str]]:
    return [(verdict, "exponent") for verdict in table.measured_verdicts(records)]


QUESTION = Question(
    text="Are the proved rates attained?",
    noun="exponent",
    files=dict.fromkeys(FILES, json_keys("method theorem term variable predicted")),
    read=_read,
    answer=answer,
    verdicts=_verdicts,
    link=("rates", "Measured exponents"),
    sections=sections,
    slides=slides,
)
