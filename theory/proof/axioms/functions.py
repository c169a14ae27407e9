"""Axioms for smooth and convex functions.

For stacks (one vector per worker) each inequality is averaged over workers. Every worker has its
own point and, unless stated otherwise, its own f_i.
"""

from collections.abc import Callable
from itertools import permutations

from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.axioms.norms import projection
from theory.proof.evaluator import Evaluator
from theory.proof.forms import Form, Scalar, Vector, inner, norm2
from theory.proof.kinds import GENERAL, WHOLE_OBJECTIVE
from theory.proof.runs import Array, deviation, mean
from theory.statement import Assumption, Status
from theory.symbols import L, L_rms, mu

NESTEROV = "Nesterov 2004, Introductory Lectures on Convex Optimization, chapters 1.2 and 2.1"


@axiom(Status.SAMPLED, NESTEROV, Assumption.SMOOTH, settings=GENERAL)
def descent(f_x: Scalar, f_y: Scalar, gradient: Vector, step: Vector) -> Terms:
    """For L-smooth f, f(y) <= f(x) + <grad f(x), y - x> + (L/2)|y - x|^2."""
    return {
        "f(x)": Form.of(f_x),
        "f(y)": Form.of(f_y, -1),
        "slope": inner(gradient, step),
        "curvature": L / 2 * norm2(step),
    }


@axiom(Status.SAMPLED, NESTEROV, Assumption.CONVEX, settings=GENERAL)
def convex_lower(f_x: Scalar, f_y: Scalar, gradient: Vector, step: Vector) -> Terms:
    """For convex f, f(y) >= f(x) + <grad f(x), y - x>."""
    return {
        "f(x)": Form.of(f_x, -1),
        "f(y)": Form.of(f_y),
        "slope": -inner(gradient, step),
    }


@side_condition(
    descent,
    convex_lower,
    text="{gradient} is the gradient at the point of {f_x}, and the step {step} leads to the point "
    "of {f_y}",
)
def is_step(ev: Evaluator, f_x: Scalar, f_y: Scalar, gradient: Vector, step: Vector) -> bool:
    """Return whether `gradient` is that at x, and `step` is y - x."""
    x = ev.point(f_x)
    y = ev.point(f_y)
    return ev.equal(gradient, ev.run.gradient(x)) and ev.equal(step, y - x)


@axiom(Status.SAMPLED, NESTEROV, Assumption.STRONGLY_CONVEX, settings=GENERAL)
def strong_convex_gap(gap: Scalar, gradient: Vector, offset: Vector) -> Terms:
    """For mu-strongly convex f, f(x) - f* <= <grad f(x), x - x*> - (mu/2)|x - x*|^2."""
    return {
        "gap": Form.of(gap, -1),
        "slope": inner(gradient, offset),
        "curvature": -mu / 2 * norm2(offset),
    }


@axiom(Status.SAMPLED, NESTEROV, Assumption.STRONGLY_CONVEX, settings=GENERAL)
def quadratic_growth(gap: Scalar, offset: Vector) -> Terms:
    """For mu-strongly convex f, f(x) - f* >= (mu/2)|x - x*|^2."""
    return {"gap": Form.of(gap), "curvature": -mu / 2 * norm2(offset)}


@side_condition(quadratic_growth, text="{offset} leads from x* to the point of {gap}")
def _offset(ev: Evaluator, gap: Scalar, offset: Vector) -> bool:
    return ev.equal(offset, ev.point(gap) - ev.run.x_star)


@axiom(Status.SAMPLED, NESTEROV, Assumption.CONVEX, Assumption.SMOOTH, settings=GENERAL)
def convex_smooth_gap(gap: Scalar, gradient: Vector, offset: Vector) -> Terms:
    """For convex L-smooth f, f(x) - f* <= <grad f(x), x - x*> - |grad f(x)|^2 / (2 L)."""
    return {
        "gap": Form.of(gap, -1),
        "slope": inner(gradient, offset),
        "gradient": -1 / (2 * L) * norm2(gradient),
    }


@axiom(Status.SAMPLED, NESTEROV, Assumption.CONVEX, settings=GENERAL)
def convex_gap(gap: Scalar, gradient: Vector, offset: Vector) -> Terms:
    """For convex f, f(x) - f(x*) <= <grad f(x), x - x*>; x* may be any point."""
    return {"gap": Form.of(gap, -1), "slope": inner(gradient, offset)}


