"""Expressions as quotients of sparse integer polynomials.

SymPy's `together`, `expand` and `cancel` rebuild expression trees at every step. The same exact
arithmetic is many times faster in its sparse polynomial rings. Denominators are kept as products
of irreducible factors, so common factors are found by division, without a multivariate gcd.

A polynomial maps each monomial m, a tuple with the exponent of every variable, to its coefficient
c.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping
from functools import cache
from itertools import compress
from math import prod

import sympy as sp
from sympy.polys.rings import PolyElement, PolyRing

# A numerator, and the denominator's factors with their multiplicities.
_Quotient = tuple[PolyElement, Counter[PolyElement]]


@cache
def _ring(size: int) -> PolyRing:
    return PolyRing(f"x:{size or 1}", sp.ZZ)


def _is_arithmetic(e: sp.Expr) -> bool:
    return bool(e.is_Rational or e.is_Add or e.is_Mul or e.is_Pow and e.exp.is_Integer)


@cache
def variables(expression: sp.Expr) -> frozenset[sp.Expr]:
    """Return the symbols, roots and functions of which `expression` is a rational function."""
    if _is_arithmetic(expression):
        return frozenset().union(*map(variables, expression.args))
    return frozenset({expression})


@cache
def _irreducible(
    terms: frozenset[tuple[tuple[int, ...], int]], size: int
) -> tuple[int, list[tuple[PolyElement, int]]]:
    constant, factors = _ring(size).from_dict(dict(terms)).factor_list()
    return int(constant), factors


def _factorize(p: PolyElement) -> tuple[int, Counter[PolyElement]]:
    """Return the sign and the irreducible factors, factoring in only the variables that occur."""
    if not p:
        raise ZeroDivisionError("a denominator is identically zero")

    # Take out each variable's lowest power, and factor the rest in a ring of the remaining ones.
    ring = p.ring
    lowest = p.tail_degrees()
    found = +Counter(dict(zip(ring.gens, lowest, strict=True)))
    used = [i for i, degree in enumerate(p.degrees()) if degree > lowest[i]]
    terms = frozenset((tuple(m[i] - lowest[i] for i in used), c) for m, c in p.items())
    constant, factors = _irreducible(terms, len(used)) if used else (int(p.LC), [])

    # Write the factors in the full ring again.
    for factor, power in factors:
        sparse_terms = ((dict(zip(used, m, strict=True)), c) for m, c in factor.items())
        dense = {tuple(m.get(i, 0) for i in range(ring.ngens)): c for m, c in sparse_terms}
        found[ring.from_dict(dense)] += power
    if abs(constant) > 1:
        found[ring(abs(constant))] += 1
    return 1 if constant > 0 else -1, found


class RationalFunction:
    """An expression as a quotient of polynomials in its `variables`.

    `roots` maps a variable g to (base, q) with g^q = base. Numerators are reduced with it.
    """

    def __init__(
        self, expression: sp.Expr, roots: Mapping[sp.Expr, tuple[sp.Expr, int]] | None = None
    ) -> None:
        self._roots = roots or {}
        found = variables(expression).union(*(variables(base) for base, _ in self._roots.values()))
        self.variables = sorted(found, key=sp.default_sort_key)
        self._ring = _ring(len(found))
        pairs = zip(self.variables, self._ring.gens, strict=False)
        self._known: dict[sp.Expr, _Quotient] = {x: (g, Counter()) for x, g in pairs}
        self._expression = expression

    def numerator(self) -> PolyElement:
        """Return a polynomial that is zero exactly if the expression is."""
        return self._reduce_roots(self._quotient(self._expression)[0])

    def cancelled(self) -> tuple[PolyElement, PolyElement]:
        """Return the numerator and the denominator, without their common factors."""
        num = self.numerator()
        factors = self._quotient(self._expression)[1].copy()
        for factor in factors:
            while factors[factor] and not factor.is_ground:
                quotient = _exact_quotient(num, factor)
                if quotient is None:
                    break
                num = quotient
                factors[factor] -= 1
        den = self._reduce_roots(self._product(factors))
        common = sp.ZZ.gcd(num.content(), den.content())
        return num.quo_ground(common), den.quo_ground(common)

    def factor_list(self) -> tuple[sp.Rational, list[tuple[sp.Expr, int]]]:
        """Return the constant and the irreducible factors, with positive and negative powers."""
        num, den = self._quotient(self._expression)
        sign, factors = _factorize(num) if num else (0, Counter())
        factors.subtract(den)
        found = [(self.as_expr(p), power) for p, power in factors.items() if power]
        constant = sp.Mul(sign, *(p**power for p, power in found if p.is_Rational))
        return constant, [(p, power) for p, power in found if not p.is_Rational]

    def as_expr(self, polynomial: PolyElement) -> sp.Expr:
        """Return `polynomial` as an expanded expression."""
        terms = []
        for exponents, coefficient in polynomial.items():
            pairs = zip(self.variables, exponents, strict=False)
            powers = [(variable, power) for variable, power in pairs if power]
            terms.append(_monomial(int(coefficient), *powers))
        return sp.Add(*terms)

    def _product(self, factors: Counter[PolyElement]) -> PolyElement:
        return prod((p**power for p, power in factors.items()), start=self._ring.one)

    def _quotient(self, e: sp.Expr) -> _Quotient:
        if e not in self._known:
            self._known[e] = self._compute_quotient(e)
        return self._known[e]

    def _compute_quotient(self, expression: sp.Expr) -> _Quotient:
        """Return the numerator and the denominator's factors of a number, power, product or sum."""
        if expression.is_Rational:
            return self._ring(expression.p), Counter(
                {self._ring(expression.q): 1} if expression.q > 1 else {}
            )

        if expression.is_Pow:
            num, den = self._quotient(expression.base)
            power = abs(int(expression.exp))
            if expression.exp < 0:
                sign, factors = _factorize(self._reduce_roots(num))
                num = sign * self._product(den)
                den = factors
            return num**power, Counter({p: power * count for p, count in den.items()})

        # A product multiplies the denominators, and a sum takes their least common multiple.
        parts = [self._quotient(x) for x in expression.args]
        den = Counter()
        for _, factors in parts:
            if factors:
                den = den + factors if expression.is_Mul else den | factors
        if expression.is_Mul:
            return prod(num for num, _ in parts), den
        nums = (num * self._product(den - factors) if den else num for num, factors in parts)
        return sum(nums), den

    def _reduce_roots(self, p: PolyElement) -> PolyElement:
        """Replace g^q by its base, for each root g whose base is a polynomial."""
        for root, (base, q) in self._roots.items():
            i = self.variables.index(root)
            if p.degree(i) >= q and not self._quotient(base)[1]:
                high = {(*m[:i], m[i] - q, *m[i + 1 :]): c for m, c in p.items() if m[i] >= q}
                low = {m: c for m, c in p.items() if m[i] < q}
                return self._reduce_roots(p.new(low) + p.new(high) * self._quotient(base)[0])
        return p


