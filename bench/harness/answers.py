"""The parts of an answer that all questions share.

An answer is computed from a question's records. It starts with "Yes" only if all their checks hold,
and otherwise names those that do not.
"""

from collections.abc import Iterable, Sequence

from bench.output.numbers import count

NOT_MEASURED = "Not measured in this run."


def objection_to(noun: str, verdicts: Sequence[tuple[str, str]]) -> str:
    """Return the answer if it cannot be yes, given the name and verdict of each thing checked."""
    if not verdicts:
        return NOT_MEASURED
    faults = faults_of(noun, verdicts)
    if _names_with("FAILS", verdicts):
        return f"No. {faults}"
    return f"Undecided. {faults}" if faults else ""


def faults_of(noun: str, verdicts: Sequence[tuple[str, str]]) -> str:
    """Return sentences that name whatever fails or is undecided; empty if nothing does."""
    sentences = []
    total = count(len(verdicts), noun)
    for verdict, verb in ("FAILS", "fails"), ("UNDECIDED", "is undecided"):
        if names := _names_with(verdict, verdicts):
            sentences.append(f"A check {verb} for {len(names)} of {total}: {'; '.join(names)}.")
    return " ".join(sentences)


def _names_with(wanted: str, verdicts: Iterable[tuple[str, str]]) -> list[str]:
    return [name for name, verdict in verdicts if verdict == wanted]
