"""Python's floats as the numbers that their author wrote.

Python makes 0.5 of ``1/2`` before SymPy sees it, and a proof needs exact numbers.
"""

from fractions import Fraction
from functools import cache

import sympy as sp

# A float has 16 digits, so only by a rare accident does another number round to one with 9.
_MAX_DIGITS = 9


class InexactNumber(ValueError):
    """A float does not tell which number was meant."""


def exact(expression: sp.Basic | float) -> sp.Basic:
    """Replace each float by the short fraction or decimal that rounds to it; refuse any other.

    >>> from theory.common.exact import exact
    >>> exact(1 / 3), exact(0.1), exact(0.333)
    (1/3, 1/10, 333/1000)
    """
    return _without_floats(sp.sympify(expression))


@cache
def _without_floats(expression: sp.Basic) -> sp.Basic:
    if not (floats := expression.atoms(sp.Float)):
        return expression
    numbers = {x: _as_written(x) for x in floats}
    if isinstance(expression, sp.Rel):  # SymPy would decide it as if no symbol could be 0
        return expression.func(*(x.xreplace(numbers) for x in expression.args), evaluate=False)
    return expression.xreplace(numbers)


def _as_written(number: sp.Float) -> sp.Rational:
    value = float(number)
    if sp.Rational(value) == sp.Rational(number):  # SymPy's floats may have more digits
        fraction = Fraction(value).limit_denominator(10**_MAX_DIGITS // 1000)
        is_short = abs(fraction.numerator) * fraction.denominator < 10**_MAX_DIGITS
        if is_short and float(fraction) == value:
            return sp.Rational(fraction)
        if float(decimal := f"{value:.{_MAX_DIGITS}g}") == value:
            return sp.Rational(decimal)
    raise InexactNumber(
        f"the float {value!r} may be rounded, and a proof needs the exact number: "
        "write it with SymPy, as in sympy.Rational(1, 3) or sympy.sqrt(2)"
    )
