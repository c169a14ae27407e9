"""Hold a theorem against the exact behaviour of its algorithm on quadratics.

The theorem's step sizes must be stable. As T grows, what remains of its bound must not be below the
exact error, for noise and for heterogeneity separately. The same holds for its bound on the
perturbation, which is at least the workers' drift from their mean.
"""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import product

import sympy as sp

from mpiddl_extras.rules.formulas.model import Model
from mpiddl_extras.rules.formulas.moments import Moments
from mpiddl_extras.rules.formulas.stability import search_limit
from mpiddl_extras.rules.formulas.symbols import Point, c, gap, h, lr, n, omega, sigma, zeta
from theory.common import choices
from theory.statement import Assumption, Measure
from theory.theorem import Theorem

beta, period = sp.symbols("beta period")
GRID = {
    h: ("3/2",),
    n: ("2", "16"),
    period: ("2", "7"),
    beta: ("1/10", "9/10"),
    gap: ("1/20", "2/3", "13/10"),
    omega: ("1/2", "8"),
}
STEP_SHARES = 1e-6, 0.1, 0.5, 0.99  # of the theorem's largest step size
STEPS = 14 * 10**14  # T: a multiple of the periods, after which the start is forgotten
CURVATURE_SPREAD = 0.1  # relative, where a theorem allows unequal curvatures
BISECTIONS = 50
TOLERANCE = 1e-5  # relative; many bounds are attained
STEP_SIZE = "step size"


@dataclass(frozen=True)
class Comparison:
    """For each part of a theorem, its slack at every point: a factor that must be at least 1."""

    theorem: Theorem
    slack: dict[str, list[float]]

    @property
    def failures(self) -> list[str]:
        """Descriptions of the parts that are false on a quadratic."""
        if not self.slack:
            return ["its conditions hold at no point that was tried"]

        failures = []
        for part, factors in self.slack.items():
            least = min(factors)
            if least >= 1 - TOLERANCE:
                continue
            if part == STEP_SIZE:
                failures.append(f"it allows {1 / least:.4g} times the largest stable step size")
            else:
                failures.append(f"its bound on the {part} is {least:.4g} times the exact value")
        return failures


def compare(model: Model, theorem: Theorem) -> Comparison:
    """Compare a theorem with the survey's rule that it is about, at all points of GRID."""
    slack = defaultdict(list)
    for values in product(*(GRID[symbol] for symbol in model.point)):
        point = dict(zip(model.point, map(sp.Rational, values), strict=True))
        largest = _largest_step(theorem, point)
        if not largest:
            continue

        slack[STEP_SIZE].append(search_limit(model.round(point), point) / largest)
        if slack[STEP_SIZE][-1] < 1 - TOLERANCE or theorem.measure.quantity == "GROWTH":
            continue

        # Only at small steps is G^2 = sigma^2 + zeta^2, and a virtual model as good as the model.
        shares = STEP_SHARES[:1] if Assumption.SECOND_MOMENT in theorem.assumes else STEP_SHARES
        for share in shares:
            step = sp.Rational(f"{share * largest:.3g}")
            for part, bound, exact in _errors(model, theorem, point | {lr: step}):
                if exact:
                    slack[part].append(bound / exact)
    return Comparison(theorem, dict(slack))


def _errors(model: Model, theorem: Theorem, point: Point) -> Iterator[tuple[str, float, float]]:
    """Yield the name, the bound and the exact value of each error that the theorem covers."""
    moments = Moments.exact(model.round(point), point)
    floor, consensus, drift, offset = map(
        moments.final, ("noise_floor", "consensus_error", "drift", "offset")
    )

    # With e = (x - x*)^2, a quadratic has f - f* = h e / 2 and |grad f|^2 = h^2 e.
    curvature = float(point[h])
    per_distance = {"DIST": 1, "GAP": curvature / 2, "GRADSQ": curvature**2}

    sources = {}
    if Assumption.VARIANCE in theorem.assumes:
        sources["noise"] = sigma**2
    if Assumption.IDENTICAL_OBJECTIVES not in theorem.assumes:
        sources["heterogeneity"] = zeta**2

    for name, source in sources.items():
        constants = _constants(theorem, point, source)
        distance = 2 / curvature * floor.get(source, 0)
        if source == zeta**2:  # half of the workers have the larger curvature and b_i = zeta
            distance += (offset.get(c, 0) * _spread(theorem) * curvature) ** 2
        if theorem.measure is Measure.DIST_X:
            distance += consensus.get(source, 0)

        exact = distance * per_distance[theorem.measure.quantity]
        yield f"error from {name}", theorem.at(**constants), exact
        if theorem.perturbation is not None:
            yield f"drift from {name}", theorem.perturbation_at(**constants), drift.get(source, 0)


def _spread(theorem: Theorem) -> float:
    """Return how much the curvatures differ. The noise terms are exact only if they are equal."""
    is_allowed = Assumption.HETEROGENEITY_AT_MINIMUM in theorem.assumes
    return CURVATURE_SPREAD if is_allowed and Assumption.VARIANCE not in theorem.assumes else 0.0


def _constants(theorem: Theorem, point: Point, source: sp.Expr = None) -> dict[str, float]:
    """Return the theorem's constants for a start at the optimum, with one `source` of size 1."""
    values = defaultdict(float, {symbol: float(value) for symbol, value in point.items()})
    noise = float(source == sigma**2)
    if Assumption.DELAYS in theorem.assumes:  # its one gradient is the mean of the workers'
        noise /= values[n]

    return {
        "gam": values[lr],
        "L": values[h] * (1 + _spread(theorem)),
        "mu": values[h] * (1 - _spread(theorem)),
        "n": int(values[n]),
        "H": int(values[period]) or 1,
        "T": STEPS,
        "lam": abs(1 - values[gap]),
        choices.NEGATIVE_EIGENVALUE: max(0, values[gap] - 1),
        "omega": values[omega],
        "sigma2": noise,
        "G2": 1,
        **dict.fromkeys(("zeta2", choices.ZETA2_STAR), float(source == zeta**2)),
        **dict.fromkeys(("mom", choices.CONSENSUS_STEP), values[beta]),
        **dict.fromkeys(("tau", "taumax", "tauavg", "tauC"), 1),  # the delay of Pipe-SGD
        **dict.fromkeys(("Delta", "R2"), 0),
    }


def _largest_step(theorem: Theorem, point: Point) -> float:
    """Return the largest step size that the theorem allows, up to far beyond any stable one."""
    low = 0.0
    high = 100 / float(point[h])
    for _ in range(BISECTIONS):
        middle = (low + high) / 2
        if theorem.violated_conditions(**_constants(theorem, point | {lr: middle})):
            high = middle
        else:
            low = middle
    return low
