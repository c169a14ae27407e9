"""The assumptions, and what they say about gradients, compression, samples and stale reads.

The losses are seen from a point c that the workers share. Worker i's stochastic gradient at y is

    b_i + u_i(y) + noise,    where b_i = grad f_i(c).

u_i is the gradient of f_i(y) - f_i(c) - b_i · (y - c), which is as smooth and as convex as f_i.
D(y) is the mean of that function over the workers.

On strongly convex losses c is the optimum x*, and all points are offsets from it. The mean of b is
then 0, and D(y) is f(y) - f* if all workers hold the same y. `smooth` treats the other losses.

For two points, write d = x - y and e = u(x) - u(y). Smooth, mu-strongly convex losses obey

    D(x) - D(y) - <u(y), d>  >=  |e|² / (2 L) + mu L / (2 (L - mu)) |d - e / L|².

Noise is orthogonal to every earlier unknown. It is independent between the workers, so its mean has
at most the variance sigma² / n, and its deviation sigma² (1 - 1 / n).

A compression adds an error e with |e|² <= omega |v|². If it is unbiased, e is orthogonal to earlier
unknowns like noise. A sample keeps a worker with the probability p. Its error has the variance
p (1 - p) |v|², and only the deviation of v leaves any of it in the mean.

A stale read of v with the limit tau adds the last v and its recent changes to the state. Let d_1,
..., d_tau be the changes up to now, the newest first. The read returns v - sum_k e_k, where a
worker with the delay t has e_k = d_k for k <= t, and e_k = 0 otherwise. So <e_k, d_j - e_j> = 0 for
j <= k, whatever the delays are. They are settled before the round, so its later noise is orthogonal
to each e_k, and all outcomes of a coin share them. Two reads never share their e_k, even if they
read the same vector.

The first state holds the resting value of v, and no changes. A run returns its first v for a delay
that reaches back further. That is the same as a shorter delay, which the proof covers.
"""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass
from fractions import Fraction
from itertools import combinations, combinations_with_replacement
from typing import NamedTuple

from mpiddl_extras.rules.checker.algorithm import identity_of
from mpiddl_extras.rules.checker.forms import (
    DEVIATION,
    MEAN,
    Component,
    Product,
    QuadraticForm,
    VectorForm,
    dot,
    square,
    unknown,
    unknown_number,
)
from mpiddl_extras.rules.checker.reading import Compressor, Instruction

RADIUS = "R2"  # |x0 - x*|²
HETEROGENEITY = "zeta2"  # mean_i |b_i|²
NOISE = "sigma2"  # the mean of the workers' bounds on their variances
MEAN_NOISE = "sigma2/n"  # bounds the variance of the mean of the workers' noise
DEVIATION_NOISE = "sigma2 (1 - 1/n)"  # and that of the deviation from this mean
MAX_CONVEXITY = Fraction(9999, 10_000)  # of mu / L; a smaller mu is a weaker assumption


def variance_name(index: int) -> str:
    """Return the name of the constant in the bound on the variance with that slope."""
    return f"{NOISE}_{index}" if index else NOISE


@dataclass(frozen=True)
class Assumptions:
    """Every f_i is `L`-smooth and `mu`-strongly convex; f is `mean_smoothness`-smooth, if given.

    Given the past, the noise has mean zero and is independent between the workers. For each of the
    `slopes` there is a constant sigma2 such that its mean variance is at most sigma2 + slope D(y),
    also if the workers are at different points y_i.

    With mu = 0, f has a minimizer. Unless `is_convex`, it is only bounded below.

    `eigenvalues` is the interval of a theorem for every graph and every n. The facts about noise
    and compression then do not use n, and the only slope must be 0.
    """

    L: Fraction
    mu: Fraction
    mean_smoothness: Fraction | None = None
    slopes: tuple[Fraction, ...] = (Fraction(0),)
    is_convex: bool = True
    eigenvalues: tuple[Fraction, Fraction] | None = None


class Fact(NamedTuple):
    """form + constant >= 0, or form = 0 if `is_equality`. A constant is given by its name."""

    form: QuadraticForm
    constant: str = ""
    is_equality: bool = False


class Point(NamedTuple):
    """y, u(y) and D(y)."""

    position: VectorForm
    gradient: VectorForm
    value: QuadraticForm


