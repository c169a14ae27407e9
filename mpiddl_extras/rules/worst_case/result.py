"""The worst quadratics that were found, as a value and in words."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf, isnan, nan
from typing import Any, NamedTuple

import numpy as np

from theory.curves.algorithm import Array
lazy from theory.common.tables import table_row

LABELS = {
    "rate": "contraction factor",
    "noise_floor": "noise floor / sigma²",
    "bias": "bias / zeta²",
}
SEPARATE_BOUNDS = (
    "each proved value below is the best of several bounds; they need not hold together:"
)
LABEL_WIDTH = max(map(len, LABELS.values()))
NUMBER_WIDTH = 9  # with room for an exponent
MAX_LISTED = 8  # workers whose numbers are printed one by one


class Quadratics(NamedTuple):
    """Worker i has the loss curvatures[i] x² / 2 + slopes[i] x, and noise of variances[i].

    The arrays have the shape (n,). The optimum is 0. A compressor may need `dimension` copies of
    the parameter, or a multiple of that.
    """

    curvatures: Array
    slopes: Array
    variances: Array
    dimension: int = 1

    def __str__(self) -> str:
        return (
            f"h: {_of_workers(self.curvatures)}; b: {_of_workers(self.slopes)}; "
            f"noise variance: {_of_workers(self.variances)}"
        )


@dataclass(frozen=True, repr=False)
class WorstCase:
    """The largest `rate`, `noise_floor` and `bias` that were found; NaN where nothing was.

    `problems` has, under these three names, a problem on which the rule attains the value. The
    floors are factors of sigma² and zeta². If the rule `diverges`, they are infinite, and the
    problem of the rate is the counterexample. `not_searched` has sentences on the search's limits.

    For a rule with stale reads, `delays` has under the same names those that all workers repeat.
    """

    rate: float = nan
    noise_floor: float = nan
    bias: float = nan
    problems: dict[str, Any] = field(default_factory=dict)  # of mpiddl, which theory does not know
    not_searched: tuple[str, ...] = ()
    quadratics: dict[str, Quadratics] = field(default_factory=dict)  # the problems as arrays
    _blown_up_after: float = inf  # rounds
    delays: dict[str, tuple[int, ...]] = field(default_factory=dict)

    @property
    def diverges(self) -> bool:
        """Whether a counterexample was found. False does not mean that the rule converges."""
        return self._blown_up_after < inf

    def lines(self, proved: Mapping[str, float] | None = None) -> list[str]:
        """Return the attained values, beside those that are `proved`."""
        if self.diverges:
            return self._counterexample()
        attained = {name: getattr(self, name) for name in self.quadratics}
        columns = {"proved": proved, "attained": attained} if proved else {"attained": attained}
        widths = [LABEL_WIDTH] + [NUMBER_WIDTH] * len(columns)
        header = table_row(["", *columns], widths, "on quadratics with the curvatures")
        lines = [header] if attained else []
        if attained and proved:
            lines.insert(0, SEPARATE_BOUNDS)
        for name, quadratics in self.quadratics.items():
            cells = [LABELS[name], *(_number(values[name], name) for values in columns.values())]
            lines.append(table_row(cells, widths, _of_workers(quadratics.curvatures)))
            if name in self.delays:
                lines[-1] += f", and {delays_text(self.delays[name])}"
        return [*lines, *(f"not searched: {text}" for text in self.not_searched)]

    def _counterexample(self) -> list[str]:
        """Return the lines that describe the problem on which the rule diverges."""
        curvatures, slopes, _, dimension = self.quadratics["rate"]
        parameters = "one parameter" if dimension == 1 else f"each of {dimension} parameters"
        loss = "h_i x² / 2 + b_i x" if slopes.any() else "h_i x² / 2"
        lines = [
            f"diverges: worker i has the loss {loss} in {parameters}, and exact gradients",
            f"h: {_of_workers(curvatures)}",
        ]
        if slopes.any():
            lines.append(f"b: {_of_workers(slopes)}")
        if self.delays:
            lines.append(f"all workers have {delays_text(self.delays['rate'])}")

        lines.append(
            f"the expected squared error grows by the factor {_number(self.rate, 'rate')} per "
            f"round; it is over a million times the initial one after {self._blown_up_after:,.0f} "
            "rounds"
        )
        return lines

    def __repr__(self) -> str:
        return "\n".join(self.lines()) or "no worst case is known"


def delays_text(delays: tuple[int, ...]) -> str:
    """Return a period of delays in words."""
    if len(set(delays)) == 1:
        return f"the constant delay {delays[0]}"
    return f"the repeated delays {', '.join(map(str, delays))}"


def _number(value: float, name: str) -> str:
    """Format a value; a rate near 1 keeps three digits of its distance from 1."""
    if isnan(value):
        return "-"
    if name != "rate":
        return f"{value:.3g}"
    leading_nines = int(-np.log10(abs(1 - value))) if 1e-12 < abs(1 - value) < 1 else 0
    return f"{value:.{max(6, leading_nines + 3)}g}"


def _of_workers(numbers: Array) -> str:
    """Return one number for each worker, with runs of equal ones joined if they are many."""
    firsts = np.flatnonzero(np.diff(numbers, prepend=nan))
    if len(firsts) == 1:
        return f"{numbers[0]:.7g} on all workers"
    if len(numbers) <= MAX_LISTED:
        return ", ".join(f"{number:.7g}" for number in numbers)
    counts = np.diff(firsts, append=len(numbers))
    runs = [f"{numbers[first]:.7g} on {count}" for first, count in zip(firsts, counts, strict=True)]
    if len(runs) > MAX_LISTED:
        return f"from {numbers.min():.7g} to {numbers.max():.7g}, as in worst_case.problems"
    return f"{', then '.join(runs)} of the workers"
