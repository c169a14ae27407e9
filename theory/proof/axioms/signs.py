"""Axioms for signSGD, majority vote and gradient clipping."""

import numpy as np
import sympy as sp

from theory.proof.axioms.base import Terms, argument_is, axiom, side_condition
from theory.proof.axioms.functions import is_step
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import IN_LOCKSTEP, WITH_GRADIENTS, SettingKind
from theory.proof.runs import Array, dot, mean, next_step, sq_norm
from theory.statement import Assumption, Status
from theory.symbols import L_sum, gam, n, sigma_l1


@axiom(
    Status.SAMPLED,
    "coordinate-wise quadratic upper bound",
    Assumption.SMOOTH_BY_ENTRY,
    settings=IN_LOCKSTEP,
)
def descent_by_entry(f_x: Scalar, f_y: Scalar, gradient: Vector, signs: Vector) -> Terms:
    """For a sign vector s, f(x - gam s) <= f(x) - gam <grad f(x), s> + (L1/2) gam^2."""
    return {
        "f(x)": Form.of(f_x),
        "f(y)": Form.of(f_y, -1),
        "slope": -gam * inner(gradient, signs),
        "curvature": Form.of(ONE, L_sum * gam**2 / 2),
    }


@side_condition(
    descent_by_entry,
    text="{gradient} is the gradient, and the step is -gam times the signs {signs}",
)
def _sign_step(ev: Evaluator, f_x: Scalar, f_y: Scalar, gradient: Vector, signs: Vector) -> bool:
    return ev.equal(np.abs(ev(signs)), 1) and is_step(ev, f_x, f_y, gradient, -gam * signs)


@axiom(
    Status.SAMPLED, "each sign is either correct or wrong", equality=True, settings=WITH_GRADIENTS
)
def sign_decomposition(l1_norm: Scalar, gradient: Vector, signs: Vector, wrong: Scalar) -> Terms:
    """|g|_1 = <g, s> + 2 w, where w is the sum of the |g_j| whose signs s_j are wrong."""
    return {
        "1-norm": Form.of(l1_norm),
        "product": -inner(gradient, signs),
        "wrong": Form.of(wrong, -2),
    }


def _wrong_sign_cost(gradient: Array, votes: Array) -> Array:
    """Return the sum of |gradient| over the coordinates where the vote has the opposite sign."""
    return dot(np.abs(gradient), gradient * votes < 0)


@side_condition(
    sign_decomposition,
    text="{l1_norm} is the 1-norm of {gradient}, and {wrong} its part where {signs} is wrong",
)
def _signs(ev: Evaluator, l1_norm: Scalar, gradient: Vector, signs: Vector, wrong: Scalar) -> bool:
    h = ev(gradient)
    s = ev(signs)
    if not ev.equal(np.abs(s), 1):
        return False
    return ev.equal(l1_norm, dot(h, np.sign(h))) and ev.equal(wrong, _wrong_sign_cost(h, s))


@axiom(
    Status.SAMPLED,
    "Cantelli's inequality; theory.verify.identities",
    Assumption.UNBIASED,
    Assumption.INDEPENDENT,
    Assumption.VARIANCE_BY_ENTRY,
    settings={SettingKind.SYNCHRONOUS},
)
def sign_of_mean(wrong: Scalar) -> Terms:
    """For signs s of the mean gradient, E sum_j |g_j| [s_j is wrong] <= s1 / (2 sqrt(n))."""
    return {"noise": Form.of(ONE, sigma_l1 / (2 * sp.sqrt(n))), "wrong": Form.of(wrong, -1)}


argument_is(
    sign_of_mean,
    text="the cost of the mean gradient's wrong signs",
    value=lambda ev: _wrong_sign_cost(mean(ev.run.g_exact), mean(ev.run.g_sampled)),
)


@axiom(
    Status.SAMPLED,
    "Bernstein et al. 2019, with Cantelli's inequality; theory.verify.identities",
    Assumption.IDENTICAL_OBJECTIVES,
    Assumption.INDEPENDENT,
    Assumption.SYMMETRIC_NOISE,
    Assumption.VARIANCE_BY_ENTRY,
    settings={SettingKind.SYNCHRONOUS},
)
def vote(wrong: Scalar) -> Terms:
    """For majority vote, E w <= sqrt(3) s1 / (2 sqrt(n)), even if all ties count as wrong."""
    bound = sp.sqrt(3) * sigma_l1 / (2 * sp.sqrt(n))
    return {"noise": Form.of(ONE, bound), "wrong": Form.of(wrong, -1)}


@side_condition(
    vote, text="{wrong} is the cost of the majority's wrong signs, however ties are broken"
)
def _vote(ev: Evaluator, wrong: Scalar) -> bool:
    run = ev.run
    votes = mean(np.sign(run.g_sampled))
    # In a tie, take the direction that the run took.
    signs = np.where(votes, votes, run.virtual - next_step(run.virtual))
    return ev.equal(wrong, _wrong_sign_cost(mean(run.g_exact), signs))


@axiom(Status.SAMPLED, "a clipped gradient k is c g with 0 <= c <= 1", settings=IN_LOCKSTEP)
def clipping(gradient: Vector, clipped: Vector) -> Terms:
    """The clipped gradient k satisfies |k|^2 <= <g, k>."""
    return {"product": inner(gradient, clipped), "clipped": -norm2(clipped)}


@side_condition(clipping, text="{clipped} is {gradient}, clipped")
def _clipped(ev: Evaluator, gradient: Vector, clipped: Vector) -> bool:
    h = ev(gradient)
    c = ev.run.trial.clip
    return c > 0 and ev.equal(clipped, h * c / np.maximum(np.sqrt(sq_norm(h)), c))
