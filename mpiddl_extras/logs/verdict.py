"""The outcome of `check`, against a theorem or a baseline."""

from enum import Enum
from typing import NamedTuple


class Verdict(Enum):
    """The outcome; the value is the exit status."""

    HOLDS = 0
    FAILS = 1
    UNDECIDED = 3


class Finding(NamedTuple):
    """A verdict, its reason, and what would decide or change it."""

    verdict: Verdict
    reason: str
    advice: str = ""
