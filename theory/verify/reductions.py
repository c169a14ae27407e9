"""Reductions between theorems in special cases such as H = 1, lam = 0, delta = 1 or n = 1.

Each reduction is proved symbolically: EQUALS by an exact zero test, IMPLIED_BY by the sign of the
difference of the bounds on the first theorem's domain.
"""

import sympy as sp

from theory.catalogue import THEOREMS
from theory.common.algebra import are_equal, evaluate_sums
from theory.common.positivity import Domain
from theory.proof.rules import WEIGHT_DECAY
from theory.statement import Relation
from theory.symbols import T
from theory.theorem import Reduction, Theorem

# Any number between 0 and 1. The sign prover cannot tell that (1 - gam mu/2)^T is one.
_FRACTION = 1 / (1 + sp.Dummy("slack", positive=True))


def reduction_failure(theorem: Theorem, reduction: Reduction) -> str:
    """Return why `reduction` is not proved; empty if it is."""
    target = THEOREMS[reduction.to]
    if theorem.measure.quantity != target.measure.quantity:
        return f"{theorem.measure.name} is not {target.measure.name}"

    # The special case must lie within the conditions of both theorems.
    source_values = dict(reduction.substitution)
    given = reduction.target_values
    target_values = source_values if given is None else dict(given)
    given_conditions = map(theorem.expand, (*theorem.conditions, *reduction.assuming))
    conditions = [c.subs(source_values) for c in given_conditions]
    if sp.false in conditions:
        return "the conditions exclude the limit"
    domain = Domain(c for c in conditions if c != sp.true)
    for condition in target.requirements:
        required = target.expand(condition).subs(target_values)
        if required != sp.true and not domain.implies(required):
            return f"{reduction.to} needs {required}"

    # Compare the two bounds there.
    left, right = (
        domain.resolve(evaluate_sums(side.expand(side.bound).subs(values)))
        for side, values in ((theorem, source_values), (target, target_values))
    )
    if reduction.relation is Relation.EQUALS:
        return "" if are_equal(left, right) else f"{left} is not {right}"
    difference = left - right
    if difference.has(WEIGHT_DECAY**T) and domain.nonnegative(WEIGHT_DECAY, strict=True):
        difference = difference.xreplace({WEIGHT_DECAY**T: _FRACTION})
    return "" if domain.nonnegative(difference) else f"{left} is not proved to exceed {right}"
