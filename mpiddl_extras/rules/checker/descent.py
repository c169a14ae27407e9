"""The three inequalities of a Lyapunov function V on nonconvex and on convex losses.

    start    V(first state)                <= constants
    step     E V(next state) + measure     <= V(state) + constants
    end      0                             <= V(state)

Summed over T rounds, the measure is at most the constants of the start, plus T times those of a
step. It is |grad f(mean x)|² on nonconvex losses, and f(z) - f* on convex ones.

For plain SGD on nonconvex losses, V is a multiple of f(x) - f*, and `step` is the descent lemma.

Other rules keep more vectors than x, such as a momentum. Their proofs follow a *centre* z, also
called the virtual iterate: a combination of the workers' means of these vectors. It must start at
x0, and a good one moves by plain gradient steps. V is then a weighted sum of these terms, in order:

    f(z) - f*
    the terms of the `lyapunov.Template`, measured from z
    |z - x*|², on convex losses only. There x* is the origin, as `algorithm` allows.

This module only writes the inequalities down, in the unknowns of `smooth`. A certificate supplies
the weights, and `levels` checks them.
"""

from fractions import Fraction
from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import X0, Algorithm, State
from mpiddl_extras.rules.checker.errors import RejectedError
from mpiddl_extras.rules.checker.facts import RADIUS, Assumptions, Fact
from mpiddl_extras.rules.checker.forms import MEAN, QuadraticForm, VectorForm, dot, square
from mpiddl_extras.rules.checker.lyapunov import Template, expectation, substitute
from mpiddl_extras.rules.checker.smooth import AroundCentre, SeenFrom
from mpiddl_extras.rules.checker.statements import Statement
from mpiddl_extras.rules.runtime.program import Key

GAP = "Delta"  # f(x0) - f*
FIRST_GRADIENT = "gradient2"  # |grad f(x0)|²


class Sharper(NamedTuple):
    """A fact that gets stronger at smaller step sizes: constant + s linear + s² quadratic >= 0.

    The step size is s times its limit, with 0 < s <= 1. That is the same as taking the limit on
    losses that are (s L)-smooth, which is what such a fact assumes.
    """

    constant: QuadraticForm
    linear: QuadraticForm
    quadratic: QuadraticForm


