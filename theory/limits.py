"""Reductions between theorems in special cases such as H = 1, lam = 0, delta = 1 or n = 1.

Each reduction is proved symbolically: EQUALS by an exact zero test, IMPLIED_BY by the sign of the
difference of the bounds on the first theorem's domain. ``python -m theory.limits`` lists them.
"""

import signal

import sympy as sp

from theory.catalogue import THEOREMS
from theory.proof.algebra import evaluate_sums, same
from theory.proof.positivity import Domain
from theory.statement import Kind
from theory.theorem import Limit, Theorem


def limit_problem(theorem: Theorem, limit: Limit) -> str:
    """Return why `limit` is not proved; empty if it is."""
    target = THEOREMS[limit.to]
    if theorem.measure.quantity != target.measure.quantity:
        return f"{theorem.measure.name} is not {target.measure.name}"
    source_values = dict(limit.substitution)
    target_values = source_values if limit.target is None else dict(limit.target)
    conditions = [c.subs(source_values) for c in (*theorem.conditions, *limit.assuming)]
    if sp.false in conditions:
        return "the conditions exclude the limit"
    domain = Domain(c for c in conditions if c != sp.true)
    for condition in target.requirements:
        required = condition.subs(target_values)
        if required != sp.true and not domain.implies(required):
            return f"{limit.to} needs {required}"
    left, right = (
        domain.resolve(evaluate_sums(side.expand(side.bound).subs(values)))
        for side, values in ((theorem, source_values), (target, target_values))
    )
    if limit.kind is Kind.EQUALS:
        return "" if same(left, right) else f"{left} is not {right}"
    return "" if domain.nonnegative(left - right) else f"{left} is not proved to exceed {right}"


def format_limits() -> str:
    """Return all reductions and their status as text, one per line."""
    lines = []
    for theorem in THEOREMS.values():
        for limit in theorem.limits:
            at = ", ".join(f"{x} = {v}" for x, v in limit.substitution.items())
            verdict = limit_problem(theorem, limit) or "proved"
            lines.append(f"{theorem.name} at {at} {limit.kind.value} {limit.to}: {verdict}")
    return "\n".join(lines)


if __name__ == "__main__":
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # end quietly if the reader has exited
    print(format_limits())
