"""The linear equations that a round imposes on the second moments of the state.

Worker i's gradient is h (x - x*) + b_i + noise, and the b_i sum to zero. Each vector splits into
the workers' mean and their deviations from it. `mean` removes the deviations, and `mix` multiplies
them by 1 - gap. Compression and sampling add noise whose variance is linear in the moments, and a
coin mixes the equations of its branches.

Unequal curvatures h_i add mean(h_i deviation_i) to the mean gradient. A vector's `shift` is the
effect on its expected mean, to first order in c = mean(h_i b_i).
"""

import operator
from collections import defaultdict
from collections.abc import Callable, Iterable
from fractions import Fraction
from functools import cache, reduce
from itertools import combinations_with_replacement
from typing import NamedTuple

import sympy as sp

from mpiddl_extras.rules.formulas.linear import LinearForm, Scalar, eliminate, substitute
from mpiddl_extras.rules.formulas.model import Round, Step
from mpiddl_extras.rules.formulas.symbols import Point, c, h, n, sigma, x_star, zeta
from mpiddl_extras.rules.runtime.program import Key

MEAN, DEVIATION, SHIFT = range(3)  # the parts of a vector
CONSTANT = "1"  # stands beside the state's names: x* in a mean, and b_i in a deviation


class Moment(NamedTuple):
    """The expected product of the same part of two names, averaged over the workers."""

    part: int
    first: str
    second: str


NOISE = "sigma^2"
HETEROGENEITY = Moment(DEVIATION, CONSTANT, CONSTANT)
OPTIMUM = Moment(MEAN, CONSTANT, CONSTANT)


class Parts(NamedTuple):
    """A vector. Mean and deviation combine names and numbered noises, and the shift moments."""

    mean: LinearForm
    deviation: LinearForm
    shift: LinearForm

    def scaled(self, factor: Scalar) -> Parts:
        """Return a multiple of the vector."""
        return self if factor == 1 else Parts(*(part * factor for part in self))


class Branch:
    """The `values` after a round, for one outcome of its coins."""

    def __init__(
        self,
        round_: Round,
        steps: Iterable[Step],
        number: Callable[[sp.Expr], Scalar],
        homogeneous: bool,
    ) -> None:
        self.homogeneous = homogeneous
        self.number = number
        self.one = one = number(sp.S.One)
        # The covariances of each noise with the others, by part and noise.
        self.covariances = defaultdict[tuple[int, Key], dict[Key, LinearForm]](dict)
        self.sampled = defaultdict[Key, dict[Key, Parts]](dict)  # the arguments of each draw
        self.gradient_points: list[Parts] = []

        # Before the round, each vector is itself. Only the private ones and b_i have a deviation.
        self.values: dict[Key, Parts] = {
            name: Parts(
                LinearForm({name: one}),
                LinearForm({name: one} if name in (CONSTANT, *round_.private) else {}),
                LinearForm({Moment(SHIFT, CONSTANT, name): one}),
            )
            for name in (CONSTANT, *round_.names)
        }

        # Apply each step to the sum of its terms. Names that do not affect the model count as zero.
        unused = Parts(LinearForm(), LinearForm(), LinearForm())
        for step in steps:
            terms = [
                self.values.get(key, unused).scaled(number(factor))
                for key, factor in step.terms.items()
            ]
            argument = Parts(*map(LinearForm.sum, zip(*terms, strict=True)))
            self.values[step.target] = self._apply(step, argument)

    def product(self, part: int, left: Parts, right: Parts) -> LinearForm:
        """Return the expected product of a part of two vectors, in the moments before the round."""
        terms = []
        names = [key for key in right[part] if isinstance(key, str)]
        for key, factor in left[part].items():
            # Two names give a moment, and two noises a covariance. A name and a noise give 0.
            if isinstance(key, str):
                for name in names:
                    moment = Moment(part, *sorted((key, name)))
                    terms.append(LinearForm({moment: factor * right[part][name]}))
            for noise, covariance in self.covariances[part, key].items():
                if noise in right[part]:
                    terms.append(covariance * (factor * right[part][noise]))
        return LinearForm.sum(terms)

    def drift(self) -> LinearForm:
        """Return the mean consensus error of the points at which gradients are taken."""
        squares = [self.product(DEVIATION, point, point) for point in self.gradient_points]
        weight = self.number(sp.Rational(1, len(squares)))
        return LinearForm.sum(square * weight for square in squares)

    def _apply(self, step: Step, v: Parts) -> Parts:
        match step.kind:
            case "mean":
                return v._replace(deviation=LinearForm())
            case "mix":
                return v._replace(deviation=v.deviation * self.number(1 - step.parameter))
            case "grad":
                return self._gradient(step, v)
            case "compress":
                return self._compress(step, v)
            case "sample":
                return self._sample(step, v)
        return v

    def _gradient(self, step: Step, v: Parts) -> Parts:
        """Return h (v - x*) + b_i + noise. The mean of n noises has the variance sigma^2 / n."""
        curvature = self.number(h)
        if self.homogeneous:
            return v.scaled(curvature)
        self.gradient_points.append(v)
        variance = LinearForm({NOISE: self.one})
        self._correlate(step.draw, step.draw, variance, of_mean=variance * self.number(1 / n))
        mean, deviation, shift = self._with_noise(v.scaled(curvature), step.draw)
        return Parts(
            mean + LinearForm({CONSTANT: -curvature}),
            deviation + LinearForm({CONSTANT: self.one}),
            shift + self.product(DEVIATION, v, self.values[CONSTANT]),
        )

    def _compress(self, step: Step, v: Parts) -> Parts:
        """Return v + noise, with the variance omega E v^2 = omega E(mean^2 + deviation^2)."""
        square = self.product(MEAN, v, v) + self.product(DEVIATION, v, v)
        variance = square * self.number(step.parameter)
        of_mean = variance if step.is_shared else variance * self.number(1 / n)
        self._correlate(step.target, step.target, variance, of_mean)
        return self._with_noise(v, step.target)

    def _sample(self, step: Step, v: Parts) -> Parts:
        """Sample without replacement, so that only the deviations add noise to the mean."""
        share = self.number(step.parameter / n)
        variance = share * (self.one - share)
        self.sampled[step.draw][step.target] = v
        for noise, other in self.sampled[step.draw].items():
            spread = self.product(DEVIATION, v, other) * variance
            total = spread + self.product(MEAN, v, other) * variance
            self._correlate(step.target, noise, total, of_mean=spread * self.number(1 / (n - 1)))
        return self._with_noise(v.scaled(share), step.target)

    def _with_noise(self, v: Parts, key: Key) -> Parts:
        noise = LinearForm({key: self.one})
        return Parts(v.mean + noise, v.deviation + noise, v.shift)

    def _correlate(self, first: Key, second: Key, total: LinearForm, of_mean: LinearForm) -> None:
        """Record the covariance of two noises on one worker, and that of their means."""
        for part, covariance in (MEAN, of_mean), (DEVIATION, total + of_mean * -self.one):
            self.covariances[part, first][second] = covariance
            self.covariances[part, second][first] = covariance


