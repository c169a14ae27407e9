"""A theorem on the last iterate as sentences, as SymPy and as LaTeX."""

from dataclasses import replace

import sympy as sp

from mpiddl_extras.rules.prover.descent.wording import (
    LATEX_POWERS,
    NO_ORDER,
    POWERS,
    data_text,
    floor_text,
    has_drift,
    heading_with_steps,
    heterogeneity_assumption,
    in_order,
    polynomial_text,
    speedup_text,
    subject_text,
    sum_of,
    virtual_iterate_text,
)
from mpiddl_extras.rules.prover.last_iterate.theorem import LastIterateBound
from mpiddl_extras.rules.prover.latex import latex_statement
from mpiddl_extras.rules.prover.result import RuleProof
from mpiddl_extras.rules.prover.wording import (
    ARITHMETIC_ASSUMPTION,
    CONSTANTS,
    NOISE_ASSUMPTION,
    step_sizes_text,
)

lr, mu, t, n = sp.symbols("lr mu t n")
LR_POWERS = ("", " lr", " lr²")
LATEX_LR_POWERS = ("", r"\,\gamma", r"\,\gamma^2")
STRONG_CONVEXITY = (
    "Each worker's loss f_i is L-smooth and convex. Their mean f is mu-strongly convex, with "
    "mu > 0, and has its minimum at x*. All workers start at x0, and R = |x0 - x*|."
)
POLYAK_LOJASIEWICZ = (
    "Each worker's loss f_i is L-smooth. Their mean f has the minimum f*, and meets the "
    "Polyak-Lojasiewicz (PL) condition 2 mu (f(x) - f*) <= |grad f(x)|² at every x, with mu > 0. "
    "All workers start at x0, and Delta = f(x0) - f*."
)
EVERY_ROUND = (
    "The step size is constant, and the bound holds after any number t of rounds; the first is "
    "round 0. If mu lr is above its limit, the bound holds with that limit divided by lr in the "
    "place of mu."
)
ORDER_SCOPE = (
    "An order is that of the bound at t = T > 1, and log is the natural logarithm. Its constants "
    "depend on mu and on all else but T and, in a theorem for any number of workers, n."
)


def describe_last_iterate(
    proof: RuleProof, bound: LastIterateBound, users_step: float | None
) -> RuleProof:
    """Return a `proof` that has its setting and step sizes, with what the theorem says."""
    if bound.question.assumptions.is_convex:
        kind = "convex losses with a mu-strongly convex mean"
        on_losses = STRONG_CONVEXITY
        error = "|z_t - x*|²"
        latex_error = r"\lVert z_t - x^\star \rVert^2"
    else:
        kind = "possibly nonconvex losses with a mu-PL mean"
        on_losses = POLYAK_LOJASIEWICZ
        error = "f(z_t) - f*"
        latex_error = r"f(z_t) - f^\star"

    steps = heading_with_steps(subject_text(proof, kind), bound)
    heading = f"{steps} with mu lr <= {bound.max_mu_lr:g}:"
    point = virtual_iterate_text(bound.virtual_iterate())
    is_mean_model = set(bound.virtual_iterate()) == {"x"}
    own = [*proof.assumptions, *heterogeneity_assumption([bound]), point]
    conditions = on_losses, EVERY_ROUND, NOISE_ASSUMPTION
    common = *conditions, ORDER_SCOPE, ARITHMETIC_ASSUMPTION

    lines, latex_terms = _terms(bound)
    order = _order_text(bound)
    # log² T / T² <= log T / (n T) from T = n log T on.
    rounds = "n log T" if has_drift([bound]) else "n"
    statement = [
        heading,
        f"E {error} <=",
        *lines,
        "z_t is the mean model" if is_mean_model else "z_t is the virtual iterate, not the model",
        f"order: {order}",
        speedup_text(bound, rounds),
        data_text(bound),
        step_sizes_text(*bound.step_sizes),
    ]

    formula = expression(bound)
    measure = rf"\mathbb{{E}}\, {latex_error}"
    return replace(
        proof,
        bound=formula,
        bound_at_step=formula.subs(lr, users_step) if users_step else None,
        max_mu_lr=bound.max_mu_lr,
        latex=latex_statement(proof, heading, measure, latex_terms, [*conditions, *own]),
        order=order,
        linear_speedup=bound.has_linear_speedup,
        needs_similar_data=bound.needs_similar_data,
        statement=statement,
        assumptions=[*own, *common],
        common_assumptions=common,
    )


def expression(bound: LastIterateBound) -> sp.Expr:
    """Return the bound at its step sizes, for every mu up to L."""
    L = float(bound.question.assumptions.L)

    # Losses that meet the assumption with mu also meet it with any smaller number.
    usable_mu = mu
    if L * bound.step_size > bound.max_mu_lr:
        usable_mu = sp.Min(mu, bound.max_mu_lr / lr)
    forgetting = (1 - bound.speed * usable_mu * lr) ** t
    total = sum_of(bound.summands, L, of_start=forgetting, of_floor=1 / usable_mu)

    if not bound.holds_for_any_n:
        total = total.subs(n, bound.question.n)
    if bound.covers_smaller_steps:
        return total
    return sp.Piecewise((total, sp.Eq(lr, bound.step_size)), (sp.oo, True))


def _terms(bound: LastIterateBound) -> tuple[list[str], list[str]]:
    """Return the terms of the right side as lines of text, and as LaTeX."""
    lines: list[str] = []
    latex_terms = []
    for summand, factors in in_order(bound):
        constant = CONSTANTS[summand.constant]
        text = f"{polynomial_text(factors, POWERS)}{LR_POWERS[summand.power]} {constant.text}"
        latex = polynomial_text(factors, LATEX_POWERS) + LATEX_LR_POWERS[summand.power]

        if summand.is_from_start:
            text += f" (1 - {bound.speed:g} mu lr)^t"
            latex += rf"\,{constant.latex}\,(1 - {bound.speed:g}\,\mu \gamma)^t"
        else:
            text = f"{text} / mu".replace("/ n / mu", "/ (mu n)")
            latex += rf"\,\frac{{1}}{{\mu}}\,{constant.latex}"
        lines.append(f"  {'+' if lines else ' '} {text}")
        latex_terms.append(latex)
    return lines, latex_terms


def _order_text(bound: LastIterateBound) -> str:
    if not bound.covers_smaller_steps:
        return NO_ORDER
    if not bound.vanishes:
        text = f"the bound keeps a floor of ({floor_text(bound)}) / mu at every step size"
        return text if bound.needs_similar_data else f"{text}; a linear rate without noise"

    # At the tuned step size the start is O(1 / T²), and a term with lr^k is O((log T / T)^k).
    order = "O(log T / T)"
    if bound.has_linear_speedup:
        second = "O(log² T / T²)" if has_drift([bound]) else "O(1 / T²)"
        order = f"O(log T / (n T)) + {second}"
    return f"{order}, with lr = {bound.tuning:g} log T / (mu T), once that meets both limits"
