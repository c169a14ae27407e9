"""Axioms for the regret analysis of SSP, which compares stale views with a reference sequence.

Of Pw workers, worker p makes update t = c Pw + p at clock c. The reference iterate x_t contains all
updates before t. Gradient t is computed at the view y_t: the updates visible to the worker.
The difference w_t = y_t - x_t consists of the misplaced updates, which are in only one of the two.
"""

import numpy as np
import sympy as sp

from theory.proof.axioms.base import Terms, argument_is, axiom, side_condition
from theory.proof.axioms.delays import SUMMATION_ORDER
from theory.proof.evaluator import Evaluator
from theory.proof.forms import ONE, Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import GENERAL, SettingKind
from theory.proof.runs import Array
from theory.statement import Assumption, Status
from theory.symbols import G2, T, distance_bound, k, s, t, workers
from theory.testbed.algorithms import StaleViews


@axiom(Status.ASSUMED, "assumption on Fd", Assumption.BOUNDED_DISTANCE, settings=GENERAL)
def bounded_distance(offset: Vector) -> Terms:
    """The iterates stay near x*: (1/2) E|x_t - x*|^2 <= Fd^2."""
    return {distance_bound.name: Form.of(ONE, 2 * distance_bound**2), "distance": -norm2(offset)}


argument_is(bounded_distance, text="x_t - x*", value=lambda ev: ev.run.virtual - ev.run.x_star)


@axiom(
    Status.SAMPLED,
    "Cauchy-Schwarz for every update",
    Assumption.SECOND_MOMENT,
    settings={SettingKind.STALE_VIEWS},
)
def view_error(gradient: Vector, error: Vector, steps: Scalar) -> Terms:
    """If w_t consists of updates of norm gam_u |g_u|, then E<g_t, w_t> <= G2 sum_u gam_u."""
    return {"steps": Form.of(steps, G2), "product": -inner(gradient, error)}


def _mismatches(ev: Evaluator) -> Array:
    """Return a matrix with 1 at (t, u) if view t misplaces update u, else 0; NaN without views.

    An update is *misplaced* if it is in only one of the model x_t and the worker's view y_t.
    """
    if not isinstance(ev.run.trial.algorithm, StaleViews):
        return np.full((ev.run.trial.T,) * 2, np.nan)
    return np.asarray(np.abs(ev.run.view_difference))


@side_condition(
    view_error,
    text="{gradient} is the gradient, {error} the misplaced updates and {steps} their step sizes",
)
def _view_error(ev: Evaluator, gradient: Vector, error: Vector, steps: Scalar) -> bool:
    run = ev.run
    step_sizes = ev.run.trial.step_sizes()
    return (
        ev.equal(steps, run.scalar(_mismatches(ev) @ step_sizes))
        and ev.equal(gradient, run.g_sampled)
        and ev.equal(error, np.tensordot(run.view_difference * step_sizes, run.g_sampled, 1))
    )


@axiom(
    Status.SAMPLED,
    "only views of clocks c - s .. c + s can differ",
    Assumption.STALE_VIEWS,
    settings={SettingKind.STALE_VIEWS},
)
def misplaced_views(count: Scalar) -> Terms:
    """An update occurs in at most (2 s + 1)(Pw - 1) of the differences w_t.

    A view at clock c' contains all clocks < c' - s and none > c' + s. An update of clock c can
    therefore affect only the 2 s + 1 views at clocks c - s, .., c + s of each other worker.
    """
    return {"views": Form.of(ONE, (2 * s + 1) * (workers - 1)), "count": Form.of(count, -1)}


def _max_view_mismatches(ev: Evaluator) -> Array:
    return ev.run.scalar(_mismatches(ev).sum(axis=0).max())


argument_is(
    misplaced_views,
    text="the largest number of views that misplace one update",
    value=_max_view_mismatches,
)


@axiom(Status.SAMPLED, SUMMATION_ORDER, averaged=True, settings={SettingKind.STALE_VIEWS})
def exchange_view_sums(steps: Scalar, step: Scalar, views: sp.Expr) -> Terms:
    """If each update is in at most m of the w_t, avg_t sum_{u in w_t} gam_u <= m avg_t gam_t."""
    return {"step": Form.of(step, views), "steps": Form.of(steps, -1)}


@side_condition(
    exchange_view_sums,
    text="{steps} sums {step} over misplaced updates, each in at most {max_views} views",
)
def _view_sums(ev: Evaluator, steps: Scalar, step: Scalar, max_views: sp.Expr) -> bool:
    is_sum = ev.equal(steps, np.tensordot(_mismatches(ev), ev(step), 1))
    return is_sum and ev.is_at_most(_max_view_mismatches(ev), max_views)


@axiom(Status.PROVED, "identity `root_sum`", averaged=True, settings={SettingKind.STALE_VIEWS})
def mean_sqrt_schedule(step: Scalar, first: sp.Expr) -> Terms:
    """The step sizes first/sqrt(t + 1) are at most 2 first/sqrt(T) on average over t < T."""
    return {"root": Form.of(ONE, 2 * first / sp.sqrt(T)), "step": Form.of(step, -1)}


@side_condition(mean_sqrt_schedule, text="{step} is {first} / sqrt(t + 1)")
def _sqrt_schedule(ev: Evaluator, step: Scalar, first: sp.Expr) -> bool:
    return not first.has(t, k) and ev.equal(step, first / sp.sqrt(t + 1))