def _exact_quotient(p: PolyElement, factor: PolyElement) -> PolyElement | None:
    """Return p / factor if that is a polynomial. Integer values rule out most factors quickly."""
    if len(factor) == 1:  # a single variable
        i = factor.LM.index(1)
        return p.quo_term(factor.LT) if all(m[i] for m in p) else None
    num, den = (sum(c * _at_test_point(m) for m, c in x.items()) for x in (p, factor))
    if den and num % den:
        return None

    # SymPy's division takes quadratic time. So divide the coefficient of each monomial in the
    # variables that the factor lacks.
    lacks = [not degree for degree in factor.degrees()]
    parts: dict[tuple[int, ...], PolyElement] = defaultdict(lambda: p.ring.zero)
    for m, c in p.items():
        parts[tuple(compress(m, lacks))][m] = c

    quotient = p.ring.zero
    for part in parts.values():
        terms, remainder = part.div(factor)
        if remainder:
            return None
        quotient.update(terms)
    return quotient


@cache
def _at_test_point(monomial: tuple[int, ...]) -> int:
    return int(prod((101 + 38 * i * i) ** power for i, power in enumerate(monomial)))


@cache
def _monomial(coefficient: int, *powers: tuple[sp.Expr, int]) -> sp.Expr:
    return sp.Mul(coefficient, *(x**power for x, power in powers))
