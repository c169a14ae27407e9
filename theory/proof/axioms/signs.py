"""Axioms for signSGD, majority vote and gradient clipping.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

import sympy as sp

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import IN_LOCKSTEP, WITH_GRADIENTS, SettingKind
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


@axiom(Status.SAMPLED, "a clipped gradient k is c g with 0 <= c <= 1", settings=IN_LOCKSTEP)
def clipping(gradient: Vector, clipped: Vector) -> Terms:
    """The clipped gradient k satisfies |k|^2 <= <g, k>."""
    return {"product": inner(gradient, clipped), "clipped": -norm2(clipped)}
