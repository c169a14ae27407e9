"""The test of a bound on the last iterate that holds for every mu.

Write the Lyapunov function of `descent` as V = a error + U, with a number a > 0. Its inequalities
`step` and `end` are asked to hold with more to spare:

    step     E V(next state) + measure + decay U  <= V(state) + c
    end      0                                    <= U(state)

One assumption on the mean loss f gives measure >= growth mu error, at the centre z:

    assumption              error          measure          growth
    mu-strongly convex      |z - x*|²      f(z) - f*        1/2
    Polyak-Lojasiewicz      f(z) - f*      |grad f(z)|²     2

Let rho = growth mu / a. If rho <= decay <= 1, then measure + decay U >= rho V. So each round
multiplies V by 1 - rho and adds c. Since a error <= V,

    E error_t <= (1 - rho)^t V(first state) / a + c / (growth mu).

No inequality contains mu, so one certificate serves all its values. A smaller step size s limit
stands for the losses s f, as in `levels`. They have the constant s mu, so rho is proportional to
the step size.

The weight a must be the same at all levels. rho <= decay is the printed limit of mu lr. That limit
and the factor of rho are rounded down.
"""

from fractions import Fraction

from mpiddl_extras.rules.checker.algorithm import Algorithm, State
from mpiddl_extras.rules.checker.descent import Descent
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.facts import Assumptions
from mpiddl_extras.rules.checker.forms import (
    MEAN,
    NUMBER,
    QuadraticForm,
    Unknown,
    VectorForm,
    square,
)
from mpiddl_extras.rules.checker.levels import DescentBound, DescentClaim, DescentConditions
from mpiddl_extras.rules.checker.lyapunov import Template
from mpiddl_extras.rules.checker.smooth import AroundCentre

ABOVE_MINIMUM = Unknown(NUMBER, 0)  # the only unknown that depends on f*; see `AroundCentre.gap`


class _MeasuredAtCentre(Descent):
    """The statements of `descent`, with the measures of the table above."""

    def _measure(self, state: State, known: AroundCentre) -> QuadraticForm:
        z = self._centre_of(state)
        if self._assumptions.is_convex:
            return known.gap(z)
        return square(known.gradient(z).part(MEAN))


class LastIterateConditions(DescentConditions):
    """What a certificate with this `decay` must meet."""

    def __init__(
        self,
        algorithm: Algorithm,
        assumptions: Assumptions,
        template: Template,
        centre: VectorForm,
        decay: Fraction,
    ) -> None:
        if not 0 < decay <= 1:
            raise RejectedError("its decay is not above 0 and at most 1")
        self.decay = decay
        self._growth = Fraction(1, 2) if assumptions.is_convex else Fraction(2)
        self._error_term = -1 if assumptions.is_convex else 0  # its place among the terms of V
        super().__init__(algorithm, assumptions, template, centre)

    def _statements(self, template: Template, centre: VectorForm) -> Descent:
        descent = _MeasuredAtCentre(self.algorithm, self.assumptions, template, centre)
        terms_of_u = list(descent.end.larger)
        terms_of_u[self._error_term] = QuadraticForm()

        # step: V - E V(next state) - decay U >= measure - c.
        pairs = zip(descent.step.larger, terms_of_u, strict=True)
        falls = [fall - term * self.decay for fall, term in pairs]
        descent.step = descent.step._replace(larger=falls)

        # end: U >= 0, with no constant. Unless U has the term f(z) - f*, facts on f* cannot help.
        facts = [fact for fact in descent.end.facts if not fact.constant]
        if not self.assumptions.is_convex:
            facts = [fact for fact in facts if ABOVE_MINIMUM not in fact.form.unknowns()]
        descent.end = descent.end._replace(larger=terms_of_u, facts=facts)
        return descent

    def check(self, claim: DescentClaim) -> DescentBound:
        """Return the bound on the error after t rounds, or raise RejectedError.

        It holds if rho = `speed` mu lr is at most `decay`. A summand that comes from the start is
        multiplied by (1 - rho)^t, and any other is divided by mu.
        """
        of_measure = super().check(claim)
        speed = self.speed(claim)

        # `levels` has divided by the measure's power of s, which is one more than the error's.
        # So the start gains the factor s / a = lr speed / growth. In the floor, the s of s mu
        # makes up for it.
        bound = {}
        for summand, polynomial in of_measure.items():
            if summand.is_from_start:
                times_lr = summand._replace(power=summand.power + 1)
                bound[times_lr] = polynomial * (speed / self._growth)
            else:
                bound[summand] = polynomial * (1 / self._growth)
        return bound

    def speed(self, claim: DescentClaim) -> Fraction:
        """Return rho / (mu lr) = growth / (a limit), for a claim that passes the check."""
        a, *others = {level.lyapunov[self._error_term] for level in claim.levels}
        if others or a <= 0:
            raise RejectedError("its error needs the same positive weight at all levels")
        return self._growth / (a * self.algorithm.lr)