class Moments:
    """The equations of a round, in the field into which `convert` takes symbols and numbers.

    With `homogeneous`, a gradient is just h x. Stability and decay depend on nothing else.
    """

    def __init__(
        self, round_: Round, convert: Callable[[sp.Expr], Scalar], homogeneous: bool = False
    ) -> None:
        self.one = convert(sp.S.One)

        @cache
        def number(expression: sp.Expr) -> Scalar:
            expression = expression.xreplace(round_.fixed)
            if expression.is_Add or expression.is_Mul:
                combine = operator.add if expression.is_Add else operator.mul
                return reduce(combine, map(number, expression.args))
            if expression.is_Pow and expression.exp.is_Integer:
                power = reduce(operator.mul, [number(expression.base)] * abs(expression.exp))
                return power if expression.exp > 0 else self.one / power
            return convert(expression)

        self.number = number
        self.names = {MEAN: round_.names, DEVIATION: round_.private}
        self.branches = [
            (number(probability), Branch(round_, steps, number, homogeneous))
            for probability, steps in round_.branches
        ]

    @classmethod
    def exact(cls, round_: Round, point: Point) -> Moments:
        """Return the equations at `point`, in fractions."""

        def convert(atom: sp.Expr) -> Fraction:
            value = atom.xreplace(point)
            return Fraction(value if value.is_Rational else float(value))

        return cls(round_, convert)

    def after_round(self, moment: Moment) -> LinearForm:
        """Return a moment after the round, as a combination of the moments before it."""
        terms = []
        for probability, branch in self.branches:
            first = branch.values[moment.first]
            second = branch.values[moment.second]
            if moment.part == SHIFT:
                terms.append(second.shift * probability)
            else:
                terms.append(branch.product(moment.part, first, second) * probability)
        return LinearForm.sum(terms)

    def first_moments(self, part: int) -> dict[Moment, LinearForm]:
        """Return the recursion of the expected state."""
        return self._recursion([Moment(part, CONSTANT, name) for name in self.names[part]])

    def second_moments(self) -> dict[Moment, LinearForm]:
        """Return the recursion of the state's second moments."""
        moments = []
        for part, names in self.names.items():
            for first, second in combinations_with_replacement(sorted(names), 2):
                moments.append(Moment(part, first, second))
        return self._recursion(moments)

    def final(self, quantity: str) -> dict[sp.Expr, Scalar]:
        """Return the factor of each source of error in a quantity; zeros are left out.

        The sources are sigma^2, zeta^2 and x*^2; for the offset c and x*, and for "shrinkage" x*.
        """
        branch = self.branches[0][1]
        model = LinearForm({"x": self.one})
        error = Parts(model + LinearForm({CONSTANT: -self.one}), model, LinearForm())  # x - x*
        sources = {NOISE: sigma**2, HETEROGENEITY: zeta**2, OPTIMUM: x_star**2}

        # Write the quantity as a combination of moments.
        if quantity == "noise_floor":
            form = branch.product(MEAN, error, error) * self.number(h / 2)  # h/2 E(mean x - x*)^2
        elif quantity == "consensus_error":
            form = branch.product(DEVIATION, error, error)
        elif quantity == "drift":
            form = LinearForm.sum(
                branch.drift() * probability for probability, branch in self.branches
            )
        else:  # E mean x - x*
            form = LinearForm({Moment(MEAN, CONSTANT, "x"): self.one, OPTIMUM: -self.one})
            if quantity == "offset":
                form += LinearForm({Moment(SHIFT, CONSTANT, "x"): self.one})
            sources = {HETEROGENEITY: c, OPTIMUM: x_star}

        solution = self._stationary(form)
        return {symbol: solution[key] for key, symbol in sources.items() if key in solution}

    def _recursion(self, moments: list[Moment]) -> dict[Moment, LinearForm]:
        return {moment: self.after_round(moment) for moment in moments}

    def _stationary(self, form: LinearForm) -> LinearForm:
        """Return the final value of a combination of moments, by source of error."""
        # Collect the equations of all moments that the form depends on, and solve them.
        recursion: dict[Moment, LinearForm] = {}
        needed = list(form)
        while needed:
            moment = needed.pop()
            if moment not in recursion and moment not in (NOISE, HETEROGENEITY, OPTIMUM):
                recursion[moment] = self.after_round(moment)
                needed += recursion[moment]
        return substitute(form, eliminate(recursion, self.one))