class Descent:
    """The three inequalities for one algorithm, template and centre.

    The argument `centre` has a weight for each vector of the state, like a coordinate of the
    template. The attributes are:

    start    `smaller` has the terms of V at the first state.
    step     `larger` has how much each term of V falls in a round. `smaller` has the measure, and
             then the three forms of each sharper fact.
    end      `larger` has the terms of V at any state.
    sharper  the facts of `step` that depend on the step size.
    z        the centre, in the unknowns of `step`.
    """

    def __init__(
        self, algorithm: Algorithm, assumptions: Assumptions, template: Template, centre: VectorForm
    ) -> None:
        self._algorithm = algorithm
        self._assumptions = assumptions
        self._template = template
        self._centre = centre
        self.start = self._start()

        # `end` and `step` are about the same arbitrary state.
        known = AroundCentre(assumptions, algorithm.n, algorithm.lr)
        state = template.any_state(known)
        self.z = self._centre_of(state)
        known.centre_at(self.z)
        terms = self._lyapunov_terms(state, known)

        # Running a round adds facts to `known`, so `end` comes first.
        facts = [*known.facts(), *known.lower_bounds()]
        self.end = Statement(larger=terms, smaller=[], facts=facts, orthogonal=[])
        self.step, self.sharper = self._step(state, terms, known)

    def virtual_iterate(self) -> dict[Key, tuple[Fraction, int]]:
        """Return each state vector's weight in the centre, as a factor and a power of lr."""
        algorithm = self._algorithm
        zero_state = dict.fromkeys(self._template.state, VectorForm())
        weights = {}
        for name in self._template.state:
            contribution = self._centre_of(zero_state | {name: X0})
            power = -algorithm.units.get(name, 0) if algorithm.units else 0
            for weight in contribution.values():  # there is at most one
                weights[name] = weight / algorithm.lr**power, power
        return weights

    def _start(self) -> Statement:
        """Return V(first state) <= constants, after checking that the centre starts at x0."""
        known = AroundCentre(self._assumptions, self._algorithm.n, self._algorithm.lr)
        x0 = known.new([MEAN])
        known.centre_at(x0)
        first_state = self._algorithm.start(x0)

        # Weight 0 of a coordinate belongs to the gradient at the centre, which is not in the state.
        uses_gradient = any(component.number == 0 for component in self._centre.part(MEAN))
        if uses_gradient or self._centre_of(first_state) != x0:
            raise RejectedError("its centre is no combination of the state that starts at x0")

        # Each constant bounds one quantity at x0: Delta >= f(x0) - f*, and so on.
        facts = [
            Fact(-known.gap(x0), GAP),
            Fact(-square(known.b.part(MEAN)), FIRST_GRADIENT),
            *known.heterogeneity(),  # at x0 alone, which is the only point so far
        ]
        if self._assumptions.is_convex:
            facts.append(Fact(-square(x0), RADIUS))

        terms = self._lyapunov_terms(first_state, known)
        return Statement(larger=[], smaller=terms, facts=[*facts, *known.facts()], orthogonal=[])

    def _step(
        self, state: State, terms: list[QuadraticForm], known: AroundCentre
    ) -> tuple[Statement, list[Sharper]]:
        """Return V(state) - E V(next state) >= measure - constants, and its sharper facts."""
        measure = self._measure(state, known)

        # Run one round for each outcome of the rule's random choices, and take the expectation.
        outcomes = []
        for branch in self._algorithm.branches:
            next_state = self._algorithm.run(branch, state, known.answer)
            next_z = known.point(self._centre_of(next_state))
            tangent_error = next_z.value
            error_bound = square(next_z.position - self.z) * (known.L / 2)
            outcomes.append([tangent_error, error_bound, *self._lyapunov_terms(next_state, known)])
        tangent_error, error_bound, *next_terms = expectation(self._algorithm, outcomes)

        sharper = [*_descent_lemma(tangent_error, error_bound), *_lipschitz_gradients(known)]
        if self._assumptions.is_convex:
            sharper += _three_points(known)

        step = Statement(
            larger=[before - after for before, after in zip(terms, next_terms, strict=True)],
            smaller=[measure, *(form for fact in sharper for form in fact)],
            facts=[*known.facts(), *known.heterogeneity()],
            orthogonal=known.orthogonal,
        )
        return _without_zero_products(step), sharper

    def _centre_of(self, state: State) -> VectorForm:
        no_gradient = VectorForm()
        entries = [no_gradient, *(state[name] for name in self._template.state)]
        return substitute(self._centre, entries).part(MEAN)

    def _lyapunov_terms(self, state: State, known: AroundCentre) -> list[QuadraticForm]:
        z = self._centre_of(state)
        terms = [known.gap(z), *self._template.terms(self._algorithm, state, SeenFrom(known, z))]
        if self._assumptions.is_convex:
            terms.append(square(z))
        return terms

    def _measure(self, state: State, known: AroundCentre) -> QuadraticForm:
        if self._assumptions.is_convex:
            return known.gap(self._centre_of(state))
        mean_model = state["x"].part(MEAN)
        return square(known.gradient(mean_model).part(MEAN))


def _descent_lemma(error: QuadraticForm, bound: QuadraticForm) -> list[Sharper]:
    """Return s bound - error >= 0, once multiplied by 1 - s and once by s.

    `error` is how far f(next z) lies above the tangent at z, and `bound` is L |next z - z|² / 2.
    """
    return [
        Sharper(constant=-error, linear=error + bound, quadratic=-bound),
        Sharper(constant=QuadraticForm(), linear=-error, quadratic=bound),
    ]


def _lipschitz_gradients(known: AroundCentre) -> list[Sharper]:
    """Return |grad f_i(x) - grad f_i(y)|² <= s² L² |x - y|² for the pairs of points."""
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
