"""The powers in which the measured errors are known to be better than their theorem.

Any other power that is better than proved fails, as a worse one does. The runs of a listed one are
checked against the power that they should attain.
"""

from typing import NamedTuple

from bench.output.schema import CONVEX, LEADING, NONCONVEX, STRONGLY_CONVEX
from theory.rates.methods import TABLE_OF_RATES


class BetterPower(NamedTuple):
    """A variable of an added term whose power in the runs is `attained`, and not `proved`."""

    rows: tuple[str, ...]
    losses: str
    variable: str
    proved: float
    attained: float
    reason: str


FEEDBACK_ROWS = ("Error feedback", "Local error feedback")
INDEPENDENT_RESIDUALS = (
    "the added term falls with n, because random-k's errors partly cancel between workers. The "
    "theorems allow any compressor"
)
LAG_ROWS = tuple(name for name, row in TABLE_OF_RATES.items() if "K" in row.letters)
LAG_GROWS = "with more workers, K and so the bound rise, but the measured error hardly does"
FEW_STALE_GRADIENTS = (
    "the convex bounds grow with s, but these errors do not. Only the first gradient of a "
    "worker's turn is stale"
)

# The mean of n independent residuals has 1 / n of their variance. The added term is the cube root
# of that variance, and on strongly convex losses proportional to it.
BETTER_POWERS = (
    BetterPower(FEEDBACK_ROWS, NONCONVEX, "n", 0, -1 / 3, INDEPENDENT_RESIDUALS),
    BetterPower(FEEDBACK_ROWS, CONVEX, "n", 0, -1 / 3, INDEPENDENT_RESIDUALS),
    BetterPower(FEEDBACK_ROWS, STRONGLY_CONVEX, "n", 0, -1, INDEPENDENT_RESIDUALS),
    BetterPower(("ASP, IID data",), CONVEX, "s", 1 / 2, 0, FEW_STALE_GRADIENTS),
    BetterPower(("ASP, IID data",), STRONGLY_CONVEX, "s", 1, 0, FEW_STALE_GRADIENTS),
    BetterPower(LAG_ROWS, NONCONVEX, "n", 0, 0, LAG_GROWS),
    BetterPower(LAG_ROWS, CONVEX, "n", 0, 0, LAG_GROWS),
    BetterPower(LAG_ROWS, STRONGLY_CONVEX, "n", 0, 0, LAG_GROWS),
)


def listed_as_better(row: str, losses: str, term: str, variable: str) -> BetterPower | None:
    """Return the entry of BETTER_POWERS for one exponent, if there is one."""
    if term == LEADING:
        return None
    matches = (
        entry
        for entry in BETTER_POWERS
        if row in entry.rows and (entry.losses, entry.variable) == (losses, variable)
    )
    return next(matches, None)
