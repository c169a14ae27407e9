"""The three inequalities of a Lyapunov function V on nonconvex and on convex losses.

    start    V(first state)                <= constants
    step     E V(next state) + measure     <= V(state) + constants
    end      0                             <= V(state)

Summed over T rounds, the measure is at most the constants of the start, plus T times those of a
step. It is |grad f(mean x)|² on nonconvex losses, and f(z) - f* on convex ones.

The *centre* z is a combination of the means of the state's names. It must start at x0, and a good
one moves by plain gradient steps. The terms of V are f(z) - f*, those of the template as seen from
z, and last, on convex losses, |z - x*|². There x* is the origin, as `algorithm` allows.

A *name* is a vector of the rule's state, such as x or a momentum. `smooth` defines b, u and D, and
`lyapunov` the template. `levels` explains the factor s of the sharper facts.
"""

from fractions import Fraction
from typing import NamedTuple

from mpiddl.rules.runtime.program import Key
from theory.rules.checker.algorithm import X0, Algorithm, State
from theory.rules.checker.errors import RejectedError
from theory.rules.checker.facts import RADIUS, Assumptions, Fact
from theory.rules.checker.forms import MEAN, QuadraticForm, VectorForm, dot, square
from theory.rules.checker.lyapunov import Template, expectation, substitute
from theory.rules.checker.smooth import AroundCentre, SeenFrom
from theory.rules.checker.statements import Statement

GAP = "Delta"  # f(x0) - f*
FIRST_GRADIENT = "gradient2"  # |grad f(x0)|²


class Sharper(NamedTuple):
    """constant + s linear + s² quadratic >= 0, if 0 < s <= 1 and the losses are (s L)-smooth."""

    constant: QuadraticForm
    linear: QuadraticForm
    quadratic: QuadraticForm


class Descent:
    """The statements `start`, `step` and `end`, and the `sharper` facts of a step.

    `centre` is written like the weights of the template's coordinates. In `step`, `larger` has how
    much each term of V falls, and `smaller` the measure and then the three forms of each sharper
    fact. `z` is the centre in the unknowns of `step`.
    """

    def __init__(
        self, algorithm: Algorithm, assumptions: Assumptions, template: Template, centre: VectorForm
    ) -> None:
        self._algorithm = algorithm
        self._assumptions = assumptions
        self._template = template
        self._centre = centre
        self.start = self._start()

        # end: V >= 0 at any state. It comes first, since running the round adds facts.
        known = AroundCentre(assumptions, algorithm.n, algorithm.lr)
        state = template.any_state(known)
        self.z = self._z(state)
        known.centre_at(self.z)
        now = self._terms(state, known)
        facts = [*known.facts(), *known.lower_bounds()]
        self.end = Statement(larger=now, smaller=[], facts=facts, orthogonal=[])

        # One round, for each outcome of the coins. The rise is D(next z), and the slack
        # L |next z - z|² / 2: the two sides of the descent lemma.
        measure = self._measure(state, known)
        outcomes = []
        for branch in algorithm.branches:
            next_state = algorithm.run(branch, state, known.answer)
            next_z = known.point(self._z(next_state))
            slack = square(next_z.position - self.z) * (known.L / 2)
            outcomes.append([next_z.value, slack, *self._terms(next_state, known)])
        rise, slack, *later = expectation(algorithm, outcomes)
        self.sharper = [*_descent_lemma(rise, slack), *_lipschitz_gradients(known)]
        if assumptions.is_convex:
            self.sharper += _three_points(known)

        # step: V - E V(next state) >= measure - constants.
        step = Statement(
            larger=[before - after for before, after in zip(now, later, strict=True)],
            smaller=[measure, *(form for fact in self.sharper for form in fact)],
            facts=[*known.facts(), *known.heterogeneity()],
            orthogonal=known.orthogonal,
        )
        self.step = _without_zero_products(step)

    def virtual_iterate(self) -> dict[Key, tuple[Fraction, int]]:
        """Return the centre as the factor and the power of lr for the mean of each name."""
        algorithm = self._algorithm
        terms = {}
        for name in self._template.state:
            state = dict.fromkeys(self._template.state, VectorForm()) | {name: X0}
            power = -algorithm.units.get(name, 0) if algorithm.units else 0
            for weight in self._z(state).values():  # there is at most one
                terms[name] = weight / algorithm.lr**power, power
        return terms

    def _start(self) -> Statement:
        known = AroundCentre(self._assumptions, self._algorithm.n, self._algorithm.lr)
        x0 = known.new([MEAN])
        known.centre_at(x0)
        reads_b = any(component.number == 0 for component in self._centre.part(MEAN))
        if reads_b or self._z(self._algorithm.start(x0)) != x0:
            raise RejectedError("its centre is no combination of the state that starts at x0")

        # Each constant bounds one quantity at x0: Delta >= f(x0) - f*, and so on.
        facts = [
            Fact(-known.gap(x0), GAP),
            Fact(-square(known.b.part(MEAN)), FIRST_GRADIENT),
            *known.heterogeneity(),  # at x0 alone, which is the only point so far
        ]
        if self._assumptions.is_convex:
            facts.append(Fact(-square(x0), RADIUS))

        first = self._terms(self._algorithm.start(x0), known)
        return Statement(larger=[], smaller=first, facts=[*facts, *known.facts()], orthogonal=[])

    def _z(self, state: State) -> VectorForm:
        entries = [VectorForm(), *(state[name] for name in self._template.state)]
        return substitute(self._centre, entries).part(MEAN)

    def _terms(self, state: State, known: AroundCentre) -> list[QuadraticForm]:
        z = self._z(state)
        terms = [known.gap(z), *self._template.terms(self._algorithm, state, SeenFrom(known, z))]
        if self._assumptions.is_convex:
            terms.append(square(z))
        return terms

    def _measure(self, state: State, known: AroundCentre) -> QuadraticForm:
        if self._assumptions.is_convex:
            return known.gap(self._z(state))
        return square(known.gradient(state["x"].part(MEAN)).part(MEAN))


