"""Sparse linear forms, and Gaussian elimination for the stationary point of a linear recursion."""

from collections.abc import Hashable, Iterable, Mapping
from typing import Any, NamedTuple

from mpiddl_extras.rules.formulas.series import Series
from mpiddl_extras.rules.formulas.symbols import NoFormulaError

Scalar = Any  # of any one field: floats, fractions, rational functions or series
DRIFT = "a vector drifts without bound"


class LinearForm(dict[Any, Scalar]):
    """A linear combination of the keys. Arithmetic drops the coefficients that become zero."""

    def __add__(self, other: LinearForm) -> LinearForm:
        return LinearForm.sum((self, other))

    def __mul__(self, factor: Scalar) -> LinearForm:
        return LinearForm({key: value * factor for key, value in self.items() if factor})

    @staticmethod
    def sum(forms: Iterable[Mapping[Any, Scalar]]) -> LinearForm:
        """Return the sum of `forms`."""
        total = LinearForm()
        for form in forms:
            for key, value in form.items():
                total[key] = total[key] + value if key in total else value
                if not total[key]:
                    del total[key]
        return total


class Origin(NamedTuple):
    """The key under which a row records how much of the equation of `unknown` it contains."""

    unknown: Hashable


def eliminate(recursion: Mapping[Any, LinearForm], one: Scalar) -> dict[Hashable, LinearForm]:
    """Return the rows, by pivot and in order, of the equations unknown = recursion[unknown].

    A combination of rows that vanishes is a conserved sum, such as the mean of SCAFFOLD's control
    variates. The state starts at zero, so the equation that this sum is zero takes its place.
    """
    rows = [form + LinearForm({key: -one, Origin(key): one}) for key, form in recursion.items()]
    pivots: dict[Hashable, LinearForm] = {}
    while rows:
        # Take the row with the fewest unknowns, which keeps the others sparse.
        rows.sort(key=lambda row: len(row.keys() & recursion.keys()))
        row = rows.pop(0)
        if unknowns := [key for key in row if key in recursion]:
            pivot = min(unknowns, key=lambda key: _order(row[key]))
            pivots[pivot] = row
            rows = [substitute(other, {pivot: row}) for other in rows]
        elif row and all(isinstance(key, Origin) for key in row):  # the unknowns have cancelled
            conserved = LinearForm({key.unknown: value for key, value in row.items()})
            rows.append(substitute(conserved, pivots))
        else:
            raise NoFormulaError(DRIFT)
    return pivots


def substitute(form: LinearForm, pivots: Mapping[Hashable, LinearForm]) -> LinearForm:
    """Return `form` without the pivots, using that each of their rows is zero."""
    for pivot, row in pivots.items():
        if pivot in form:
            form = form + row * (-form[pivot] / row[pivot])
    return form


def _order(value: Scalar) -> int:
    """Return the power of lr in a pivot. The lower it is, the fewer terms cancel later."""
    return value.order() if isinstance(value, Series) else 0
