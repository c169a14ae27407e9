"""Derive a rule's formulas, each in as many symbols as pass the check."""

import math
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import chain, islice, pairwise

import sympy as sp

from mpiddl_extras.rules.formulas.check import TINY_STEP, Check, other_points
from mpiddl_extras.rules.formulas.leading import Terms, exact_terms, leading_terms
from mpiddl_extras.rules.formulas.model import MORE_WORKERS, Model
from mpiddl_extras.rules.formulas.printing import TEXT, factored, is_long
from mpiddl_extras.rules.formulas.result import LABELS, Formulas
from mpiddl_extras.rules.formulas.scope import Bound, Scope, holds
from mpiddl_extras.rules.formulas.series import TooLargeError
from mpiddl_extras.rules.formulas.stability import candidate_limits, first_stable_step, search_limit
from mpiddl_extras.rules.formulas.symbols import (
    LEVELS,
    NoFormulaError,
    Point,
    c,
    h,
    listed,
    lr,
    n,
    n_groups,
    sigma,
    x_star,
    zeta,
)
from mpiddl_extras.rules.formulas.time_limit import OutOfTime, cpu_time_limit
from mpiddl_extras.rules.runtime.recording import NotTraceable
from mpiddl_extras.rules.runtime.tracing import Rule

TIME_LIMIT = 10.0  # CPU seconds
CHEAPEST_FIRST = "rate", "offset", "noise_floor", "consensus_error", "max_step_size"
MANY_WORKERS = 2**16, 2**18  # for the floor's exponent, if the rule needs no number for n
EXPONENT_TOLERANCE = 0.1  # around a multiple of 1 / 2, if the exponent is taken on few workers
NEARBY_POINTS = 6  # a limit must hold at half of them
TYPICAL_WORKERS = 4  # stands in for one worker, who has nobody to disagree with
UNCONFIRMED = "runs of the rule do not confirm the derived one"
MISSES_OPTIMUM = "the rule misses the optimum even if all workers have the same data"
OPTIMUM_CONDITION = "x_star is the optimum, for a start at x = 0."


def derive(
    rule: Rule,
    workers: int,
    equal_from: int | None = None,
    curvature: float = 1.0,
    seconds: float = TIME_LIMIT,
) -> Formulas:
    """Return the formulas of `rule`, or why it has none; no rule makes this raise.

    The rule's own values choose among the branches of a formula: its options, graph and compressor,
    `workers`, and the problem's largest `curvature`. `equal_from` saves calling `rule.equal_from`.
    After `seconds` of CPU time, the result has the formulas that were finished.
    """
    result = Formulas()
    try:
        with cpu_time_limit(seconds):
            model = Model(rule, workers if workers > 1 else TYPICAL_WORKERS, equal_from, curvature)
            Derivation(model, result).run()
    except OutOfTime:
        _give_up(result, f"the derivation passed its limit of {seconds:g} CPU seconds")
    except (Exception, SystemExit) as error:  # the rule is the user's code, run at other values
        _give_up(result, _reason(error))
    if workers == 1:
        result.is_biased = None
        result.floor_exponent = None
    return result


def _reason(error: BaseException) -> str:
    text = str(error).partition("\n")[0]
    if isinstance(error, NoFormulaError | NotTraceable):
        return text
    return f"{type(error).__name__}: {text}"


def _give_up(result: Formulas, reason: str) -> None:
    """Note `reason` for each missing formula, and for the rule if all are missing."""
    missing = [quantity for quantity in LABELS if getattr(result, quantity) is None]
    if len(missing) == len(LABELS):
        result.reason = reason
    for quantity in missing:
        result.notes.setdefault(quantity, reason)


