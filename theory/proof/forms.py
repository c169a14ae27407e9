"""Linear forms, the representation of inequalities in the proof kernel.

A *vector* is a formal sum of base vectors. A *stack* u = (u_1, ..., u_n) holds one vector per
worker. It splits into its mean and its *deviation* u~ from the mean, which are orthogonal under
<u, v> = (1/n) sum_i E<u_i, v_i>, so `inner` drops mixed products. An *atom* is an inner product of
two base vectors, the square root of a second moment, or a named non-negative scalar such as
F = E f(v_t) - f*. A *form* is a linear combination of atoms with sympy coefficients, and a *claim*
states that a form is >= 0 (or = 0).
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, cached_property
from types import MappingProxyType
from typing import NamedTuple, NoReturn

import sympy as sp
from sympy.printing.str import StrPrinter

from theory.common.algebra import at_reference, factor_positive
from theory.common.exact import exact
from theory.common.fractions import RationalFunction, variables

_STACK_MARK = ContextVar("stack mark", default="")


@contextmanager
def print_worker_index() -> Iterator[None]:
    """Print a whole stack as u[i], to tell it from its mean u."""
    token = _STACK_MARK.set("[i]")
    try:
        yield
    finally:
        _STACK_MARK.reset(token)


class Base(NamedTuple):
    """A base vector: the mean of a stack, its deviation or the whole stack."""

    name: str
    part: str

    def __str__(self) -> str:
        return self.name + {"deviation": "~", "whole": _STACK_MARK.get()}.get(self.part, "")


class _Atom:
    """A term of a form. It has no coefficient, and so no arithmetic."""

    def _refuse(self, other: object = None) -> NoReturn:
        raise TypeError(f"{self} only names a term; calculate with Form.of(term, coefficient)")

    __add__ = __radd__ = __sub__ = __rsub__ = __neg__ = _refuse
    __mul__ = __rmul__ = __truediv__ = _refuse


@dataclass(frozen=True)
class Inner(_Atom):
    """E<left, right>, averaged over workers; non-negative if both are the same."""

    left: Base
    right: Base

    @property
    def nonnegative(self) -> bool:
        """Whether the atom is a square."""
        return self.left == self.right

    def __str__(self) -> str:
        return f"|{self.left}|^2" if self.nonnegative else f"<{self.left},{self.right}>"


@dataclass(frozen=True)
class Norm(_Atom):
    """sqrt(E|base|^2)."""

    base: Base
    nonnegative = True

    def __str__(self) -> str:
        return f"|{self.base}|"


@dataclass(frozen=True)
class RootMeanSquare(_Atom):
    """sqrt((1/T) sum_{t<T} E|base|^2), one number for the whole run."""

    base: Base
    nonnegative = True

    def __str__(self) -> str:
        return f"rms({self.base})"


@dataclass(frozen=True)
class Scalar(_Atom):
    """A non-negative number, such as a gap of function values."""

    name: str
    nonnegative = True

    def __str__(self) -> str:
        return self.name


Atom = Inner | Norm | RootMeanSquare | Scalar
ONE = Scalar("1")


@dataclass(frozen=True)
class _Combination[Term]:
    """An immutable, hashable mapping from terms to their coefficients."""

    terms: Mapping[Term, sp.Expr]

    def __post_init__(self) -> None:
        object.__setattr__(self, "terms", MappingProxyType(dict(self.terms)))

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (dict(self.terms),)

    def __hash__(self) -> int:
        return self._hash

    @cached_property
    def _hash(self) -> int:
        return hash(frozenset(self.terms.items()))

    def _require_same_kind(self, other: object) -> None:
        if not isinstance(other, type(self)):
            self._refuse_sum(other)

    def _refuse_sum(self, other: object) -> NoReturn:
        kind = type(self).__name__
        raise TypeError(
            f"a sum with the {kind} {self} needs another {kind}, not {other}. "
            "As forms, a number c is Form.of(ONE, c), a term x is Form.of(x), "
            "and the squared norm of a vector u is norm2(u)"
        )

    __radd__ = __rsub__ = _refuse_sum


class Vector(_Combination[Base]):
    """A formal sum of base vectors with sympy coefficients."""

    @classmethod
    def of(cls, base: Base) -> Vector:
        """Return the base vector `base`."""
        return cls({base: sp.Integer(1)})

    @classmethod
    def mean(cls, name: str) -> Vector:
        """Return the mean of the stack `name`."""
        return cls.of(Base(name, "mean"))

    @classmethod
    def deviation(cls, name: str) -> Vector:
        """Return the deviation of the stack `name` from its mean."""
        return cls.of(Base(name, "deviation"))

    @classmethod
    def stack(cls, name: str) -> Vector:
        """Return the whole stack `name`, one vector per worker."""
        return cls.mean(name) + cls.deviation(name)

    def part(self, part: str) -> Vector:
        """Return the ``"mean"`` or the ``"deviation"`` of this stack."""
        return Vector({b: c for b, c in self.terms.items() if b.part == part})

    def __add__(self, other: Vector) -> Vector:
        self._require_same_kind(other)
        bases = [*self.terms, *(b for b in other.terms if b not in self.terms)]
        return Vector({b: self.terms.get(b, 0) + other.terms.get(b, 0) for b in bases})

    def __rmul__(self, factor: sp.Expr | int) -> Vector:
        factor = exact(factor)
        return Vector({b: factor * c for b, c in self.terms.items()})

    __mul__ = __rmul__

    def __truediv__(self, divisor: sp.Expr | int) -> Vector:
        return self.__rmul__(1 / exact(divisor))

    def __neg__(self) -> Vector:
        return -1 * self

    def __sub__(self, other: Vector) -> Vector:
        self._require_same_kind(other)
        return self + (-other)

    def __str__(self) -> str:
        return _sum_text((c, base) for base, c in self.terms.items() if c != 0)


class Form(_Combination[Atom]):
    """A linear combination of atoms."""

    @classmethod
    def of(cls, atom: Atom, coefficient: sp.Expr | int = 1) -> Form:
        """Return `coefficient` times `atom`."""
        return cls({atom: exact(coefficient)})

    @classmethod
    def total(cls, forms: Iterable[Form]) -> Form:
        """Return the sum of `forms`; coefficients are cancelled, zero ones dropped."""
        collected: dict[Atom, list[sp.Expr]] = {}
        for form in forms:
            for atom, c in form.terms.items():
                collected.setdefault(atom, []).append(c)
        terms = {
            key: summands[0] if len(summands) == 1 else cancel_factors(sp.Add(*summands))
            for key, summands in collected.items()
        }
        return cls({key: c for key, c in terms.items() if c != 0})

    def __getitem__(self, atom: Atom) -> sp.Expr:
        return self.terms.get(atom, sp.S.Zero)

    def __add__(self, other: Form) -> Form:
        self._require_same_kind(other)
        return Form.total((self, other))

    def __neg__(self) -> Form:
        return -1 * self

    def __sub__(self, other: Form) -> Form:
        self._require_same_kind(other)
        return Form.total((self, -other))

    def __rmul__(self, factor: sp.Expr | int) -> Form:
        factor = exact(factor)
        return Form({a: factor * c for a, c in self.terms.items()} if factor != 0 else {})

    __mul__ = __rmul__

    def __truediv__(self, divisor: sp.Expr | int) -> Form:
        return self.__rmul__(1 / exact(divisor))

    def without(self, *atoms: Atom) -> Form:
        """Return the form with `atoms` left out."""
        return Form({a: c for a, c in self.terms.items() if a not in atoms})

    def __str__(self) -> str:
        return _sum_text((c, atom) for atom, c in self.terms.items())


def _sum_text(terms: Iterable[tuple[sp.Expr, Atom | Base]]) -> str:
    return " + ".join(_term_text(sp.sympify(c), x) for c, x in terms).replace("+ -", "- ") or "0"


def _term_text(coefficient: sp.Expr, atom: Atom | Base) -> str:
    if atom == ONE:
        return _text(coefficient)
    if coefficient == 1:
        return str(atom)
    named = f"({atom})" if " - " in str(atom) else str(atom)
    if coefficient == -1:
        return f"-{named}"
    text = _text(coefficient)
    return f"({text}) {named}" if coefficient.is_Add else f"{text} {named}"


@cache
def cancel_factors(coefficient: sp.Expr) -> sp.Expr:
    """Cancel common factors in a coefficient, leaving roots and powers r**T unchanged."""
    coefficient = sp.sympify(coefficient)
    if not coefficient.has(sp.Add):
        return coefficient
    # Write every half-integer power of a base with one variable, its square root.
    halves = [x for x in variables(coefficient) if x.is_Pow and (2 * x.exp).is_Integer]
    in_roots = coefficient.xreplace({x: _root(x.base) ** (2 * x.exp) for x in halves})
    bases = {_root(x.base): x.base for x in halves}
    rational = RationalFunction(in_roots, {g: (x, 2) for g, x in bases.items() if in_roots.has(g)})
    num, den = map(rational.as_expr, rational.cancelled())
    return (num / den).xreplace({g: sp.sqrt(base) for g, base in bases.items()})


@cache
def _root(base: sp.Expr) -> sp.Dummy:
    return sp.Dummy(f"sqrt({base})", positive=True)


class BoundSymbol(sp.Dummy):  # type: ignore[misc]
    """A symbol for a previously derived bound, printed as its name."""

    def _sympystr(self, printer: object) -> str:
        return str(self.name)


@cache
def shortest_form(coefficient: sp.Expr) -> sp.Expr:
    """Factor a coefficient if that gives fewer minus signs or, on a tie, no more characters."""
    if len(variables(coefficient)) > 7:  # slow, and a long bound reads better as derived
        return coefficient
    forms = (factor_positive(coefficient), coefficient)
    return min(forms, key=lambda form: (_text(form).count("-"), len(_text(form))))


class _Printer(StrPrinter):  # type: ignore[misc]
    """Prints the positive terms of a sum first: 1 - gam*mu."""

    def _as_ordered_terms(self, expr: sp.Add, order: str | None = None) -> list[sp.Expr]:
        return sorted(expr.as_ordered_terms(), key=lambda x: bool(x.as_coeff_Mul()[0] < 0))


@cache
def _text(expression: sp.Expr) -> str:
    return str(_Printer().doprint(expression))


@dataclass(frozen=True)
class Inequality:
    """`form` >= 0, or `form` = 0 if `equality`. Building a claim does not prove it."""

    form: Form
    equality: bool = False

    def __str__(self) -> str:
        # Terms that are negative at typical parameter values are printed on the left.
        minus = {a: -c for a, c in self.form.terms.items() if at_reference(c).is_negative}
        plus = self.form.without(*minus).terms
        left, right = (Form({a: shortest_form(c) for a, c in x.items()}) for x in (minus, plus))
        return f"{left} {'=' if self.equality else '<='} {right}"


@cache
def inner(u: Vector, v: Vector) -> Form:
    """Return <u, v> as a form; products of a mean and a deviation vanish."""
    products = []
    for left, left_factor in sorted(u.terms.items()):
        for right, right_factor in sorted(v.terms.items()):
            are_orthogonal = {left.part, right.part} == {"mean", "deviation"}
            if not are_orthogonal and left_factor * right_factor != 0:
                products.append(Form({Inner(*sorted((left, right))): left_factor * right_factor}))
    return Form.total(products)


def norm2(u: Vector) -> Form:
    """Return |u|^2 as a form."""
    return inner(u, u)
