"""The leading terms in lr of the decay per round, noise floor, consensus error and offset."""

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from itertools import pairwise

import sympy as sp

from mpiddl_extras.rules.formulas.linear import LinearForm
from mpiddl_extras.rules.formulas.model import Model, Round
from mpiddl_extras.rules.formulas.moments import MEAN, Moment, Moments
from mpiddl_extras.rules.formulas.series import Series
from mpiddl_extras.rules.formulas.symbols import NoFormulaError, Point, lr

Matrix = dict[Moment, LinearForm]  # the row of each variable
Terms = dict[sp.Expr, sp.Expr]  # the factor of each source of error, such as sigma^2, or of 1

LOOP_LENGTHS = range(2, 8)  # these determine and confirm a polynomial of degree 4
MIN_LOOP_LENGTHS = 3
MAX_POLE = 2  # the highest power of a loop's length in a denominator


def leading_terms(model: Model, quantity: str, fixed: Point) -> Terms:
    """Return the leading term for each source, in the symbols that are not `fixed`."""
    if model.loop is None or model.loop in fixed:
        return _terms(model.round(fixed).at(fixed), quantity)

    def terms_at(length: int) -> Terms:
        return leading_terms(model, quantity, fixed | {model.loop: sp.Integer(length)})

    return _interpolate(terms_at, model.loop)


def exact_terms(model: Model, quantity: str, fixed: Point) -> Terms:
    """Return the whole term for each source. That is feasible only for a small round."""
    if model.loop is not None and model.loop not in fixed:
        raise NoFormulaError(f"it is no polynomial in {model.loop}")

    round_ = model.round(fixed).at(fixed)
    moments = Moments(round_, round_.field(), homogeneous=quantity == "rate")
    if quantity != "rate":
        return {source: value.as_expr() for source, value in moments.final(quantity).items()}

    # The decay is exact only if the mean is a single variable, which each round multiplies.
    (key, row), *others = moments.first_moments(MEAN).items()
    if others or round_.calls > 1:
        raise NoFormulaError("the decay is no multiple of lr; write it as lr * decay")
    return {sp.S.One: 1 - row[key].as_expr()}


def _terms(round_: Round, quantity: str) -> Terms:
    """Return the leading terms for a round whose loop, if any, has a fixed length."""
    if quantity == "gradients":
        return {sp.S.One: round_.gradients}

    as_series = partial(Series.of, field=round_.field())
    if quantity == "rate":
        moments = Moments(round_, as_series, homogeneous=True)
        return {sp.S.One: _rate(moments) / round_.calls}

    final = Moments(round_, as_series).final(quantity)
    return {source: series.leading_term() for source, series in final.items()}


def _rate(moments: Moments) -> sp.Expr:
    """Return 1 - |z| for the eigenvalue z of the expected mean that is nearest to 1."""
    coefficients = _characteristic_polynomial(moments)
    while not coefficients[0]:  # a conserved sum
        del coefficients[0]
    zero = moments.number(sp.S.Zero)
    constant, linear, quadratic, cubic, *_ = *coefficients, zero, zero, zero

    # A mode is slow if z = 1 at lr = 0. Each one makes a further coefficient vanish there.
    slow_modes = next(power for power, value in enumerate(coefficients) if value.at(0))
    if slow_modes == 1:
        return (constant / linear).leading_term()
    if slow_modes != 2:
        raise NoFormulaError(f"{slow_modes} modes slow down with the step size, not one or two")

    # The two slow values of 1 - z have this product and sum.
    product = constant / quadratic
    total = (linear - product * cubic) / quadratic

    # They are the roots of w^2 - total w + product. If complex, |z|^2 = 1 - total + product.
    if not total or product.order() < 2 * total.order():  # a damped oscillation
        return (total - product).leading_term() / 2
    if product.order() > 2 * total.order():  # one root is far smaller than the other
        return (product / total).leading_term()

    # Both roots have the same order in lr: take the smaller one, or their real part.
    half = total.leading_term().subs(lr, 1) / 2
    discriminant = sp.factor(half**2 - product.leading_term().subs(lr, 1))
    root = sp.sqrt(sp.Max(0, discriminant))
    return lr ** total.order() * (half - root)


def _characteristic_polynomial(moments: Moments) -> list[Series]:
    """Return the mean's polynomial in z - 1, lowest power first (Faddeev-LeVerrier)."""
    one = moments.one
    matrix = _add_to_diagonal(moments.first_moments(MEAN), -one)

    # From P = 0 and c = 1, each degree takes P <- matrix (P + c I) and c <- -trace(P) / degree.
    coefficients = [one]
    power = {key: LinearForm() for key in matrix}
    for degree in range(1, len(matrix) + 1):
        power = _multiply(matrix, _add_to_diagonal(power, coefficients[0]))
        diagonal = [row[key] for key, row in power.items() if key in row]
        trace = sum(diagonal, moments.number(sp.S.Zero))
        coefficients.insert(0, trace * moments.number(sp.Rational(-1, degree)))
    return coefficients


def _add_to_diagonal(matrix: Matrix, value: Series) -> Matrix:
    return {key: row + LinearForm({key: value}) for key, row in matrix.items()}


def _multiply(left: Matrix, right: Matrix) -> Matrix:
    product = {}
    for key, row in left.items():
        product[key] = LinearForm.sum(right[column] * value for column, value in row.items())
    return product


def _interpolate(terms_at: Callable[[int], Terms], length: sp.Symbol) -> Terms:
    """Return the terms for any `length` of a loop, from those for a few short loops."""
    tables = defaultdict[sp.Expr, dict[int, sp.Expr]](dict)
    for count, value in enumerate(LOOP_LENGTHS, 1):
        for source, term in terms_at(value).items():
            tables[source][value] = term

        if count >= MIN_LOOP_LENGTHS:
            fits = {source: _fit(table, length) for source, table in tables.items()}
            if None not in fits.values():
                return fits

    raise NoFormulaError(f"it is no polynomial in {length}")


def _fit(table: dict[int, sp.Expr], length: sp.Symbol) -> sp.Expr | None:
    """Return a polynomial over a power of `length` that fits with a value to spare (Newton)."""
    _, (variable, *values) = sp.sfield([length, *table.values()])

    for pole in range(MAX_POLE + 1):
        # Fit value * length^pole. Its forward differences vanish beyond the polynomial's degree.
        differences = [value * node**pole for node, value in zip(table, values, strict=True)]
        total = 0 * variable
        basis = 1 / variable**pole
        for degree, node in enumerate(table, 1):
            if not any(differences):
                return total.as_expr()
            total += differences[0] * basis
            basis *= (variable - node) / degree
            differences = [after - before for before, after in pairwise(differences)]

    return None
