"""Axioms for the regret analysis of SSP, which compares stale views with a reference sequence.

Of Pw workers, worker p makes update t = c Pw + p at clock c. The reference iterate x_t contains all
updates before t. Gradient t is computed at the view y_t: the updates visible to the worker.
The difference w_t = y_t - x_t consists of the misplaced updates, which are in only one of the two.

Each axiom returns terms whose sum is >= 0, or = 0 with `equality`; see `theory.proof.axioms`.
"""

import sympy as sp

from theory.proof.axioms.base import Terms, axiom
from theory.proof.axioms.delays import SUMMATION_ORDER
from theory.proof.axioms.functions import NESTEROV
from theory.proof.forms import ONE, Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import GENERAL, SettingKind
from theory.statement import Assumption, Status
from theory.symbols import G2, T, distance_bound, s, workers


@axiom(Status.SAMPLED, NESTEROV, Assumption.CONVEX, settings=GENERAL)
def convex_gap(gap: Scalar, gradient: Vector, offset: Vector) -> Terms:
    """For convex f, f(x) - f(x*) <= <grad f(x), x - x*>; x* may be any point."""
    return {"gap": Form.of(gap, -1), "slope": inner(gradient, offset)}


@axiom(Status.ASSUMED, "assumption on Fd", Assumption.BOUNDED_DISTANCE, settings=GENERAL)
def bounded_distance(offset: Vector) -> Terms:
    """The iterates stay near x*: (1/2) E|x_t - x*|^2 <= Fd^2."""
    return {distance_bound.name: Form.of(ONE, 2 * distance_bound**2), "distance": -norm2(offset)}


@axiom(
    Status.SAMPLED,
    "Cauchy-Schwarz for every update",
    Assumption.SECOND_MOMENT,
    settings={SettingKind.STALE_VIEWS},
)
def view_error(gradient: Vector, error: Vector, steps: Scalar) -> Terms:
    """If w_t consists of updates of norm gam_u |g_u|, then E<g_t, w_t> <= G2 sum_u gam_u."""
    return {"steps": Form.of(steps, G2), "product": -inner(gradient, error)}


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


@axiom(Status.SAMPLED, SUMMATION_ORDER, averaged=True, settings={SettingKind.STALE_VIEWS})
def exchange_view_sums(steps: Scalar, step: Scalar, views: sp.Expr) -> Terms:
    """If each update is in at most m of the w_t, avg_t sum_{u in w_t} gam_u <= m avg_t gam_t."""
    return {"step": Form.of(step, views), "steps": Form.of(steps, -1)}


@axiom(Status.PROVED, "identity `root_sum`", averaged=True, settings={SettingKind.STALE_VIEWS})
def mean_sqrt_schedule(step: Scalar, first: sp.Expr) -> Terms:
    """The step sizes first/sqrt(t + 1) are at most 2 first/sqrt(T) on average over t < T."""
    return {"root": Form.of(ONE, 2 * first / sp.sqrt(T)), "step": Form.of(step, -1)}