def _descent_lemma(rise: QuadraticForm, slack: QuadraticForm) -> list[Sharper]:
    """Return rise <= s slack, times 1 - s and times s: E D(next z) <= s L E |next z - z|² / 2."""
    return [Sharper(-rise, rise + slack, -slack), Sharper(QuadraticForm(), -rise, slack)]


def _lipschitz_gradients(known: AroundCentre) -> list[Sharper]:
    """Return |u(x) - u(y)|² <= s² L² |x - y|² for the pairs of points."""
    return [
        Sharper(
            constant=-square(first.gradient - second.gradient),
            linear=QuadraticForm(),
            quadratic=square((first.position - second.position) * known.L),
        )
        for first, second in known.pairs()
    ]


def _three_points(known: AroundCentre) -> list[Sharper]:
    """Return f(z) - f* <= <gradient at y, z - x*> + s L |y - z|² / 2 for each point y.

    On each worker, it is the sum of the descent lemma from y to z, and of convexity from y to x*.
    """
    z = known.centre
    return [
        Sharper(
            constant=dot(known.gradient(point.position), z) - known.gap(z),
            linear=square(point.position - z) * (known.L / 2),
            quadratic=QuadraticForm(),
        )
        for point in known.points()
    ]


def _without_zero_products(statement: Statement) -> Statement:
    """Leave out the products whose expectation is zero, so that they need not cancel."""
    zeros = set(statement.orthogonal)

    def kept(form: QuadraticForm) -> QuadraticForm:
        return QuadraticForm(
            {key: value for key, value in form.items() if key._replace(power=0) not in zeros}
        )

    return statement._replace(
        larger=[kept(form) for form in statement.larger],
        smaller=[kept(form) for form in statement.smaller],
        facts=[fact._replace(form=kept(fact.form)) for fact in statement.facts],
    )
