"""Axioms for decentralized methods with heterogeneous data, and for push-sum.

For a symmetric positive semidefinite mixing matrix W, S is the square root of I - W. Then 0 <= S <=
I, and S maps consensus vectors to zero. Push-sum has the matrix P with stationary vector phi, the
weights w and the de-biased models z = x / w. `zeta2_star` prints as zs, `laplacian_norm` as bW.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

from theory.proof.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import GENERAL, IN_LOCKSTEP, WHOLE_OBJECTIVE, WITH_GRAPH, SettingKind
from theory.statement import Assumption, Status
from theory.symbols import lam, laplacian_norm, weight_imbalance, zeta2_star


@axiom(
    Status.ASSUMED,
    "assumption on zs",
    Assumption.HETEROGENEITY_AT_MINIMUM,
    settings=WHOLE_OBJECTIVE,
)
def heterogeneity_at_minimum(gradients: Vector) -> Terms:
    """Heterogeneity at the minimizer is bounded: (1/n) sum_i |grad f_i(x*)|^2 <= zs."""
    return {zeta2_star.name: Form.of(ONE, zeta2_star), "gradients": -norm2(gradients)}


@axiom(Status.SAMPLED, "Birkhoff-von Neumann theorem", Assumption.MIXING, settings=GENERAL)
def nonexpansive_mixing(before: Vector, after: Vector) -> Terms:
    """A doubly stochastic W is non-expansive: |W u| <= |u|."""
    return {"before": norm2(before), "after": -norm2(after)}


@axiom(Status.SAMPLED, "assumption on bW", Assumption.GOSSIP_UPDATE_NORM, settings=WITH_GRAPH)
def gossip_update(deviation: Vector, update: Vector) -> Terms:
    """A gossip update is bounded by the consensus distance: |W u - u| <= bW |u - ubar|."""
    return {"deviation": laplacian_norm**2 * norm2(deviation), "update": -norm2(update)}


@axiom(Status.SAMPLED, "S is symmetric", Assumption.PSD_MIXING, equality=True, settings=IN_LOCKSTEP)
def symmetric(u: Vector, s_u: Vector, v: Vector, s_v: Vector) -> Terms:
    """<S u, v> = <u, S v>."""
    return {"one": inner(s_u, v), "other": -inner(u, s_v)}


@axiom(
    Status.SAMPLED, "eigenvalues of W are in [0, 1]", Assumption.PSD_MIXING, settings=IN_LOCKSTEP
)
def root_upper_bound(u: Vector, s_u: Vector) -> Terms:
    """S^2 = I - W <= I: |S u| <= |u|."""
    return {"before": norm2(u), "after": -norm2(s_u)}


@axiom(
    Status.SAMPLED,
    "eigenvalues of W below 1 are at most lam",
    Assumption.MIXING,
    Assumption.PSD_MIXING,
    settings=IN_LOCKSTEP,
)
def root_lower_bound(u: Vector, s_u: Vector) -> Terms:
    """S^2 = I - W >= 1 - lam on deviations: |S u|^2 >= (1 - lam)|u|^2."""
    return {"before": -(1 - lam) * norm2(u), "after": norm2(s_u)}


@axiom(
    Status.SAMPLED,
    "decomposition into eigenmodes",
    Assumption.QUADRATIC,
    Assumption.LINEAR_HETEROGENEITY,
    Assumption.SYMMETRIC_MIXING,
    settings={SettingKind.SYNCHRONOUS},
)
def d2_stable_modes(growth: Scalar) -> Terms:
    """If the modes of every eigenvalue of W are stable, the growth factor is at most 1."""
    return {"one": Form.of(ONE), "growth": Form.of(growth, -1)}


@axiom(
    Status.SAMPLED,
    "assumption on lam for the push-sum matrix",
    Assumption.COLUMN_STOCHASTIC,
    settings=WITH_GRAPH,
)
def push_sum_contraction(before: Vector, after: Vector) -> Terms:
    """P contracts zero-sum vectors: sum_i (P u)_i^2 / phi_i <= lam^2 sum_i u_i^2 / phi_i."""
    return {"before": lam**2 * norm2(before), "after": -norm2(after)}


@axiom(
    Status.SAMPLED,
    "minimum of w_i^2 / phi_i, normalized to 1",
    Assumption.PUSH_SUM_WEIGHTS,
    settings=WITH_GRAPH,
)
def min_weight(scaled: Vector, deviation: Vector) -> Terms:
    """sum_i |z_i - xbar|^2 <= sum_i w_i^2/phi_i |z_i - xbar|^2."""
    return {"scaled": norm2(scaled), "deviation": -norm2(deviation)}


@axiom(
    Status.SAMPLED,
    "maximum of w_i^2 / phi_i",
    Assumption.PUSH_SUM_WEIGHTS,
    settings=WITH_GRAPH,
)
def max_weight(scaled: Vector, deviation: Vector) -> Terms:
    """sum_i w_i^2/phi_i |z_i - xbar|^2 <= skew^2 sum_i |z_i - xbar|^2."""
    return {"scaled": -norm2(scaled), "deviation": weight_imbalance**2 * norm2(deviation)}
