"""Axioms for convex workers that take uneven turns, one weighted gradient per step.

    m_i   how far worker i is ahead of its share: m_ti = sum_{l<t} (pi_l [i_l = i] - w_i)
    B_i   f_i less its tangent at x*. It is convex and L-smooth, and sum_i w_i B_i = f - f*
    z     v + gam sum_i m_i grad f_i(x*), which takes stochastic gradient steps on the B_i
    V     the potential |z - x*|^2 + 2 gam sum_i m_i B_i(z), or 0 if that is negative

Let M = Pw Mw, so that sum_i |m_i| <= sqrt(sum_i m_i^2 / w_i) <= M. Then sum_i m_i B_i is
(M L)-smooth, and V is within gam L M |z - x*|^2 of |z - x*|^2. So it is not cut off at 0 if
gam L M <= 1. `theory.proof.turns` has the values of these names on a run.
"""

import sympy as sp

from theory.proof import turns
from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.axioms.functions import NESTEROV
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import WITH_WEIGHTS
from theory.proof.runs import next_step
from theory.statement import Assumption, Status
from theory.symbols import L, Mw, gam, pi_t, workers, zeta2_star_max

UNEVENNESS = workers * Mw  # M


@axiom(Status.SAMPLED, NESTEROV, Assumption.EACH_CONVEX, settings=WITH_WEIGHTS)
def own_three_point(value: Scalar, gradient: Vector, offset: Vector, error: Vector) -> Terms:
    """For p = grad B_i(y), B_i(z) <= <p, z - x*> + (L/2)|y - z|^2 - |p|^2 / (2 L)."""
    return {
        "value": Form.of(value, -1),
        "slope": inner(gradient, offset),
        "error": L / 2 * norm2(error),
        "gradient": -1 / (2 * L) * norm2(gradient),
    }


def _is_shifted_offset(ev: Evaluator, offset: Vector) -> bool:
    return ev.equal(offset, turns.shifted_model(ev.run) - ev.run.x_star)


@side_condition(
    own_three_point,
    text="{value} is B_i(z), {gradient} is grad B_i(y), {offset} is z - x* and {error} is y - z",
)
def _own_three_point(
    ev: Evaluator, value: Scalar, gradient: Vector, offset: Vector, error: Vector
) -> bool:
    run = ev.run
    return (
        ev.equal(value, turns.own_value(run))
        and ev.equal(gradient, turns.own_slope(run))
        and _is_shifted_offset(ev, offset)
        and ev.equal(error, run.query - turns.shifted_model(run))
    )


@axiom(
    Status.SAMPLED,
    "the descent lemma for sum_i m_i' B_i",
    Assumption.EACH_CONVEX,
    settings=WITH_WEIGHTS,
)
def potential_step(
    before: Scalar,
    after: Scalar,
    offset: Vector,
    step: Vector,
    value: Scalar,
    gap: Scalar,
    slope: Vector,
) -> Terms:
    """Let z = x* + u move by s, c = sum_i m_i' grad B_i(z), and gam L M <= 1.

    V' <= V + |u + s|^2 - |u|^2 + 2 gam (pi_t B_i(z) - (f(z) - f*) + <c, s> + (M L/2)|s|^2).
    """
    # First m changes by pi_t for the step's worker i and by -w for all. Then z moves.
    return {
        "before": Form.of(before),
        "after": Form.of(after, -1),
        "distance": norm2(offset + step) - norm2(offset),
        "turn": Form.of(value, 2 * gam * pi_t),
        "share": Form.of(gap, -2 * gam),
        "slope": 2 * gam * inner(slope, step),
        "curvature": gam * L * UNEVENNESS * norm2(step),
    }


def _is_shifted_gap(ev: Evaluator, gap: Scalar) -> bool:
    return ev.equal(ev.point(gap), turns.shifted_model(ev.run))


@side_condition(
    potential_step,
    text="{before} and {after} are the potential when z = x* + {offset} moves by {step}, {value} "
    "is B_i(z), {gap} is the gap at z, {slope} is sum_i m_i' grad B_i(z), and gam L Pw Mw <= 1",
)
def _potential_step(
    ev: Evaluator,
    before: Scalar,
    after: Scalar,
    offset: Vector,
    step: Vector,
    value: Scalar,
    gap: Scalar,
    slope: Vector,
) -> bool:
    run = ev.run
    z = turns.shifted_model(run)
    return (
        _potential(ev, before, offset)
        and ev.equal(after, next_step(ev(before)))
        and ev.equal(step, next_step(z) - z)
        and ev.equal(value, turns.own_value(run))
        and _is_shifted_gap(ev, gap)
        and ev.equal(slope, turns.lead_slope(run))
        and ev.facts.domain.nonnegative(1 - gam * L * UNEVENNESS)
    )


@axiom(Status.SAMPLED, "0 <= B_i <= (L/2)|z - x*|^2", Assumption.EACH_CONVEX, settings=WITH_WEIGHTS)
def potential_size(potential: Scalar, offset: Vector) -> Terms:
    """The potential has V <= (1 + gam L M)|z - x*|^2."""
    return {
        "distance": (1 + gam * L * UNEVENNESS) * norm2(offset),
        "potential": Form.of(potential, -1),
    }


@side_condition(potential_size, text="{potential} is the potential, and {offset} is z - x*")
def _potential(ev: Evaluator, potential: Scalar, offset: Vector) -> bool:
    return ev.equal(potential, turns.potential(ev.run)) and _is_shifted_offset(ev, offset)


@axiom(
    Status.SAMPLED,
    "Cauchy-Schwarz, and |grad B_i|^2 <= 2 L B_i",
    Assumption.EACH_CONVEX,
    settings=WITH_WEIGHTS,
)
def slope_combination(total: Vector, gap: Scalar, size: sp.Expr) -> Terms:
    """If sum_i c_i^2 / w_i <= m^2, then |sum_i c_i grad B_i(z)|^2 <= 2 L m^2 (f(z) - f*)."""
    return {"gap": Form.of(gap, 2 * L * size**2), "sum": -norm2(total)}


@side_condition(
    slope_combination,
    text="{total} combines the grad B_i at z, the point of {gap}, with weights of the size {size}",
)
def _slope_combination(ev: Evaluator, total: Vector, gap: Scalar, size: sp.Expr) -> bool:
    """Accept the shares w, which give the gradient of f, and the leads after the step."""
    run = ev.run
    by_size = {1: run.gradient(turns.shifted_model(run)), UNEVENNESS: turns.lead_slope(run)}
    return size in by_size and ev.equal(total, by_size[size]) and _is_shifted_gap(ev, gap)


@axiom(
    Status.SAMPLED,
    "the triangle inequality",
    Assumption.EACH_HETEROGENEITY_AT_MINIMUM,
    settings=WITH_WEIGHTS,
)
def minimum_combination(total: Vector, size: sp.Expr) -> Terms:
    """If sum_i |c_i| <= m, then |sum_i c_i grad f_i(x*)|^2 <= m^2 zsmax2."""
    return {"zsmax2": Form.of(ONE, size**2 * zeta2_star_max), "sum": -norm2(total)}


@side_condition(
    minimum_combination, text="{total} combines the grad f_i(x*) with weights of 1-norm <= {size}"
)
def _minimum_combination(ev: Evaluator, total: Vector, size: sp.Expr) -> bool:
    by_size = {1: turns.own_gradient_at_minimum, UNEVENNESS: turns.shift}
    return size in by_size and ev.equal(total, by_size[size](ev.run))
