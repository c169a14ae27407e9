"""What a certificate proves about the last iterate. Every number comes from the checker.

`checker.last_iterate` writes the Lyapunov function as a multiple of the error plus a rest U. The
*decay*, in (0, 1], is the share of U that the inequality of a step has to spare. It limits the
contraction that is proved: a round has the factor 1 - rho, for rho = speed mu lr <= decay.
PL is the Polyak-Lojasiewicz condition, |grad f|² >= 2 mu (f - f*).

The tuned step size has rho >= 2 log T / T, so the first term of the bound is O(1 / T²). A term of
the floor with the k-th power of the step size is O((log T / T)^k).
"""

from fractions import Fraction
from typing import NamedTuple

from mpiddl_extras.rules.checker.factors import exact
from mpiddl_extras.rules.checker.last_iterate import LastIterateConditions
from mpiddl_extras.rules.checker.levels import DescentBound, DescentClaim, Polynomial
from mpiddl_extras.rules.prover.descent.plan import Plan
from mpiddl_extras.rules.prover.descent.theorem import DescentQuestion, RoundedBound
from mpiddl_extras.rules.prover.theorem import round_down, round_up

NEGLIGIBLE = 0.002  # of a polynomial's first term; the solver's margins leave such terms


class LastIterateCertificate(NamedTuple):
    """The evidence for one `bound`, and the `decay` with which it passes the check."""

    decay: Fraction
    bound: DescentClaim


class LastIterateQuestion(DescentQuestion):
    """A question about convex losses whose mean is strongly convex, or others whose mean is PL."""

    def __init__(self, base: DescentQuestion, decay: Fraction) -> None:
        super().__init__(base.rule, base.n, base.assumptions)
        self.planned = base.planned  # a plan does not depend on the decay
        self.decay = decay

    def _make_conditions(self, step_size: float) -> tuple[LastIterateConditions, Plan]:
        algorithm, plan = self.planned(step_size)
        conditions = LastIterateConditions(
            algorithm, self.assumptions, plan.template, plan.z.weights, self.decay
        )
        return conditions, plan

    def _check(self, claim: DescentClaim) -> DescentBound:
        limit = exact(claim.step_size) * self.assumptions.L
        bound = super()._check(claim)
        return {summand: _shortened(polynomial, limit) for summand, polynomial in bound.items()}


def _shortened(polynomial: Polynomial, limit: Fraction) -> Polynomial:
    """Return an upper bound on 0 <= x <= limit, whose first term has absorbed the negligible ones.

    The factors are positive, and x^k <= limit^(k - lowest) x^lowest.
    """
    lowest = min(polynomial)
    shorter = Polynomial()
    for power, factor in polynomial.items():
        at_limit = factor * limit ** (power - lowest)
        if at_limit / polynomial[lowest] < NEGLIGIBLE:
            shorter.add(lowest, at_limit)
        else:
            shorter.add(power, factor)
    return shorter


class LastIterateBound(RoundedBound):
    """E error_t <= (1 - `speed` mu lr)^t start + floor / mu, if mu lr <= `max_mu_lr`.

    The claim is checked first. The start and the floor are the two kinds of `summands`.
    """

    def __init__(self, question: LastIterateQuestion, claim: DescentClaim) -> None:
        super().__init__(question, claim)
        self.certificate = LastIterateCertificate(question.decay, claim)
        self.step_sizes = (0.0 if self.covers_smaller_steps else self.step_size), self.step_size

        # A lower speed and a lower limit both claim less.
        assert isinstance(self._conditions, LastIterateConditions)
        speed = self._conditions.speed(claim)
        self.speed = round_down(speed)
        self.max_mu_lr = round_down(question.decay / speed)

    @property
    def tuning(self) -> float:
        """A number c such that (1 - speed mu lr)^T <= 1 / T² at lr = c log T / (mu T)."""
        return round_up(2 / Fraction(str(self.speed)))
