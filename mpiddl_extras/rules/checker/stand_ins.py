"""The step size and the round number that a traced rule sees.

Each allows only the uses from which a statement about many step sizes, or about all rounds,
follows. Any other use raises an exception. Trying some values would prove nothing about the others.
"""

import operator
from collections.abc import Callable
from numbers import Real
from typing import TYPE_CHECKING, Any, NoReturn

from mpiddl_extras.rules.runtime.recording import NotTraceable


class Opaque:
    """A value that reveals nothing, except through the methods of a subclass."""

    REASON = ""
    __array_ufunc__ = None  # NumPy's numbers then leave arithmetic to this class

    def _refuse(self, *_: object) -> NoReturn:
        raise NotTraceable(self.REASON)

    if not TYPE_CHECKING:  # so that a subclass may allow any of them
        __eq__ = __ne__ = __hash__ = __bool__ = __index__ = __float__ = __repr__ = _refuse
        __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __pow__ = __rpow__ = _refuse
        __truediv__ = __rtruediv__ = __floordiv__ = __mod__ = __divmod__ = __neg__ = _refuse


class Monomial(Opaque):
    """The number coefficient * lr**power, for every positive step size lr."""

    REASON = "needs a number for lr"
    free_symbols = frozenset({"lr"})  # by which the tracer recognizes a symbolic number

    def __init__(self, coefficient: float, power: int) -> None:
        self.coefficient = coefficient
        self.power = power

    def __mul__(self, other: object) -> Any:
        if isinstance(other, Monomial):
            return Monomial(self.coefficient * other.coefficient, self.power + other.power)
        if isinstance(other, Real):
            return Monomial(self.coefficient * float(other), self.power) if other else 0
        return NotImplemented

    def __add__(self, other: object) -> Any:
        if isinstance(other, Monomial) and other.power == self.power:
            return Monomial(self.coefficient + other.coefficient, self.power)
        return self if isinstance(other, Real) and other == 0 else self._refuse()

    def __pow__(self, exponent: object) -> Any:
        if not isinstance(exponent, int):
            self._refuse()
        return Monomial(self.coefficient**exponent, self.power * exponent)

    def __truediv__(self, other: Any) -> Any:
        return self * (1 / other)

    def __rtruediv__(self, other: object) -> Any:
        return self**-1 * other

    def __neg__(self) -> Any:
        return self * -1

    def __sub__(self, other: Any) -> Any:
        return self + -other

    def __gt__(self, other: object) -> bool:  # as in `assert lr > 0`
        return self.coefficient > 0 if isinstance(other, Real) and other == 0 else self._refuse()

    def __le__(self, other: object) -> bool:
        return not self > other

    __rmul__ = __mul__
    __radd__ = __add__


def _comparison(compare: Callable[[float, float], bool]) -> Callable[..., Any]:
    def method(self: RoundNumber, other: object) -> bool:
        if not isinstance(other, Real):
            self._refuse()
        self.is_late = self.is_late and self._number > float(other)
        return compare(self._number, float(other))

    return method


class RoundNumber(Opaque):
    """A round number that can only be compared with constants.

    `is_late` tells whether it exceeded them all. Every later round then gets the same answers.
    """

    REASON = "depends on the round, other than by comparing it with a constant"

    def __init__(self, number: int) -> None:
        self._number = number
        self.is_late = True

    __eq__ = _comparison(operator.eq)
    __ne__ = _comparison(operator.ne)
    __lt__ = _comparison(operator.lt)
    __le__ = _comparison(operator.le)
    __gt__ = _comparison(operator.gt)
    __ge__ = _comparison(operator.ge)

    def __bool__(self) -> Any:
        return self != 0

    def __reduce__(self) -> NoReturn:  # as when the rule keeps it in its state
        self._refuse()
