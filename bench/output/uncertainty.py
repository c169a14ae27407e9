"""Which errors in a table of variants are too uncertain to be compared as they are printed."""

from collections.abc import Mapping

from theory.common.statistics import Estimate

COVERAGE = 0.95  # of the confidence interval of a row's final gap
MAX_HALF_WIDTH = 0.075  # of a precise error's 95 % interval, relative; the runs aim at 0.05
ROUGH_MARK = "~"  # before a rough error, and before the time and bytes that follow from it


def is_rough(gap: Estimate) -> bool:
    """Return whether a final gap is uncertain by more than a few per cent."""
    return gap.high - gap.value > MAX_HALF_WIDTH * abs(gap.value)


def marked(text: str, gap: Estimate) -> str:
    """Return a number of a row as text, with a mark if the row's `gap` is rough."""
    return ROUGH_MARK + text if is_rough(gap) and text[0].isdigit() else text


def ties(gap: Estimate, others: Mapping[str, Estimate]) -> list[str]:
    """Return the names of the gaps whose intervals overlap with this one's, if either is rough."""
    return [
        name
        for name, other in others.items()
        if (is_rough(gap) or is_rough(other)) and gap.low <= other.high and other.low <= gap.high
    ]
