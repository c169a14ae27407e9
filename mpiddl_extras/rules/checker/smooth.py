"""What is known about L-smooth losses f_i whose mean f is at least f*. They may be convex.

There may be no optimum, so each loss is split into its tangent at a *centre* c, which the workers
share, and the rest. As in `facts`:

    b_i    = grad f_i(c)                                  the mean of b is grad f(c)
    u_i(y) = grad f_i(y) - b_i                            `Point.gradient`
    D(y)   = mean_i (f_i(y) - f_i(c) - <b_i, y - c>)      `Point.value`

The checker treats these as unknowns. A `Fact` is an inequality between them: form + constant >= 0.
No fact about u and D contains b, so a rule in which b cancels needs no assumption on the workers'
data. `forms` defines the parts MEAN and DEVIATION; a point is *shared* if it has no deviation.

Convex losses obey the inequality of `facts` with mu = 0. A loss that is only smooth becomes convex
and 2 L-smooth when L |x|² / 2 is added. With d = x - y and e = u(x) - u(y), it then reads

    |D(x) - D(y) - <u(x) + u(y), d> / 2|  <=  L |d|² / 4 - |e|² / (4 L).

The centre is the virtual iterate z. A gradient step from z cannot end below f*, so f(z) - f* is at
least |grad f(z)|² / (2 L).

For 0 < s <= 1, the losses s f are (s L)-smooth. That gives *sharper* facts, which contain s:

    E D(next z) <= s L / 2 E |next z - z|²        |e|² <= s² L² |d|²

The first enters twice: times 1 - s, and times s. Convex losses have a third, for each point y. It
is the sum of the descent lemma from y to z and of convexity from y to x*:

    f(z) - f* <= <b + u(y), z - x*> + s L / 2 |y - z|²
"""

from collections.abc import Iterator
from fractions import Fraction

from mpiddl_extras.rules.checker.facts import (
    HETEROGENEITY,
    Assumptions,
    Fact,
    Knowledge,
    Point,
    smooth_and_convex,
)
from mpiddl_extras.rules.checker.forms import (
    DEVIATION,
    MEAN,
    QuadraticForm,
    VectorForm,
    dot,
    square,
    unknown_number,
)


class AroundCentre(Knowledge):
    """The unknowns and facts of one round. Call `centre_at` before asking for any point."""

    def __init__(self, assumptions: Assumptions, n: int, lr: Fraction) -> None:
        super().__init__(assumptions, n)
        self.L = assumptions.L
        self.b += self.new([MEAN]) * self.L  # unlike at an optimum, the mean of b is not 0
        self.centre = VectorForm()
        # About the length of a step. It scales the unknowns for the solver, and changes no fact.
        self._step = min(lr * self.L, Fraction(1))

    def centre_at(self, centre: VectorForm) -> None:
        """Set c to a shared point. There u = 0 and D = 0."""
        assert not self._points
        self.centre = centre
        self._points[centre.frozen()] = Point(centre, VectorForm(), QuadraticForm())

    def points(self) -> list[Point]:
        """Return the points so far, the centre first."""
        return list(self._points.values())

    def gap(self, y: VectorForm) -> QuadraticForm:
        """Return f(y) - f* = f(c) - f* + <b, y - c> + D(y), for a shared y.

        A gradient step from c lowers f by at least |grad f(c)|² / 2L. So for some unknown e >= 0,

            f(c) - f* = |grad f(c)|² / 2L + L e.

        The k-th point uses `unknown_number(k)` for its D. The centre needs none, so e takes k = 0.
        """
        at_centre = square(self.b.part(MEAN)) * (1 / (2 * self.L)) + unknown_number(0) * self.L
        return at_centre + dot(self.b, y - self.centre) + self.point(y).value

    def facts(self) -> list[Fact]:
        """Return the facts about the rule's calls, such as their noise, and those of smoothness."""
        return [*self._facts, *self._interpolation()]

    def heterogeneity(self) -> list[Fact]:
        """Return mean_i |grad f_i(y) - grad f(y)|² <= zeta² at the shared points."""
        deviations = [self.gradient(y).part(DEVIATION) for y in self._shared_positions()]
        return [Fact(-square(deviation), HETEROGENEITY) for deviation in deviations]

    def lower_bounds(self) -> list[Fact]:
        """Return |grad f(y)|² <= 2 L (f(y) - f*) at the shared points."""
        return [
            Fact(self.gap(y) * (2 * self.L) - square(self.gradient(y).part(MEAN)))
            for y in self._shared_positions()
        ]

    def _shared_positions(self) -> list[VectorForm]:
        return [point.position for point in self.points() if not point.position.part(DEVIATION)]

    def _new_point(self, y: VectorForm, number: QuadraticForm) -> Point:
        """Return y with new unknowns for u(y) and D(y)."""
        # The descent lemma, D(y) <= L |y - c|² / 2, is built in: `number` >= 0 is its slack.
        value = square(y - self.centre) * (self.L / 2) - number * (self.L * self._step**2)
        return Point(y, gradient=self.new(self.parts) * (self.L * self._step), value=value)

    def _interpolation(self) -> Iterator[Fact]:
        """Yield what smoothness, and convexity if it is assumed, say about pairs of points."""
        for first, second in self.pairs():
            if self.assumptions.is_convex:
                yield from smooth_and_convex(first, second, Fraction(0), self.L)
            else:
                yield from _smooth(first, second, self.L)


def _smooth(first: Point, second: Point, L: Fraction) -> list[Fact]:
    """Return the bound on the error of the trapezoidal rule, for both signs.

    |D(x) - D(y) - <u(x) + u(y), x - y> / 2| <= L |x - y|² / 4 - |u(x) - u(y)|² / 4L.

    It is `smooth_and_convex` for the function plus L |x|² / 2, which is convex and 2L-smooth.
    """
    step = first.position - second.position
    change = first.gradient - second.gradient
    trapezoid = dot(first.gradient + second.gradient, step) * Fraction(1, 2)
    error = first.value - second.value - trapezoid
    slack = square(step) * (L / 4) - square(change) * (1 / (4 * L))
    return [Fact(slack + error), Fact(slack - error)]


class SeenFrom:
    """b, u and D for another centre c', in terms of the unknowns for c.

    The Lyapunov function measures each state from that state's own centre, which a round moves.
    """

    def __init__(self, known: AroundCentre, centre: VectorForm) -> None:
        self._known = known
        self._centre = known.point(centre)
        self.b = known.gradient(centre)
        self.parts = known.parts

    def point(self, y: VectorForm) -> Point:
        """Return y with the gradient u(y) - u(c') and the value D(y) - D(c') - <u(c'), y - c'>."""
        point = self._known.point(y)
        centre = self._centre
        value = point.value - centre.value - dot(centre.gradient, y - centre.position)
        return Point(y, point.gradient - centre.gradient, value)
