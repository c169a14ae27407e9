"""Whether a step of a derivation may divide by 0 on its domain.

Such a step says nothing where its divisor is 0. So the conditions must exclude that point, or it
must have a derivation of its own (`theory.verify.boundary`).
"""

from collections.abc import Iterator

import sympy as sp

from theory.common.algebra import factor_positive
from theory.common.positivity import Domain, value_at
from theory.proof.derivation import Proof
from theory.proof.facts import depends_on_step
from theory.proof.forms import cancel_factors
from theory.symbols import H, T, k, t

_FOR_CONSTANT = (
    "exclude that by a condition such as `*theory.statement.positive({0})`, or derive the bound "
    "there under `if proof.is_at({0}, 0):`"
)
_FOR_STEP = "choose a divisor that is 0 at no step, such as t + 1 for t"


def division_failures(proof: Proof) -> Iterator[str]:
    """Yield each factor by which a step divides and which may be 0, with its first such step."""
    facts = proof._facts
    first_steps: dict[sp.Expr, int] = {}
    for divisor, step in facts.divisors.items():
        value = value_at(facts.expanded(divisor), proof.domain.point)
        for factor in _vanishing_factors(value, proof.domain):
            first_steps.setdefault(factor, step)

    for factor, step in first_steps.items():
        if not _is_derived_apart(factor, proof):
            shown = -factor if proof.domain.nonnegative(-factor) else factor
            remedy = _FOR_STEP if depends_on_step(factor) else _FOR_CONSTANT.format(shown)
            yield f"step {step} divides by {shown}, which may be 0: {remedy}"


def _is_derived_apart(factor: sp.Expr, proof: Proof) -> bool:
    """Return whether `factor` is 0 only at a point at which `proof` is derived again."""
    quotients = (sp.cancel(factor / (symbol - value)) for symbol, value in proof._facts.points)
    return any(not list(_vanishing_factors(x, proof.domain)) for x in quotients)


def _vanishing_factors(divisor: sp.Expr, domain: Domain) -> Iterator[sp.Expr]:
    """Yield the factors of `divisor` that are not proved to differ from 0."""
    if divisor.is_Mul:
        for factor in divisor.args:
            yield from _vanishing_factors(factor, domain)
    elif divisor.is_Pow:
        if not divisor.exp.is_negative:  # else its base is a divisor of its own
            yield from _vanishing_factors(divisor.base, domain)
    elif not _is_nonzero(divisor, domain):
        factored = factor_positive(divisor)
        if factored.is_Mul or factored.is_Pow:
            yield from _vanishing_factors(factored, domain)
        else:
            yield factored


def _is_nonzero(value: sp.Expr, domain: Domain) -> bool:
    """Return whether it is proved that `value` is 0 nowhere on the domain."""
    if depends_on_step(value):  # T - t and H - k are at least 1, as any T and H are
        shifted = value.xreplace({T: T + t, H: H + k})
        if any(Domain().nonnegative(x, strict=True) for x in (shifted, -shifted)):
            return True
    if any(domain.nonnegative(x, strict=True) for x in (value, -value)):
        return True
    if value.is_positive and all(domain.nonnegative(x, strict=True) for x in value.free_symbols):
        return True  # SymPy knows the signs of functions, but takes every symbol to be positive

    # The domain knows little about a root or a power, so compare it with the other terms.
    for power in sp.ordered(x for x in value.atoms(sp.Pow) if not x.exp.is_Integer):
        if value.primitive()[1] in (1 - power, power - 1):
            factors = power.exp, power.base - 1, power.base + 1
            return all(_is_nonzero(factor, domain) for factor in factors)
        if power.exp == sp.S.Half:
            squares = sp.expand(value * value.xreplace({power: -power}))
            if not squares.has(power) and _is_nonzero(squares, domain):
                return True

    slacks = (c.gts - c.lts for c in domain.conditions if isinstance(c, (sp.Lt, sp.Gt)))
    return any(cancel_factors(value / slack).is_number for slack in slacks)
