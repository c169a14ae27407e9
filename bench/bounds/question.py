"""Do runs meet the derived bounds? The answer, and where its records are stored and shown."""

from collections.abc import Sequence

from bench.bounds.record import BoundRecord
from bench.bounds.section import sections
from bench.harness.answers import objection_to
from bench.output.numbers import count
from bench.output.ownership import json_keys
from bench.question import Question
from bench.report.results import read_records


def answer(bounds: Sequence[BoundRecord]) -> str:
    """Answer whether runs stay within the bounds that the prover derives."""
    if objection := objection_to("algorithm", [(bound.rule, bound.verdict) for bound in bounds]):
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


QUESTION = Question(
    text="Do runs meet the bounds that a program derives from each update rule?",
    noun="bound",
    files={"bounds.json": json_keys("rule verdict isolated")},
    read=lambda folder: read_records(BoundRecord, folder / "bounds.json"),
    answer=answer,
    verdicts=lambda bounds: [(bound.verdict, "proved bound") for bound in bounds],
    link=("bounds", "Runs beside their bounds"),
    sections=sections,
)
