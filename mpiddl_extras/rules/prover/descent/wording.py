"""A theorem on nonconvex or convex losses as sentences, as SymPy and as LaTeX."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from fractions import Fraction

import sympy as sp

from mpiddl_extras.rules.checker.facts import HETEROGENEITY, MEAN_NOISE
from mpiddl_extras.rules.checker.levels import Summand
from mpiddl_extras.rules.prover.descent.theorem import (
    ProvedBound,
    RoundedBound,
    SublinearConvergence,
    Summands,
)
from mpiddl_extras.rules.prover.latex import latex_statement
from mpiddl_extras.rules.prover.result import RuleProof
from mpiddl_extras.rules.prover.wording import (
    ANY_WORKERS,
    ARITHMETIC_ASSUMPTION,
    CONSTANTS,
    NOISE_ASSUMPTION,
    fraction_text,
    heading_text,
    no_bound_text,
    step_sizes_text,
    with_setting,
    workers_text,
)
from mpiddl_extras.rules.runtime.program import Key

lr, T, n = sp.symbols("lr T n")
POWERS = ("", " lr L", " (lr L)²")
LATEX_POWERS = ("", r"\,\gamma L", r"\,(\gamma L)^2")
NO_ORDER = "none follows from a single step size"
NONCONVEX_ASSUMPTIONS = (
    "Each worker's loss f_i is L-smooth, and their mean f is at least f*. All workers start at x0, "
    "and Delta = f(x0) - f*.",
    "mean x_t is the mean of the workers' state.x before round t, and mean_t is the mean over "
    "t = 0, ..., T - 1, for any T. The bound says nothing about points within a round.",
    NOISE_ASSUMPTION,
    ARITHMETIC_ASSUMPTION,
)
CONVEX_ASSUMPTIONS = (
    "Each worker's loss f_i is L-smooth and convex, and their mean f has the minimum f* at x*. All "
    "workers start at x0, and R = |x0 - x*|.",
    "mean_t is the mean over the rounds t = 0, ..., T - 1, for any T. By convexity, the bound also "
    "holds for f at the mean of the z_t.",
    NOISE_ASSUMPTION,
    ARITHMETIC_ASSUMPTION,
)


def describe_sublinear(
    proof: RuleProof, theorem: SublinearConvergence, users_step: float | None
) -> RuleProof:
    """Return a `proof` that has its setting and step sizes, with what the theorem says."""
    is_convex = theorem.question.assumptions.is_convex
    steps = step_sizes_text(proof.min_step_size, proof.max_step_size)
    assumptions = [*proof.assumptions, *heterogeneity_assumption(theorem.bounds)]
    if is_convex:
        assumptions.append(virtual_iterate_text(theorem.bounds[0].virtual_iterate()))
    common = CONVEX_ASSUMPTIONS if is_convex else NONCONVEX_ASSUMPTIONS
    proof = replace(proof, assumptions=[*assumptions, *common], common_assumptions=common)

    subject = subject_text(proof, "convex losses" if is_convex else "possibly nonconvex losses")
    bound = theorem.bound
    if bound is None:
        heading = heading_text(subject, proof.step_size)
        reason = no_bound_text(proof.step_size)
        return replace(proof, reason=reason, statement=[heading, reason, steps])

    heading = f"{heading_with_steps(subject, bound)}:"
    if proof.min_step_size == 0 and proof.max_step_size > bound.step_size:
        steps += ", with a weaker bound"
    order = _order_text(theorem)
    rounds = "n³" if has_drift(theorem.pieces) else "n"  # n / T <= 1 / sqrt(n T) from T = n³ on
    statement = [heading, *_bound_lines(bound)]
    statement += [f"order: {order}", speedup_text(theorem, rounds), data_text(theorem)]

    if at_step := theorem.at_step:
        users_step = users_step or at_step.step_size
        measure, *terms = _bound_lines(at_step)
        statement += [f"at the step size lr = {at_step.step_size:.15g} alone, {measure}", *terms]

    conditions = [sentence for sentence in common if sentence != ARITHMETIC_ASSUMPTION]
    return replace(
        proof,
        bound=_expression(theorem),
        bound_at_step=_expression_at(theorem, users_step) if users_step else None,
        latex=latex_statement(proof, heading, *_latex(bound), [*conditions, *assumptions]),
        order=order,
        linear_speedup=theorem.has_linear_speedup,
        needs_similar_data=theorem.needs_similar_data,
        statement=[*statement, steps],
    )


def subject_text(proof: RuleProof, kind: str) -> str:
    """Return the rule, the `kind` of losses, the workers and the setting."""
    workers = workers_text(proof.workers, "n = ") if proof.checked_workers else ANY_WORKERS
    losses = f"{proof.L:.15g}-smooth, {kind}"
    return f"{proof.rule}, for all {losses} {with_setting(workers, proof.setting)}"


def heading_with_steps(subject: str, bound: RoundedBound) -> str:
    """Return `subject`, followed by the step sizes at which the bound holds."""
    where = "at all step sizes lr <=" if bound.covers_smaller_steps else "at the step size lr ="
    return f"{subject}, {where} {bound.step_size:.15g}"


# The bound


def in_order(bound: RoundedBound) -> list[tuple[Summand, dict[int, float]]]:
    """Return the summands and their factors, in the order in which they are printed."""
    names = list(CONSTANTS)
    return sorted(
        bound.summands.items(),
        key=lambda item: (names.index(item[0].constant), item[0].is_from_start),
    )


def polynomial_text(factors: dict[int, float], powers: tuple[str, ...]) -> str:
    """Return a polynomial in lr L, whose powers are written as in `powers`."""
    terms = " + ".join(f"{factor:g}{powers[power]}" for power, factor in factors.items())
    return f"({terms})" if len(factors) > 1 else terms


def _bound_lines(bound: ProvedBound) -> list[str]:
    is_convex = bound.question.assumptions.is_convex
    lines = ["mean_t E f(z_t) - f* <=" if is_convex else "mean_t E |grad f(mean x_t)|² <="]
    for summand, factors in in_order(bound):
        text = CONSTANTS[summand.constant].text
        if summand.power > 0:
            text = f"lr {text}"
        if summand.is_from_start:
            text += " / (lr T)" if summand.power < 0 else " / T"
        sign = "+" if len(lines) > 1 else " "
        lines.append(f"  {sign} {polynomial_text(factors, POWERS)} {text}")
    return lines


def _latex(bound: ProvedBound) -> tuple[str, list[str]]:
    """Return the left side, and the terms of the right side."""
    terms = []
    for summand, factors in in_order(bound):
        text = CONSTANTS[summand.constant].latex
        if summand.power > 0:
            text = rf"\gamma {text}"
        if summand.is_from_start:
            divisor = r"\gamma T" if summand.power < 0 else "T"
            text = rf"\frac{{{text}}}{{{divisor}}}"
        terms.append(rf"{polynomial_text(factors, LATEX_POWERS)}\,{text}")
    measure = r"\lVert \nabla f(\bar x_t) \rVert^2"
    if bound.question.assumptions.is_convex:
        measure = r"f(z_t) - f^\star"
    return rf"\frac{{1}}{{T}} \sum_{{t=0}}^{{T-1}} \mathbb{{E}}\, {measure}", terms


def _expression(theorem: SublinearConvergence) -> sp.Expr:
    """Return one sum for all proved step sizes or, if they have holes, infinity in these."""
    L = float(theorem.question.assumptions.L)
    if summands := theorem.for_all_steps():
        expression = sum_of(summands, L)
    else:
        cases = []
        for piece in theorem.pieces:
            relation = sp.Le if piece.covers_smaller_steps else sp.Eq
            cases.append((sum_of(piece.summands, L), relation(lr, piece.step_size)))
        expression = sp.Piecewise(*cases, (sp.oo, True))
    return _with_workers(expression, theorem)


def _expression_at(theorem: SublinearConvergence, step_size: float) -> sp.Expr | None:
    """Return the lesser bound, with a number in the place of lr so that no other is put there."""
    L = float(theorem.question.assumptions.L)
    sums = [
        sum_of(bound.summands, L).subs(lr, step_size) for bound in theorem.bounds_for(step_size)
    ]
    return _with_workers(sp.Min(*sums), theorem) if sums else None


def _with_workers(expression: sp.Expr, theorem: SublinearConvergence) -> sp.Expr:
    return expression if theorem.holds_for_any_n else expression.subs(n, theorem.question.n)


def sum_of(
    summands: Summands, L: float, of_start: sp.Expr = 1 / T, of_floor: sp.Expr = sp.S.One
) -> sp.Expr:
    """Return the sum, with one more factor for the start's terms and one for the others."""
    terms = []
    for summand, factors in summands.items():
        size = CONSTANTS[summand.constant].expression * lr**summand.power
        size *= of_start if summand.is_from_start else of_floor
        terms += [factor * (lr * L) ** power * size for power, factor in factors.items()]
    return sp.Add(*terms)