@side_condition(
    strong_convex_gap,
    convex_smooth_gap,
    convex_gap,
    text="{gradient} is the gradient at the point of {gap}, and {offset} leads there from x*",
)
def _gap(ev: Evaluator, gap: Scalar, gradient: Vector, offset: Vector) -> bool:
    return ev.equal(gradient, ev.run.gradient(ev.point(gap))) and _offset(ev, gap, offset)


@axiom(Status.SAMPLED, NESTEROV, Assumption.CONVEX, Assumption.SMOOTH, settings=GENERAL)
def interpolation(
    f_x: Scalar, f_y: Scalar, gradient: Vector, gradient_y: Vector, step: Vector
) -> Terms:
    """For convex L-smooth f, f(y) >= f(x) + <grad f(x), y-x> + |grad f(y) - grad f(x)|^2 / (2 L).

    On all pairs of a finite set of points, these inequalities are also sufficient for a convex
    L-smooth interpolant to exist.
    """
    return {
        "f(x)": Form.of(f_x, -1),
        "f(y)": Form.of(f_y),
        "slope": -inner(gradient, step),
        "gradients": -1 / (2 * L) * norm2(gradient_y - gradient),
    }


@side_condition(
    interpolation,
    text="{g} and {h} are the gradients at the points of {f_x} and {f_y}, which are {step} apart",
)
def _interpolation(
    ev: Evaluator, f_x: Scalar, f_y: Scalar, g: Vector, h: Vector, step: Vector
) -> bool:
    return is_step(ev, f_x, f_y, g, step) and is_step(ev, f_y, f_x, h, -step)


@axiom(
    Status.SAMPLED,
    NESTEROV,
    Assumption.CONVEX,
    Assumption.SMOOTH,
    Assumption.IDENTICAL_OBJECTIVES,
    settings=WHOLE_OBJECTIVE,
)
def cocoercive_pairs(gradients: Vector, points: Vector) -> Terms:
    """For identical convex L-smooth f_i, the deviations from the mean obey <g~, x~> >= |g~|^2 / L.

    This is co-coercivity averaged over pairs of workers:
    <grad f(x) - grad f(y), x - y> >= |grad f(x) - grad f(y)|^2 / L.
    """
    return {"slope": inner(gradients, points), "gradients": -1 / L * norm2(gradients)}


@side_condition(
    cocoercive_pairs,
    text="{gradients} and {points} are the deviations of the gradients and the models",
)
def _cocoercive_pairs(ev: Evaluator, gradients: Vector, points: Vector) -> bool:
    run = ev.run
    y = ev.run.query
    return ev.equal(gradients, deviation(run.gradient(y))) and ev.equal(points, deviation(y))


@axiom(Status.SAMPLED, NESTEROV, Assumption.EACH_CONVEX, settings=GENERAL)
def cocoercive(gradients: Vector, points: Vector) -> Terms:
    """For convex L-smooth f_i, <g, z> >= |g|^2 / L.

    Here g and z are differences of gradients and of points.
    """
    return {"slope": inner(gradients, points), "gradients": -1 / L * norm2(gradients)}


@axiom(Status.SAMPLED, NESTEROV, Assumption.EACH_CONVEX, settings=WHOLE_OBJECTIVE)
def smooth_gap_on_average(gap: Scalar, gradient_change: Vector) -> Terms:
    """For convex L-smooth f_i, (1/n) sum_i |grad f_i(x) - grad f_i(x*)|^2 <= 2 L (f(x) - f*)."""
    return {"gap": Form.of(gap, 2 * L), "gradients": -norm2(gradient_change)}


@side_condition(
    smooth_gap_on_average, text="{change} is the change of grad f_i from x* to the point of {gap}"
)
def _from_minimum(ev: Evaluator, gap: Scalar, change: Vector) -> bool:
    run = ev.run
    x = ev.point(gap)
    expected = run.worker_grads(x) - run.worker_grads(run.x_star)
    return ev.is_shared(x) and ev.equal(change, expected)


@axiom(Status.SAMPLED, NESTEROV, Assumption.STRONGLY_CONVEX, Assumption.SMOOTH, settings=GENERAL)
def strongly_cocoercive(gradients: Vector, points: Vector) -> Terms:
    """For mu-strongly convex L-smooth f, (mu + L)<g, z> >= mu L |z|^2 + |g|^2.

    Here g and z are differences of gradients and of points.
    """
    return {
        "slope": (mu + L) * inner(gradients, points),
        "points": -mu * L * norm2(points),
        "gradients": -norm2(gradients),
    }


