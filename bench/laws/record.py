"""The stored form of a scaling law."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from bench.output.schema import Numbers, Plot


@dataclass(frozen=True)
class LawRecord:
    """An entry of laws.json: a scaling law, that is, a formula with a predicted exponent.

    `predicted` and `measured` are exponents, and [low, high] is the interval of the measured one.
    `ratios` has the measured value over the formula's at each point. `term` is the part of
    `theorem` that the formula explains.
    """

    law: str
    verdict: str
    predicted: float
    measured: float | None = None
    low: float | None = None
    high: float | None = None
    relation: str = "="
    ratios: Numbers = field(default_factory=list)
    reason: str = ""
    problem: str = ""
    formula: str = ""
    theorem: str = ""
    term: str = ""
    series: Sequence[Plot] = field(default_factory=list)