# What a paper would say


def _order_text(theorem: SublinearConvergence) -> str:
    bound = theorem.bound
    assert bound is not None
    if not bound.covers_smaller_steps:
        return NO_ORDER
    if not bound.vanishes:
        text = f"the bound keeps a floor of {floor_text(bound)} at every step size"
        return text if bound.needs_similar_data else f"{text}; O(1 / T) without noise"

    # The tuned step size balances the terms in 1 / (lr T) and in lr. Drift has lr².
    if not theorem.has_linear_speedup:
        return "O(1 / sqrt(T)), with lr proportional to 1 / sqrt(T)"
    second = "O(n / T)" if has_drift(theorem.pieces) else "O(1 / T)"
    return (
        f"O(1 / sqrt(n T)) + {second}, with lr proportional to sqrt(n / T), once that is at most "
        f"{bound.step_size:.15g}"
    )


def floor_text(bound: RoundedBound) -> str:
    """Return the terms that neither more rounds nor a smaller step size reduce."""
    floor = bound.floor(order=0)
    names = [name for name in CONSTANTS if name in floor]
    return " + ".join(f"{floor[name]:g} {CONSTANTS[name].text}" for name in names)


def has_drift(bounds: Sequence[RoundedBound]) -> bool:
    """Return whether a term of some bound falls neither with T nor with n."""
    summands = [summand for bound in bounds for summand in bound.summands]
    return any(not summand.is_from_start and summand.constant != MEAN_NOISE for summand in summands)