def is_change(
    ev: Evaluator,
    gradients: Vector,
    points: Vector,
    *oracles: Callable[[Array], Array],
    shared: bool = False,
) -> bool:
    """Whether `points` is x - y and `gradients` is g(x) - g(y), for one of the `oracles` g.

    x and y are among `ev.points`. With `shared`, all workers must have the same x and the same y.
    """
    change = ev(gradients)
    distance = ev(points)
    candidates = [x for x in ev.points if not shared or ev.is_shared(x)]
    for x, y in permutations(candidates, 2):
        for gradient in oracles:
            if ev.equal(distance, x - y) and ev.equal(change, gradient(x) - gradient(y)):
                return True
    return False


_CHANGE = "{gradients} is the change of the gradient between two points that are {points} apart"


@side_condition(cocoercive, strongly_cocoercive, text=_CHANGE)
def _change(ev: Evaluator, gradients: Vector, points: Vector) -> bool:
    run = ev.run  # the assumptions cover the f_i only where workers hold different models
    oracles = [run.gradient] if ev.is_shared(run.query) else [run.gradient, run.worker_grads]
    return is_change(ev, gradients, points, *oracles)


@axiom(Status.SAMPLED, "definition of L-smooth", Assumption.SMOOTH, settings=GENERAL)
def smooth(gradients: Vector, points: Vector) -> Terms:
    """For L-smooth f, |grad f(x) - grad f(y)|^2 <= L^2 |x - y|^2."""
    return {"points": L**2 * norm2(points), "gradients": -norm2(gradients)}


@axiom(Status.SAMPLED, "assumption on Ltil", Assumption.SMOOTH_ON_AVERAGE, settings=WHOLE_OBJECTIVE)
def smooth_on_average(gradients: Vector, points: Vector) -> Terms:
    """On average over workers |grad f_i(x) - grad f_i(y)|^2 <= Ltil^2 |x - y|^2."""
    return {"points": L_rms**2 * norm2(points), "gradients": -norm2(gradients)}


@side_condition(smooth_on_average, text=_CHANGE)
def _local_change(ev: Evaluator, gradients: Vector, points: Vector) -> bool:
    oracle = ev.run.worker_grads
    return any(is_change(ev, gradients, x, oracle, shared=True) for x in (points, -points))


@axiom(Status.SAMPLED, NESTEROV, Assumption.STRONGLY_CONVEX, settings=GENERAL)
def expansive_gradient(gradients: Vector, points: Vector) -> Terms:
    """For mu-strongly convex f, |grad f(x) - grad f(y)|^2 >= mu^2 |x - y|^2."""
    return {"points": -(mu**2) * norm2(points), "gradients": norm2(gradients)}


@side_condition(smooth, expansive_gradient, text=_CHANGE)
def _unsigned_change(ev: Evaluator, gradients: Vector, points: Vector) -> bool:
    return _change(ev, gradients, points) or _change(ev, gradients, -points)


@axiom(
    Status.PROVED,
    "the sum of descent, interpolation and projection",
    Assumption.EACH_CONVEX,
    settings=WHOLE_OBJECTIVE,
)
def three_point(gap: Scalar, gradient: Vector, offset: Vector, errors: Vector) -> Terms:
    """For g = mean_i grad f_i(y_i), f(v) - f* <= <g, v - x*> + (L/2)|y - v|^2 - |g|^2 / (2 L).

    Each f_i, less its tangent at x*, is bounded from above at v and from below at x*, both by its
    expansion at y_i.
    """
    # These functions are convex and L-smooth, vanish with their gradients at x*, and have the mean
    # f - f*. Their values and the deviations of their gradients at y_i cancel in the sum.
    at_y = Scalar("value at y")
    at_minimum = Scalar("value at x*")
    slopes = gradient + Vector.deviation("gradient at y")
    below = interpolation.claim(at_y, at_minimum, slopes, Vector({}), -offset - errors)
    return {
        "descent": descent.claim(at_y, gap, slopes, -errors).form,
        "interpolation": below.form.without(at_minimum),
        "projection": 1 / (2 * L) * projection.claim(slopes, gradient).form,
    }


@side_condition(
    three_point,
    text="{gradient} is the mean gradient at v + {errors}, and {offset} leads from x* to v at "
    "{gap}",
)
def _three_point(
    ev: Evaluator, gap: Scalar, gradient: Vector, offset: Vector, errors: Vector
) -> bool:
    run = ev.run
    at_v = ev.equal(ev.point(gap), run.virtual) and _offset(ev, gap, offset)
    return (
        at_v and ev.equal(gradient, mean(run.g_exact)) and ev.equal(errors, run.query - run.virtual)
    )