class Knowledge(ABC):
    """Answers a rule's calls with new unknowns, and collects what is known about them.

    `orthogonal` lists the products that are zero in each eigenspace of G. Every unknown is scaled
    to be about as large as the model, which helps the solver and changes no fact.
    """

    def __init__(self, assumptions: Assumptions, n: int) -> None:
        self.assumptions = assumptions
        self.n = n
        self.parts = [MEAN, DEVIATION] if n > 1 else [MEAN]
        self.orthogonal: list[Product] = []
        self._facts: list[Fact] = []
        self._unknowns: list[Component] = []
        self._answers: dict[Hashable, list[VectorForm]] = {}
        self._points: dict[Hashable, Point] = {}
        self.b = self.new(self.parts[1:]) * assumptions.L

    def new(self, parts: Iterable[int]) -> VectorForm:
        """Return a vector of which nothing is known."""
        vector = unknown(len(self._unknowns), parts)
        self._unknowns += vector.keys()
        return vector

    def point(self, y: VectorForm) -> Point:
        """Return what belongs to the point y; u and D are functions, so the same each time."""
        if y.frozen() not in self._points:
            self._points[y.frozen()] = self._new_point(y, unknown_number(len(self._points)))
        return self._points[y.frozen()]

    def gradient(self, y: VectorForm) -> VectorForm:
        """Return the workers' exact gradients at y."""
        return self.b + self.point(y).gradient

    def pairs(self) -> Iterator[tuple[Point, Point]]:
        """Yield the pairs of points that the facts relate.

        It is always sound to leave a fact out. Distant points in the middle of a long round cost
        much time and add little, so they are skipped.
        """
        points = list(self._points.values())
        for (i, first), (j, second) in combinations(enumerate(points), 2):
            if not (i > 2 and i + 1 < j < len(points) - 1):
                yield first, second

    @abstractmethod
    def _new_point(self, y: VectorForm, number: QuadraticForm) -> Point:
        """Return y with new unknowns for u(y) and D(y); `number` is new, and not negative."""

    def _note_variance(self, noise: VectorForm, y: VectorForm) -> None:
        """Of the mean variance of n independent gradients at y, 1 / n is in their mean."""
        self._facts.append(Fact(-square(noise.part(MEAN)), MEAN_NOISE))
        self._facts.append(Fact(-square(noise.part(DEVIATION)), DEVIATION_NOISE))

    def answer(self, call: Instruction, inputs: list[VectorForm]) -> list[VectorForm]:
        """Return the results of a call.

        Think of all branches of a coin as run, with one seed for each distinct call. The seeds are
        independent of each other and of the coin, so each branch has its true distribution, and
        the expectation is the weighted sum over the branches. Equal calls share their seed and so
        their result. A new call has a new seed, on which no earlier unknown of any branch depends.
        The delays of a round are settled before it, so they too are the same in all branches.

        Use one `Knowledge` for one round only.
        """
        identity = identity_of(call, inputs)
        if identity not in self._answers:
            if call.kind == "grad":
                results = [self._gradient(*inputs)]
            elif call.kind == "missed":
                results = self._missed(inputs)
            elif call.compressor:
                results = [self._compressed(call.compressor, call.is_shared, *inputs)]
            else:
                results = self._sampled(call.sample_size, inputs)
            self._answers[identity] = results
        return self._answers[identity]

    def _with_mean_zero(self, parts: list[int], count: int = 1) -> list[VectorForm]:
        """Return vectors whose expectation is zero, given all earlier unknowns."""
        past = list(self._unknowns)
        vectors = [self.new(parts) for _ in range(count)]
        for vector in vectors:
            for new in vector:
                earlier = [old.number for old in past if old.part == new.part]
                self.orthogonal += [Product(new.part, number, new.number) for number in earlier]
        return vectors

    def _note_independence(self, error: VectorForm) -> None:
        """The mean of n independent errors has 1 / n of their mean variance."""
        if self.n > 1 and not self.assumptions.eigenvalues:
            excess = square(error) - square(error.part(MEAN)) * self.n
            self._facts.append(Fact(excess, is_equality=True))

    def _gradient(self, y: VectorForm) -> VectorForm:
        exact = self.gradient(y)
        noise = self._with_mean_zero(self.parts)[0] * self.assumptions.L
        self._note_variance(noise, y)
        return exact + noise

    def _compressed(self, compressor: Compressor, is_shared: bool, v: VectorForm) -> VectorForm:
        if not v or not compressor.error:
            return v
        parts = [MEAN] if is_shared else self.parts
        if compressor.is_unbiased:
            error = self._with_mean_zero(parts)[0] * _size(v)
            # A run decides `is_shared` alike: see `mpiddl_extras.rules.runtime.draws`. Workers also
            # draw on their own for a v without a deviation; that fact is merely not used.
            if v.part(DEVIATION) and not is_shared:
                self._note_independence(error)
        else:
            error = self.new(parts) * _size(v)
        self._facts.append(Fact(square(v) * compressor.error - square(error)))
        if compressor.is_projection:
            self._facts.append(Fact(dot(v + error, error), is_equality=True))
        return v + error

    def _missed(self, changes: list[VectorForm]) -> list[VectorForm]:
        """Return the part e_k that a stale read misses of each last change d_k, the newest first.

        A worker with the delay t has e_k = d_k for k < t, and e_k = 0 otherwise. So for j <= k,
        either e_k = 0, or it has missed the newer d_j too:

            <e_k, d_j - e_j> = 0.

        That holds on each worker for every t, and so in the mean, however the delays are chosen.
        Workers have their own delays, so e_k has a deviation even if d_k has none.
        """
        missed = [self.new(self.parts) * _size(change) if change else change for change in changes]
        for newer, older in combinations_with_replacement(range(len(changes)), 2):
            seen = changes[newer] - missed[newer]
            self._facts.append(Fact(dot(missed[older], seen), is_equality=True))
        return missed

    def _sampled(self, size: int, inputs: list[VectorForm]) -> list[VectorForm]:
        """A worker keeps its vectors with the probability p; the draw is without replacement.

        The error is e_i = (kept_i - p) u_i. Each kept_i has the variance p (1 - p). Their sum is
        fixed, so two of them have the covariance -p (1 - p) / (n - 1). In the mean of e, the
        common part of u therefore cancels, and p (1 - p) / (n - 1) of its deviation remains.
        """
        p = Fraction(size, self.n)
        if p == 1:
            return inputs
        draws = self._with_mean_zero(self.parts, len(inputs))
        errors = [draw * _size(v) for draw, v in zip(draws, inputs, strict=True)]
        for (u, e), (v, f) in combinations_with_replacement(zip(inputs, errors, strict=True), 2):
            covariance = dot(u, v) * (p * (1 - p))
            of_mean = covariance.part(DEVIATION) * Fraction(1, self.n - 1)
            self._facts.append(Fact(dot(e, f) - covariance, is_equality=True))
            self._facts.append(Fact(dot(e, f).part(MEAN) - of_mean, is_equality=True))
        return [v * p + error for v, error in zip(inputs, errors, strict=True)]


