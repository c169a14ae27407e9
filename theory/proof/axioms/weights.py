"""Axioms for gradients with unequal weights (`theory.testbed.weights`).

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

import sympy as sp

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar, Vector, norm2
from theory.proof.kinds import WITH_WEIGHTS
from theory.statement import Assumption, Status
from theory.symbols import Gmax2, L


@axiom(
    Status.SAMPLED, "Minkowski's inequality", Assumption.EACH_SECOND_MOMENT, settings=WITH_WEIGHTS
)
def gradient_combination(total: Vector, size: sp.Expr) -> Terms:
    """Gradients u_j and fixed c_j with sum_j |c_j| <= m have E|sum_j c_j u_j|^2 <= m^2 Gmax2."""
    return {"Gmax2": Form.of(ONE, size**2 * Gmax2), "sum": -norm2(total)}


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
