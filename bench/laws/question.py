"""Do runs follow the scaling laws? The answer, and where its records are stored and shown."""

from collections.abc import Iterable, Sequence

from bench.harness.answers import objection_to
from bench.laws.record import LawRecord
from bench.laws.section import sections
from bench.output.ownership import json_keys
from bench.question import Question
from bench.report.results import read_records

NOISE_LAW = "linear speed-up"
DRIFT_CAUSES = {  # by the name of any other law
    "period": "the period",
    "spectral gap": "a poor graph",
    "delay": "the delay",
    "top-k density": "top-k",
}


def answer(laws: Sequence[LawRecord]) -> str:
    """Answer whether noise and drift scale as predicted."""
    verdicts = [(f"{law.law} on {law.problem}", law.verdict) for law in laws]
    if objection := objection_to("law", verdicts):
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


QUESTION = Question(
    text="Do gradient noise and the drift between workers scale as predicted?",
    noun="law",
    files={"laws.json": json_keys("law verdict predicted")},
    read=lambda folder: read_records(LawRecord, folder / "laws.json"),
    answer=answer,
    verdicts=lambda laws: [(law.verdict, "law") for law in laws],
    link=("laws-", "Laws under MPI"),
    sections=sections,
)
