"""A theorem on strongly convex losses as sentences, as SymPy and as LaTeX."""

from dataclasses import replace
from math import nan

import sympy as sp

from mpiddl_extras.rules.checker.check import Bound, Constants
from mpiddl_extras.rules.checker.facts import DEVIATION_NOISE, HETEROGENEITY, NOISE
from mpiddl_extras.rules.prover.latex import latex_statement
from mpiddl_extras.rules.prover.result import RuleProof
from mpiddl_extras.rules.prover.search import NOT_FOUND
from mpiddl_extras.rules.prover.theorem import LinearConvergence, for_workers, round_up
from mpiddl_extras.rules.prover.wording import (
    ANY_WORKERS,
    ARITHMETIC_ASSUMPTION,
    CONSTANTS,
    LARGER_CONSTANTS,
    NOISE_ASSUMPTION,
    Constant,
    heading_text,
    no_bound_text,
    step_sizes_text,
    with_setting,
    workers_text,
)

t = sp.Symbol("t")
CONDITIONS = (
    "Each worker's loss f_i is L-smooth and mu-strongly convex, and x* minimizes their mean.",
    "All workers start at x0. R = |x0 - x*|, zeta² = mean_i |grad f_i(x*)|², and t counts rounds.",
    NOISE_ASSUMPTION,
)
COMMON_ASSUMPTIONS = (
    *CONDITIONS,
    ARITHMETIC_ASSUMPTION,
    "At a proved step size, a bound of this form holds, with a contraction factor below 1 and "
    'other constants. "No bias" means that only its first term has zeta.',
    "The best contraction factor, the least noise floor and the least bias each come from another "
    "such bound. So the noise floor is the whole floor if zeta = 0, and the bias if sigma = 0.",
)


def describe_linear(proof: RuleProof, theorem: LinearConvergence) -> RuleProof:
    """Return a `proof` that has its setting and step sizes, with what the theorem says."""
    losses = f"{proof.L:.15g}-smooth, {proof.mu:.15g}-strongly convex losses"
    workers = workers_text(proof.workers) if proof.checked_workers else ANY_WORKERS
    workers = with_setting(workers, proof.setting)
    heading = heading_text(f"{proof.rule}, for all {losses} {workers}", proof.step_size)

    bound = theorem.bound
    if bound and proof.checked_workers:
        bound = bound._replace(floor=for_workers(bound.floor, proof.workers))
    missing = "no bound was found" if theorem.rate else NOT_FOUND
    reason = "" if bound else no_bound_text(proof.step_size, missing)
    statement = [heading, _bound_text(bound) if bound else reason]
    if theorem.rate:
        statement.append(
            f"best proved contraction factor: {theorem.rate} per round, {LARGER_CONSTANTS}"
        )
    statement.append(step_sizes_text(proof.min_step_size, proof.max_step_size))
    return replace(
        proof,
        reason=reason,
        rate=theorem.rate or nan,
        noise_floor=nan if theorem.noise_floor is None else theorem.noise_floor,
        bias=nan if theorem.bias is None else theorem.bias,
        bound=_expression(bound) if bound else None,
        latex=_latex(proof, heading, bound) if bound else None,
        statement=statement,
        assumptions=[*proof.assumptions, *COMMON_ASSUMPTIONS],
        common_assumptions=COMMON_ASSUMPTIONS,
    )


def _terms(factors: Constants) -> list[tuple[float, Constant]]:
    """Return each factor, rounded up, with the constant that it multiplies."""
    if DEVIATION_NOISE in factors:  # for any n, sigma² (1 - 1 / n) is at most sigma²
        factors = factors | {NOISE: factors[DEVIATION_NOISE]}
    return [(round_up(factors[name]), CONSTANTS[name]) for name in CONSTANTS if factors.get(name)]


def _expression(bound: Bound) -> sp.Expr:
    start = sum(factor * constant.expression for factor, constant in _terms(bound.start))
    floor = sum(factor * constant.expression for factor, constant in _terms(bound.floor))
    return sp.Float(float(bound.rate)) ** t * start + floor


def _bound_text(bound: Bound) -> str:
    start = " + ".join(f"{factor:g} {constant.text}" for factor, constant in _terms(bound.start))
    floor = "".join(f" + {factor:g} {constant.text}" for factor, constant in _terms(bound.floor))
    remark = "" if bound.floor.get(HETEROGENEITY) else "   no bias"
    return f"E mean_i |x_i - x*|² <= {float(bound.rate)}^t ({start}){floor}{remark}"


def _latex(proof: RuleProof, heading: str, bound: Bound) -> str:
    start = [rf"{factor:g}\,{constant.latex}" for factor, constant in _terms(bound.start)]
    floor = [rf"{factor:g}\,{constant.latex}" for factor, constant in _terms(bound.floor)]
    terms = [rf"({float(bound.rate)})^t\,({' + '.join(start)})", *floor]
    workers = proof.workers if proof.checked_workers else "n"
    measure = rf"\mathbb{{E}}\, \frac{{1}}{{{workers}}} \sum_i \lVert x_i - x^\star \rVert^2"
    conditions = ["x_i is state.x on worker i after t rounds.", *CONDITIONS, *proof.assumptions]
    return latex_statement(proof, heading, measure, terms, conditions)
