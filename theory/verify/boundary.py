"""The points of a theorem's domain that its general derivation does not reach.

A step that divides by s says nothing at s = 0. A derivation that asks `proof.is_at(s, 0)` is run
once more at that point. Any other point where a divisor may be 0 is named as not derived: the
theorem states its bound there, but the proof does not give it.
"""

from collections.abc import Iterator, Sequence

import sympy as sp

from theory.common.algebra import factor_positive
from theory.common.positivity import Domain
from theory.proof.derivation import Proof, ProofError
from theory.proof.facts import depends_on_step
from theory.proof.forms import cancel_factors
from theory.symbols import H, T, k, t
from theory.theorem import Theorem
from theory.verify.soundness import soundness_failures


def point_text(proof: Proof) -> str:
    """Return the point of a derivation, such as "s = 0"; nothing for a general one."""
    return " and ".join(f"{symbol} = {value}" for symbol, value in proof.domain.point.items())


def derive_at_points(theorem: Theorem, general: Proof) -> tuple[list[Proof], list[str]]:
    """Return the derivations at the points that `general` names, and why a needed one fails.

    If `general` only divides by 0 at a point, a failure there leaves that point not derived.
    """
    proofs = []
    failures = []
    for (symbol, value), is_needed in general._facts.points.items():
        proof = Proof(general._facts.hypotheses.at(symbol, value))
        if proof.domain.is_empty():
            continue

        reasons = _failures_at_point(theorem, proof)
        if not reasons:
            further, reasons = derive_at_points(theorem, proof)
            proofs += [] if reasons else [proof, *further]
        if is_needed:
            failures += [f"at {point_text(proof)}, which the theorem admits: {x}" for x in reasons]
    return proofs, failures


def _failures_at_point(theorem: Theorem, proof: Proof) -> list[str]:
    """Run `proof`, and return why it does not give the stated bounds or smaller ones."""
    assert theorem.derive is not None
    try:
        bound = sp.sympify(theorem.derive(proof))
    except (ProofError, ZeroDivisionError) as error:
        return [str(error)]

    failures = soundness_failures(theorem, proof, bound)
    if not proof.assumptions_used <= theorem.assumes:
        failures.append("it uses a hypothesis that is not assumed")

    domain = proof.domain
    for derived, stated in ((bound, theorem.bound), (proof.perturbation, theorem.perturbation)):
        if stated is not None and not _is_at_most(
            derived, theorem.expand(sp.sympify(stated)), domain
        ):
            failures.append(f"the proof gives {derived}, not {stated}")
    for name, value in proof._facts.abbreviations.items():
        is_in_conditions = name in proof._facts.hypotheses.symbols
        if is_in_conditions and not domain.are_equal(value, theorem.expand(name)):
            failures.append(f"{name} is not {value}")
    return failures


def _is_at_most(derived: sp.Expr | None, stated: sp.Expr, domain: Domain) -> bool:
    if derived is None:
        return False
    return domain.are_equal(derived, stated) or domain.nonnegative(stated - derived)


def not_derived(proofs: Sequence[Proof]) -> tuple[str, ...]:
    """Return the equations, such as "gam*mu = 1", under which one of `proofs` may divide by 0."""
    equations = []
    for proof in proofs:
        facts = proof._facts
        divisors = (facts.expanded(x).xreplace(proof.domain.point) for x in facts.divisors)
        zeros = (zero for x in divisors for zero in _vanishing_factors(x, proof.domain))
        for zero in dict.fromkeys(zeros):
            equation = _equation(zero)
            if equation not in equations and not _is_derived_apart(zero, proof, proofs):
                equations.append(" and ".join(filter(None, (point_text(proof), equation))))
    return tuple(equations)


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


def _is_derived_apart(zero: sp.Expr, proof: Proof, proofs: Sequence[Proof]) -> bool:
    """Return whether `zero` vanishes only at a point of `proof` that is derived or excluded."""
    for symbol, value in proof._facts.points:
        if not (zero / (symbol - value)).cancel().is_number:
            continue
        domain = proof._facts.hypotheses.at(symbol, value)
        derived = [(x._facts.hypotheses.conditions, x.domain.point) for x in proofs]
        return (domain.conditions, domain.point) in derived or domain.is_empty()
    return False


def _equation(zero: sp.Expr) -> str:
    """Return ``zero = 0`` without minus signs, and with a number on the right."""
    negative = -sp.Add(*(x for x in sp.Add.make_args(zero) if x.could_extract_minus_sign()))
    left, right = sorted((zero + negative, negative), key=lambda side: side.is_number)
    return f"{left} = {right}"