class AroundOptimum(Knowledge):
    """The knowledge of one round on strongly convex losses."""

    def __init__(self, assumptions: Assumptions, n: int) -> None:
        super().__init__(assumptions, n)
        optimum = Point(VectorForm(), VectorForm(), QuadraticForm())
        self._points[optimum.position.frozen()] = optimum

    def facts(self) -> list[Fact]:
        """Return all that is known."""
        return [*self._facts, *self._interpolation(), Fact(-square(self.b), HETEROGENEITY)]

    def _new_point(self, y: VectorForm, number: QuadraticForm) -> Point:
        L = self.assumptions.L
        return Point(y, gradient=self.new(self.parts) * L, value=number * L)

    def _note_variance(self, noise: VectorForm, y: VectorForm) -> None:
        if self.assumptions.eigenvalues:
            super()._note_variance(noise, y)
            return
        self._note_independence(noise)
        for index, slope in enumerate(self.assumptions.slopes):
            slack = self.point(y).value * slope - square(noise)
            self._facts.append(Fact(slack, variance_name(index)))

    def _interpolation(self) -> Iterator[Fact]:
        """Yield what smoothness and strong convexity say about pairs of points."""
        assumptions = self.assumptions
        for first, second in self.pairs():
            yield from smooth_and_convex(first, second, assumptions.mu, assumptions.L)
            is_shared = not first.position.part(DEVIATION) and not second.position.part(DEVIATION)
            if assumptions.mean_smoothness and is_shared:  # then the mean of u is grad f
                first = first._replace(gradient=first.gradient.part(MEAN))
                second = second._replace(gradient=second.gradient.part(MEAN))
                smoothness = assumptions.mean_smoothness
                yield from smooth_and_convex(first, second, assumptions.mu, smoothness)


def smooth_and_convex(first: Point, second: Point, mu: Fraction, L: Fraction) -> list[Fact]:
    """Return the facts of two points x and y, in both orders (Taylor, Hendrickx & Glineur 2017).

    D(x) - D(y) - <u(y), x - y> >= |u(x) - u(y)|² / 2L + c |x - y - (u(x) - u(y)) / L|²,

    with c = mu L / 2 (L - mu). They hold on each worker, and so in the mean.
    """
    mu = min(mu, L * MAX_CONVEXITY)
    step = first.position - second.position
    change = first.gradient - second.gradient
    rise = first.value - second.value
    least = square(change) * (1 / (2 * L))
    least += square(step - change * (1 / L)) * (mu * L / (2 * (L - mu)))
    return [
        Fact(rise - dot(second.gradient, step) - least),
        Fact(dot(first.gradient, step) - rise - least),
    ]


def _size(v: VectorForm) -> Fraction:
    """Return a positive number of the size of v."""
    return max(map(abs, v.values()), default=Fraction(1))
