"""Axioms for gradients with unequal weights (`theory.testbed.weights`).

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

import sympy as sp

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar, Vector, norm2
from theory.proof.kinds import WITH_WEIGHTS
from theory.statement import Assumption, Status
from theory.symbols import Cw, Gmax2, L, Rw, gam, workers, zeta2_max, zeta2_star_max


@axiom(
    Status.SAMPLED, "Minkowski's inequality", Assumption.EACH_SECOND_MOMENT, settings=WITH_WEIGHTS
)
def gradient_combination(total: Vector, size: sp.Expr) -> Terms:
    """Gradients u_j and fixed c_j with sum_j |c_j| <= m have E|sum_j c_j u_j|^2 <= m^2 Gmax2."""
    return {"Gmax2": Form.of(ONE, size**2 * Gmax2), "sum": -norm2(total)}


@axiom(
    Status.SAMPLED, "the triangle inequality", Assumption.EACH_HETEROGENEITY, settings=WITH_WEIGHTS
)
def difference_combination(total: Vector, size: sp.Expr) -> Terms:
    """If sum_i |c_i| <= m, then |sum_i c_i (grad f_i(x) - grad f(x))|^2 <= m^2 zmax2."""
    return {"zmax2": Form.of(ONE, size**2 * zeta2_max), "sum": -norm2(total)}


@axiom(
    Status.SAMPLED,
    "the triangle inequality",
    Assumption.EACH_HETEROGENEITY_AT_MINIMUM,
    settings=WITH_WEIGHTS,
)
def minimum_combination(total: Vector, size: sp.Expr) -> Terms:
    """If sum_i |c_i| <= m, then |sum_i c_i grad f_i(x*)|^2 <= m^2 zsmax2."""
    return {"zsmax2": Form.of(ONE, size**2 * zeta2_star_max), "sum": -norm2(total)}


@axiom(Status.SAMPLED, "the triangle inequality", Assumption.SMOOTH, settings=WITH_WEIGHTS)
def smooth_combination(gradients: Vector, points: Vector, size: sp.Expr) -> Terms:
    """If sum_i |c_i| <= m, then sum_i c_i f_i is (m L)-smooth."""
    return {"points": (size * L) ** 2 * norm2(points), "gradients": -norm2(gradients)}


@axiom(
    Status.ASSUMED,
    "definition of pi1 and pi2",
    Assumption.GRADIENT_WEIGHTS,
    averaged=True,
    settings=WITH_WEIGHTS,
)
def weight_moment(power: Scalar, mean: sp.Expr) -> Terms:
    """The weights have avg_t pi_t = pi1 and avg_t pi_t^2 = pi2."""
    return {"mean": Form.of(ONE, mean), "power": Form.of(power, -1)}


SCHUR = "Schur's test: Cauchy-Schwarz in each row, and then a sum over each column"


@axiom(Status.SAMPLED, SCHUR, Assumption.GRADIENT_WEIGHTS, averaged=True, settings=WITH_WEIGHTS)
def read_gain(lag: Scalar, gradients: Scalar) -> Terms:
    """On average, pi_t |y_t - v_t|^2 <= (gam Pw)^2 Rw Cw pi_t |g_t|^2."""
    # y_t - v_t = gam sum_l (pi_l - a_tl) g_l. Rw bounds this matrix by rows, and Cw by columns.
    return {
        "gradients": Form.of(gradients, (gam * workers) ** 2 * Rw * Cw),
        "lag": Form.of(lag, -1),
    }


@axiom(Status.SAMPLED, SCHUR, Assumption.GRADIENT_WEIGHTS, weighted=True, settings=WITH_WEIGHTS)
def weighted_read_gain(lag: Scalar, gradients: Scalar) -> Terms:
    """read_gain also holds with weights, if gam mu max(1, Pw Cw) <= 1.

    The weights then at most double in Pw Cw steps, which the definition of Cw allows for.
    """
    return read_gain.terms(lag, gradients)
