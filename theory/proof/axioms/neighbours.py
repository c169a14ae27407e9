"""Axioms for gossip and push-sum.

For a symmetric positive semidefinite mixing matrix W, S is the square root of I - W. Then 0 <= S <=
I, and S maps consensus vectors to zero. Push-sum has the matrix P with stationary vector phi, the
weights w and the de-biased models z = x / w. `laplacian_norm` prints as bW.
"""

import numpy as np

from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.evaluator import Evaluator
from theory.proof.forms import Form, Norm, Vector, inner, norm2
from theory.proof.kinds import GENERAL, IN_LOCKSTEP, WITH_GRAPH
from theory.proof.runs import Array, mean, next_step, sq_norm
from theory.statement import Assumption, Status
from theory.symbols import lam, laplacian_norm, weight_imbalance


@axiom(Status.SAMPLED, "Birkhoff-von Neumann theorem", Assumption.MIXING, settings=GENERAL)
def nonexpansive_mixing(before: Vector, after: Vector) -> Terms:
    """A doubly stochastic W is non-expansive: |W u| <= |u|."""
    return {"before": norm2(before), "after": -norm2(after)}


@side_condition(nonexpansive_mixing, text="{after} is W applied to {before}")
def _mixed(ev: Evaluator, before: Vector, after: Vector) -> bool:
    return len(ev.run.matrices) == 1 and ev.equal(after, ev.run.mix(ev(before)))


@axiom(
    Status.SAMPLED,
    "W doubly stochastic with ||W - J||_2 = lam",
    Assumption.MIXING,
    settings=GENERAL,
)
def mixing(before: Vector, after: Vector) -> Terms:
    """Gossip contracts deviations: sum_i |(W u)_i - ubar|^2 <= lam^2 sum_i |u_i - ubar|^2."""
    return {"before": lam**2 * norm2(before), "after": -norm2(after)}


@side_condition(mixing, text="{after} is W applied to {before}, which has mean 0")
def _mixed_deviation(ev: Evaluator, before: Vector, after: Vector) -> bool:
    return ev.equal(mean(ev(before)), 0) and _mixed(ev, before, after)


@axiom(Status.SAMPLED, "assumption on bW", Assumption.GOSSIP_UPDATE_NORM, settings=WITH_GRAPH)
def gossip_update(deviation: Vector, update: Vector) -> Terms:
    """A gossip update is bounded by the consensus distance: |W u - u| <= bW |u - ubar|."""
    return {"deviation": laplacian_norm**2 * norm2(deviation), "update": -norm2(update)}


@side_condition(gossip_update, text="{update} is W - I applied to {before}")
def _gossip_update(ev: Evaluator, before: Vector, update: Vector) -> bool:
    return _mixed(ev, before, before + update)


@axiom(
    Status.SAMPLED,
    "Birkhoff-von Neumann theorem",
    Assumption.FINITE_TIME_CONSENSUS,
    settings=GENERAL,
)
def nonexpansive_deviation(before: Vector, after: Vector) -> Terms:
    """A doubly stochastic W is non-expansive on deviations: |W u| <= |u|."""
    return {"before": norm2(before), "after": -norm2(after)}


def maps_by_any(ev: Evaluator, matrices: list[Array], before: Vector, after: Vector) -> bool:
    """Return whether, at each step, one of `matrices` maps `before` to `after`."""
    u = ev(before) + np.zeros(ev.run.query.shape)  # broadcast to all workers
    v = ev(after)
    return ev.equal(np.sqrt(np.min([sq_norm(matrix @ u - v) for matrix in matrices], axis=0)), 0)


@side_condition(
    nonexpansive_deviation, text="{after} is one of the matrices W_t applied to {before}"
)
def _mixed_by_any(ev: Evaluator, before: Vector, after: Vector) -> bool:
    return maps_by_any(ev, list(ev.run.matrices), before, after)


@axiom(
    Status.SAMPLED,
    "identity `one_peer_exponential`",
    Assumption.FINITE_TIME_CONSENSUS,
    equality=True,
    settings=IN_LOCKSTEP,
)
def finite_time_consensus(remainder: Vector) -> Terms:
    """Any m consecutive mixing steps reduce the initial deviation to zero."""
    (base,) = remainder.terms
    return {"left": Form.of(Norm(base))}


side_condition(finite_time_consensus, text="{0} is 0")(Evaluator.vanishes)


@axiom(Status.SAMPLED, "S is symmetric", Assumption.PSD_MIXING, equality=True, settings=IN_LOCKSTEP)
def symmetric(u: Vector, s_u: Vector, v: Vector, s_v: Vector) -> Terms:
    """<S u, v> = <u, S v>."""
    return {"one": inner(s_u, v), "other": -inner(u, s_v)}


@side_condition(symmetric, text="{s_u} and {s_v} are S applied to {u} and to {v}")
def _both_times_root(ev: Evaluator, u: Vector, s_u: Vector, v: Vector, s_v: Vector) -> bool:
    return _times_root(ev, u, s_u) and _times_root(ev, v, s_v)


@axiom(
    Status.SAMPLED, "eigenvalues of W are in [0, 1]", Assumption.PSD_MIXING, settings=IN_LOCKSTEP
)
def root_upper_bound(u: Vector, s_u: Vector) -> Terms:
    """S^2 = I - W <= I: |S u| <= |u|."""
    return {"before": norm2(u), "after": -norm2(s_u)}


@side_condition(root_upper_bound, text="{s_u} is S applied to {u}")
def _times_root(ev: Evaluator, u: Vector, s_u: Vector) -> bool:
    return ev.equal(s_u, ev.run.sqrt_laplacian @ (ev(u) + np.zeros(ev.run.query.shape)))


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


@side_condition(root_lower_bound, text="{s_u} is S applied to {u}, which has mean 0")
def _deviation_times_root(ev: Evaluator, u: Vector, s_u: Vector) -> bool:
    return ev.equal(mean(ev(u)), 0) and _times_root(ev, u, s_u)


@axiom(
    Status.SAMPLED,
    "assumption on lam for the push-sum matrix",
    Assumption.COLUMN_STOCHASTIC,
    settings=WITH_GRAPH,
)
def push_sum_contraction(before: Vector, after: Vector) -> Terms:
    """P contracts zero-sum vectors: sum_i (P u)_i^2 / phi_i <= lam^2 sum_i u_i^2 / phi_i."""
    return {"before": lam**2 * norm2(before), "after": -norm2(after)}


@side_condition(
    push_sum_contraction,
    text="sqrt(phi) {after} is P applied to sqrt(phi) {before}, which sums to 0",
)
def _push_sum_step(ev: Evaluator, before: Vector, after: Vector) -> bool:
    u, v = (np.sqrt(ev.run.phi) * ev(x) for x in (before, after))
    return ev.equal(mean(u), 0) and ev.equal(v, ev.run.mix(u))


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


@side_condition(
    min_weight, max_weight, text="{scaled} is {deviations}, scaled by the push-sum weights"
)
def _push_sum_weights(ev: Evaluator, scaled: Vector, deviations: Vector) -> bool:
    w = ev.run.weights
    return any(ev.equal(scaled, x * ev(deviations)) for x in (w, next_step(w), ev.run.initial(w)))
