"""Checks of the bounds on the last iterate, which are formulas in mu."""

from collections.abc import Iterator
from math import log

import numpy as np
import sympy as sp

from mpiddl.arrays import Array
from mpiddl_extras.rules.prover.descent.theorem import DescentQuestion
from mpiddl_extras.rules.prover.last_iterate.search import bound_at
from mpiddl_extras.rules.prover.last_iterate.theorem import LastIterateBound
from mpiddl_extras.rules.prover.last_iterate.wording import expression
from mpiddl_extras.rules.prover.result import ANY_MU, PL
from mpiddl_extras.rules.runs.prove import question_of
from tests.mpiddl_extras.rules.prover.last_iterate_trials import Losses, Problem, errors
from tests.mpiddl_extras.rules.prover.strongly_convex_checks import OPTIONS, RULES, STANDARD_ERRORS

# One rule of each kind, with a step size at which it has both theorems.
STEP_SIZES = {
    "sgd": 0.99,
    "momentum": 0.11,
    "stale_sgd": 0.22,
    "local_sgd": 0.096,
    "d2": 0.24,
    "error_feedback": 0.076,
}
EIGENVALUES = (0, 2 / 3)  # so that every bound is for any number of workers

CURVATURES = (1, 0.1, 0.01, 0.001)  # each is the mu of a quadratic
FAR_START = 3  # beyond the concave part of the wavy loss
ROUNDS = 600
RUNS = 16
ROUNDING = 1e-20  # an error that a run in floats may keep
NOISY = Problem(curvature=1, start=FAR_START, sigma=1)
# It starts at the optimum without noise, so only the terms in zeta² cover its error.
UNEQUAL = Problem(curvature=0.5, zeta=1, spread=0.5)
EXAGGERATION = 4  # of mu, as a control; the bounds have about half of the true rate or more
MANY_WORKERS = 64  # for whom the same noise on all is far above sigma² / n

TUNED_ROUNDS = {"sgd": 100, "d2": 700}  # from which on the tuned step size meets both limits
TUNED_RUNS = 256  # they give the ratio of two errors to about 6 %
GROWTH = 3  # of the rounds, and of the workers
ORDER_TOLERANCE = 1.35  # five of these standard errors


def failures(name: str, losses: str) -> list[str]:
    """Return what went wrong with a rule of STEP_SIZES, on strongly convex or PL losses."""
    return [f"{name} on {losses} losses, any mu: {failure}" for failure in _rule(name, losses)]


def bound_of(name: str, losses: str) -> LastIterateBound | None:
    """Return the bound of a rule up to its entry in STEP_SIZES."""
    options = OPTIONS | {"losses": losses, "mu": ANY_MU, "eigenvalues": EIGENVALUES}
    question = question_of(name, RULES[name], options)
    descent = DescentQuestion(question.rule, question.n, question.assumptions)
    return bound_at(descent, STEP_SIZES[name])


def _rule(name: str, losses: str) -> Iterator[str]:
    bound = bound_of(name, losses)
    if bound is None or not bound.has_linear_speedup:
        yield "no bound with a linear speed-up was found"
        return

    # On each loss, one run tests the rate alone, and one the floor alone.
    shapes = [Problem(curvature) for curvature in CURVATURES]
    if losses == PL:
        shapes.append(Problem(curvature=1, is_wavy=True))
    problems = [shape._replace(start=FAR_START) for shape in shapes]
    problems += [shape._replace(sigma=1, zeta=0.3) for shape in shapes]
    excess, with_larger_mu = largest_excesses(bound, Losses([*problems, UNEQUAL]))
    if not excess <= 1:
        yield f"runs reach {excess:.3g} times the bound"
    if with_larger_mu <= 1:
        yield "runs stay within the bound of a mu that is too large"

    if name in TUNED_ROUNDS and not falls_as_its_order(bound, TUNED_ROUNDS[name]):
        yield "at the tuned step size, the error falls more slowly than log T / (n T)"

    if name == "sgd":  # all noise in its bound is divided by n
        excess, _ = largest_excesses(bound, Losses([NOISY], MANY_WORKERS, shares_noise=True))
        if excess <= 1:
            yield "runs with the same noise on all workers stay within the bound"
        if falls_as_its_order(bound, TUNED_ROUNDS[name], shares_noise=True):
            yield "the same noise on all workers has a linear speed-up"


def largest_excesses(bound: LastIterateBound, losses: Losses) -> Array:
    """Return the largest ratio of runs to the bound, less what chance explains.

    The first is for each problem's true mu, and the second for an exaggerated one.
    """
    measured = errors(bound, losses, bound.step_size, ROUNDS, RUNS)
    standard_error = measured.std(axis=-1, ddof=1) / np.sqrt(RUNS)
    least = measured.mean(axis=-1) - STANDARD_ERRORS * standard_error

    # This is the expression that users get. Without noise it soon falls below rounding errors.
    at_step = expression(bound).subs({"lr": bound.step_size, "n": losses.workers})
    formula = sp.lambdify(sp.symbols("t mu R Delta sigma zeta"), at_step + ROUNDING, "math")
    t = np.arange(ROUNDS + 1)
    ratios = []
    for problem, curve in zip(losses.problems, least, strict=True):
        claimed = problem.mu, min(EXAGGERATION * problem.mu, 1)
        ratios.append([curve / formula(t, mu, **problem.constants()) for mu in claimed])
    return np.max(ratios, axis=(0, 2))


def falls_as_its_order(bound: LastIterateBound, rounds: int, shares_noise: bool = False) -> bool:
    """Return whether error / (log T / (n T)) at the tuned step size grows with neither T nor n."""

    def scaled_error(T: int, n: int) -> float:
        lr = bound.tuning * log(T) / (NOISY.mu * T)
        assert lr <= min(bound.step_size, bound.max_mu_lr / NOISY.mu)
        (run,) = errors(bound, Losses([NOISY], n, shares_noise), lr, T, TUNED_RUNS)
        return float(run[-1].mean()) * n * T / log(T)

    n = bound.question.n
    limit = ORDER_TOLERANCE * scaled_error(rounds, n)
    return scaled_error(rounds, GROWTH * n) <= limit and scaled_error(GROWTH * rounds, n) <= limit