class Derivation:
    """Fills `result` one formula at a time, so that the time limit keeps the finished ones."""

    def __init__(self, model: Model, result: Formulas) -> None:
        self.model = model
        self.result = result
        self.check = Check(model)
        self.round = model.round(model.point)
        self.needs_fixed_options = False  # since the equations are too large in all symbols
        points = [model.point | mode for mode in model.spectrum.modes]
        self.limit, self.limiting_point = _strictest(model, points)

    def run(self) -> None:
        """Derive all formulas."""
        result = self.result
        if not self.limit:
            values = listed(self.limiting_point)
            step = first_stable_step(self.round, self.limiting_point)
            larger = f", unlike lr = {step:.2g}" if step else ""
            raise NoFormulaError(f"on quadratics small steps are unstable{larger}, at {values}")
        if not self.check.confirms_final_model():
            raise NoFormulaError(MISSES_OPTIMUM)

        # A decay that is no multiple of lr ends at x = 0 as lr -> 0, so leading terms say nothing.
        shrinkage = self.check.exact(self.model.point).final("shrinkage").get(x_star, 0)
        result.is_exact = math.isclose(shrinkage, -1) and shrinkage != -1
        result.conditions = self.model.conditions()

        for quantity in CHEAPEST_FIRST:
            try:
                if quantity == "max_step_size":
                    self._add_max_step_size()
                else:
                    self._add_leading(quantity)
            except NoFormulaError as error:
                result.notes[quantity] = str(error)
            if quantity == "noise_floor":
                self._judge()

    def _add_leading(self, quantity: str) -> None:
        """Store the first formula that passes the check, fixing more symbols after each failure."""
        if not self.round.is_rational():
            raise NoFormulaError("the rule's factors are not rational functions of lr")
        result = self.result
        for fixed in self._fixings():
            if self.needs_fixed_options and not fixed.keys() >= self.model.options.keys():
                continue
            try:
                terms = self._terms(quantity, fixed)
                if quantity == "rate":
                    (gradients,) = leading_terms(self.model, "gradients", fixed).values()
                    result.rate_per_gradient = self._factored(terms[sp.S.One] / gradients)
            except NoFormulaError as error:
                failure = error
                self.needs_fixed_options |= isinstance(error, TooLargeError)
                continue

            formula = sp.Add(*(source * self._factored(term) for source, term in terms.items()))
            if fixed:
                result.notes[quantity] = f"for {listed(fixed)} only"
            if formula.has(x_star) and OPTIMUM_CONDITION not in result.conditions:
                result.conditions.append(OPTIMUM_CONDITION)
            setattr(result, quantity, formula)
            return
        raise failure

    def _terms(self, quantity: str, fixed: Point) -> Terms:
        """Return the leading terms. The deviations between and within groups add their errors."""
        spectrum = self.model.spectrum
        if not spectrum.groups or quantity in ("rate", "noise_floor"):
            return self._confirmed_terms(quantity, fixed)
        terms: Terms = {}
        dimensions = n_groups - 1, n - n_groups
        for level, mode, dimension in zip(LEVELS, spectrum.modes, dimensions, strict=True):
            parts = {symbol: sp.Symbol(f"{symbol}_{level}") for symbol in (zeta, c)}
            for source, term in self._confirmed_terms(quantity, fixed | mode).items():
                # the noise is shared out in proportion to the levels' dimensions
                if source == sigma**2:
                    term = terms.get(source, 0) + term * (dimension / (n - 1)).xreplace(fixed)
                terms[source.xreplace(parts)] = term
        return terms

    def _confirmed_terms(self, quantity: str, fixed: Point) -> Terms:
        terms_of = exact_terms if self.result.is_exact else leading_terms
        terms = terms_of(self.model, quantity, fixed)
        if not self.check.confirms(quantity, terms, fixed):
            raise NoFormulaError(UNCONFIRMED)
        return terms

    def _fixings(self) -> Iterator[Point]:
        """Yield ever larger sets of symbols that keep the rule's own values."""
        model = self.model
        switches = {symbol for symbol, value in model.point.items() if value in (0, 1)}
        groups = (), [model.loop], switches, model.options, model.point
        never = {None, h, *(model.spectrum.symbols if model.spectrum.groups else ())}
        for group in dict.fromkeys(frozenset(group) - never for group in groups):
            yield model.fixed | {key: value for key, value in model.point.items() if key in group}

    def _judge(self) -> None:
        """Decide on bias and speed-up at the rule's own values, where a leading term may vanish."""
        model = self.model
        result = self.result
        exact = self.check.exact

        # The rule is biased if it has an offset, or a floor from anything but gradient noise.
        points = model.levels(model.point)
        if result.offset is not None and any(exact(point).final("offset") for point in points):
            result.is_biased = True
        if result.noise_floor is None:
            return
        if exact(model.point).final("noise_floor").keys() - {sigma**2}:
            result.is_biased = True
        elif result.offset is not None and not result.is_biased:
            result.is_biased = False

        with suppress(NoFormulaError):  # a rule may not work on other workers
            result.floor_exponent = self._floor_exponent()

    def _floor_exponent(self) -> float | None:
        """Return the floor's exponent in n. A rule that needs a number for n gets few workers."""
        model = self.model
        few_workers = [factor * model.workers for factor in (1, *MORE_WORKERS)]
        counts = few_workers if n in model.fixed else MANY_WORKERS
        noises = {count: self._noise(model.point | {n: sp.Integer(count)}) for count in counts}
        if min(noises.values()) <= 0:
            return None

        # The slopes of log(noise) in log(n), between consecutive counts.
        first, *later = (
            round(math.log(noises[more] / noises[fewer], more / fewer), 2)
            for fewer, more in pairwise(counts)
        )
        if later in ([], [first]):
            return first + 0.0  # no negative zero

        extrapolated = 2 * later[0] - first  # an error of order 1 / n halves as the workers double
        nearest = round(2 * extrapolated) / 2
        return nearest if abs(extrapolated - nearest) < EXPONENT_TOLERANCE else None

    def _noise(self, point: Point) -> float:
        """Return the floor without the share of the expected model, with all sources of size 1."""
        moments = self.check.exact(point)
        shrinkage = moments.final("shrinkage").get(x_star, 0)
        floor = sum(moments.final("noise_floor").values())
        return float(floor - moments.number(h / 2) * shrinkage**2)

    def _add_max_step_size(self) -> None:
        """Store the limit in closed form, with a note on where it holds."""
        model = self.model
        point = self.limiting_point
        if self.limit == math.inf:
            raise NoFormulaError("the search found no unstable step size")

        # Take the first candidate that runs confirm at another point.
        for limit, nearby in self._limits_at(point):
            scope = Scope(model, limit, point)
            others = chain(other_points(model, scope.fixed), nearby)
            other = next(filter(partial(holds, model, limit), others), None)
            if other and self.check.confirms_limit(limit, other):
                break
        else:
            if not self.check.confirms_search():
                raise NoFormulaError(UNCONFIRMED)
            as_number = f"lr < {self.limit:.4g} at {listed(point)}"
            raise NoFormulaError(f"no closed form was found; {as_number}")

        formula = self._factored(limit)
        here = f"here lr < {self.limit:.4g} at {listed({h: point[h]})}"
        parts = filter(None, (here if is_long(formula) else "", scope.note()))
        if note := "; ".join(parts):
            self.result.notes["max_step_size"] = note
        self.result.max_step_size = formula
        for bound in scope.bounds:  # last, since the time limit may end this
            if branch := self._other_branch(bound):
                note += f"; {branch}"
                self.result.notes["max_step_size"] = note

    def _limits_at(self, point: Point) -> Iterator[tuple[sp.Expr, list[Point]]]:
        """Yield formulas of the limit at `point`, each with points nearby at which it holds too."""
        model = self.model
        nearby = [*islice(other_points(model, model.given(point), near=point), NEARBY_POINTS)]
        for limit in candidate_limits(model, point) if self.round.is_rational() else ():
            # A formula can be right at one point by chance, and two branches can meet there.
            if holds(model, limit, point):
                agreeing = [other for other in nearby if holds(model, limit, other)]
                if 2 * len(agreeing) >= len(nearby):
                    yield limit, agreeing

    def _other_branch(self, bound: Bound) -> str:
        """Return the limit beyond a bound as a short formula or a number; nothing if it is 0."""
        model = self.model
        points = model.levels(self.limiting_point | {bound.symbol: bound.beyond})
        number, point = _strictest(model, points)
        if not 0 < number < math.inf:
            return ""
        values = {symbol: point[symbol] for symbol in (bound.symbol, model.loop) if symbol}
        for limit, _ in islice(self._limits_at(point), 1):
            formula = factored(limit, point)
            if not is_long(formula) and self.check.confirms_limit(limit, point):
                return f"at {listed(values)}: lr < {TEXT(formula)}"
        return f"at {listed(values | {h: point[h]})}: lr < {number:.4g}"

    def _factored(self, expression: sp.Expr) -> sp.Expr:
        # A little below the rule's own values, so that 1 - gap has a sign on the complete graph.
        model = self.model
        nearby = next(other_points(model, model.fixed, near=model.point), model.point)
        others = {n_groups: sp.Integer(model.spectrum.groups), lr: TINY_STEP}
        return factored(expression, nearby | others)


def _strictest(model: Model, points: list[Point]) -> tuple[float, Point]:
    """Return the smallest limit at any of `points`, and that point."""
    limits = [search_limit(model.round(point), point) for point in points]
    return min(limits), points[limits.index(min(limits))]