def speedup_text(theorem: SublinearConvergence | RoundedBound, rounds: str) -> str:
    """Return whether more workers are proved to help, once T is large beside `rounds`."""
    if not theorem.holds_for_any_n:
        return "no linear speed-up is proved: the bound is not proved for other numbers of workers"
    if not theorem.has_linear_speedup:
        return "no linear speed-up is proved"
    return (
        f"linear speed-up: the leading term has sigma² / n, for every n and T large beside {rounds}"
    )


def data_text(theorem: SublinearConvergence | RoundedBound) -> str:
    """Return whether the workers' data may differ freely."""
    if theorem.needs_similar_data:
        return "the workers' data must be similar: zeta bounds their difference everywhere"
    return "no assumption on the workers' data"


def heterogeneity_assumption(bounds: Sequence[RoundedBound]) -> list[str]:
    """Return the sentence that defines zeta, if a bound has it."""
    if any(bound.needs_similar_data for bound in bounds):
        return ["mean_i |grad f_i(x) - grad f(x)|² <= zeta² at every x."]
    constants = {summand.constant for bound in bounds for summand in bound.summands}
    if HETEROGENEITY in constants:
        return ["zeta² = mean_i |grad f_i(x0) - grad f(x0)|², at the first model alone."]
    return []


def virtual_iterate_text(terms: Mapping[Key, tuple[Fraction, int]]) -> str:
    """Return the definition of z_t, given the factor and the power of lr of each name."""
    text = ""
    for name, (factor, power) in terms.items():
        parts = ["-" if factor < 0 else "+"]
        if abs(factor) != 1:
            number = fraction_text(abs(factor))
            parts.append(f"({number})" if "/" in number else number)
        if power:
            parts.append("lr" if power == 1 else f"lr^{power}")
        text += f" {' '.join(parts)} state.{name}"
    text = f"z_t is the mean over the workers of {text.removeprefix(' + ').strip()} before round t."

    if set(terms) != {"x"}:
        text += (
            " If the first rounds differ from the repeated round, take the state that the repeated "
            "round alone gives, with each name starting at the value that the first rounds would "
            "give it if every gradient were exactly zero."
        )
    if any("[" in str(name) for name in terms):
        text += " An index counts only the vectors in a container."
    return text
