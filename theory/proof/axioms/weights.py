"""Axioms for gradients with unequal weights (`theory.testbed.weights`)."""

import numpy as np
import sympy as sp

from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.axioms.delays import weights_at_most_double
from theory.proof.axioms.functions import is_change
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar, Vector, norm2
from theory.proof.kinds import WITH_WEIGHTS
from theory.proof.runs import next_step, sq_norm
from theory.statement import Assumption, Status
from theory.symbols import Cw, Dw, Gmax2, L, Rw, gam, pi1, pi2, pi_t, workers, zeta2_max


@axiom(
    Status.SAMPLED, "Minkowski's inequality", Assumption.EACH_SECOND_MOMENT, settings=WITH_WEIGHTS
)
def gradient_combination(total: Vector, size: sp.Expr) -> Terms:
    """Gradients u_j and fixed c_j with sum_j |c_j| <= m have E|sum_j c_j u_j|^2 <= m^2 Gmax2."""
    return {"Gmax2": Form.of(ONE, size**2 * Gmax2), "sum": -norm2(total)}


@side_condition(
    gradient_combination, text="{total} combines gradients with weights of 1-norm <= {size}"
)
def _gradient_combination(ev: Evaluator, total: Vector, size: sp.Expr) -> bool:
    """Accept one gradient, and the two combinations that define Rw and Dw."""
    run = ev.run
    by_size = {
        1: run.g_sampled,
        workers * Rw: np.tensordot(run.weighted.order.read_errors, run.g_sampled, 1),
        workers * Dw: run.weighted.correction(run.virtual),
    }
    return size in by_size and ev.equal(total, by_size[size])


@axiom(
    Status.SAMPLED, "the triangle inequality", Assumption.EACH_HETEROGENEITY, settings=WITH_WEIGHTS
)
def difference_combination(total: Vector, size: sp.Expr) -> Terms:
    """If sum_i |c_i| <= m, then |sum_i c_i (grad f_i(x) - grad f(x))|^2 <= m^2 zmax2."""
    return {"zmax2": Form.of(ONE, size**2 * zeta2_max), "sum": -norm2(total)}


@side_condition(
    difference_combination,
    text="{total} combines the grad f_i(v) - grad f(v) with weights of 1-norm <= {size}",
)
def _difference_combination(ev: Evaluator, total: Vector, size: sp.Expr) -> bool:
    """Accept the step's own difference, and the correction, whose weights sum to 0."""
    run = ev.run
    by_size = {
        1: run.worker_grads(run.virtual) - run.gradient(run.virtual),
        workers * Dw: run.weighted.correction(run.virtual),
    }
    return size in by_size and ev.equal(total, by_size[size])


@axiom(Status.SAMPLED, "the triangle inequality", Assumption.SMOOTH, settings=WITH_WEIGHTS)
def smooth_combination(gradients: Vector, points: Vector, size: sp.Expr) -> Terms:
    """If sum_i |c_i| <= m, then sum_i c_i f_i is (m L)-smooth."""
    return {"points": (size * L) ** 2 * norm2(points), "gradients": -norm2(gradients)}


@side_condition(
    smooth_combination,
    text="{gradients} is the change along {points} of the grad f_i, with weights of "
    "1-norm <= {size}",
)
def _smooth_combination(ev: Evaluator, gradients: Vector, points: Vector, size: sp.Expr) -> bool:
    """Accept the step's own f_i, or the correction with both vectors divided by the weight."""
    run = ev.run
    if size == 1:
        return is_change(ev, gradients, points, run.weighted.gradients)
    is_step = ev.equal(pi_t * points, next_step(run.virtual) - run.virtual)
    return size == workers * Dw and is_step and ev.equal(gradients, run.correction_change)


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


@side_condition(weight_moment, text="{power} is the power of the weight whose mean is {average}")
def _weight_moment(ev: Evaluator, power: Scalar, average: sp.Expr) -> bool:
    powers = {pi1: pi_t, pi2: pi_t**2}
    return average in powers and ev.equal(power, powers[average])


SCHUR = "Schur's test: Cauchy-Schwarz in each row, and then a sum over each column"


@axiom(Status.SAMPLED, SCHUR, Assumption.GRADIENT_WEIGHTS, averaged=True, settings=WITH_WEIGHTS)
def read_gain(lag: Scalar, gradients: Scalar) -> Terms:
    """On average, pi_t |y_t - v_t|^2 <= (gam Pw)^2 Rw Cw pi_t |g_t|^2."""
    # y_t - v_t = gam sum_l (pi_l - a_tl) g_l. Rw bounds this matrix by rows, and Cw by columns.
    return {
        "gradients": Form.of(gradients, (gam * workers) ** 2 * Rw * Cw),
        "lag": Form.of(lag, -1),
    }


_READ_GAIN = "{lag} is pi_t |y - v|^2 and {gradients} is pi_t |g|^2"


@side_condition(read_gain, text=_READ_GAIN)
def _read_gain(ev: Evaluator, lag: Scalar, gradients: Scalar) -> bool:
    run = ev.run
    weight = run.scalar(run.pi_t)
    is_lag = ev.equal(lag, weight * sq_norm(run.query - run.virtual))
    return is_lag and ev.equal(gradients, weight * sq_norm(run.g_sampled))


@axiom(Status.SAMPLED, SCHUR, Assumption.GRADIENT_WEIGHTS, weighted=True, settings=WITH_WEIGHTS)
def weighted_read_gain(lag: Scalar, gradients: Scalar) -> Terms:
    """read_gain also holds with weights, if gam mu max(1, Pw Cw) <= 1.

    The weights then at most double in Pw Cw steps, which the definition of Cw allows for.
    """
    return read_gain.terms(lag, gradients)


@side_condition(weighted_read_gain, text=_READ_GAIN + ", and gam mu max(1, Pw Cw) <= 1")
def _weighted_read_gain(ev: Evaluator, lag: Scalar, gradients: Scalar) -> bool:
    return _read_gain(ev, lag, gradients) and weights_at_most_double(ev, workers * Cw)
