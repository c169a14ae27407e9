"""Axioms for gradients that are computed at points y_i other than the virtual iterate v."""

from theory.axioms.base import Terms, axiom
from theory.proof.forms import ONE, Form, Scalar, Vector, inner
from theory.statement import Assumption, Status
from theory.symbols import symbol

L, s = symbol("L"), symbol("s")


@axiom(Status.SAMPLED, "descent lemma and interpolation inequality", Assumption.EACH_CONVEX)
def three_point(gap: Scalar, gradient: Vector, offset: Vector, errors: Vector) -> Terms:
    """For g = mean_i grad f_i(y_i), f(v) - f* <= <g, v - x*> + (L/2)|y - v|^2 - |g|^2 / (2 L).

    Each f_i is bounded from above at v and from below at x*, both by its expansion at y_i.
    """
    return {
        "gap": Form.of(gap, -1),
        "slope": inner(gradient, offset),
        "curvature": L / 2 * inner(errors, errors),
        "gradient": -1 / (2 * L) * inner(gradient, gradient),
    }


@axiom(Status.ASSUMED, "assumption on s", Assumption.LEAD)
def largest_lead(rounds: Scalar) -> Terms:
    """At most s earlier rounds are incomplete in the model that a worker reads."""
    return {"s": Form.of(ONE, s), "rounds": Form.of(rounds, -1)}


@axiom(Status.SAMPLED, "Jensen's inequality in every entry")
def masked_mean(stack: Vector, masked: Vector) -> Terms:
    """If m_i is the mean over k of the u_k with entries scaled by 0 or +-1, then |m| <= |u|."""
    return {"stack": inner(stack, stack), "masked": -1 * inner(masked, masked)}
