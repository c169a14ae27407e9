"""Elementary inequalities. Those for inner products are proved in `theory.verify.identities`."""

import sympy as sp

from theory.proof.axioms.base import Terms, axiom, side_condition
from theory.proof.forms import ONE, Form, Norm, Scalar, Vector, norm2
from theory.proof.kinds import GENERAL
from theory.statement import Status


@axiom(Status.PROVED, "squares are non-negative", settings=GENERAL)
def square(u: Vector) -> Terms:
    """|u|^2 >= 0."""
    return {"square": norm2(u)}


@axiom(Status.PROVED, "mean and deviation are orthogonal", equality=True, settings=GENERAL)
def pythagoras(u: Vector, total: Scalar) -> Terms:
    """(1/n) sum_i |u_i|^2 = |ubar|^2 + (1/n) sum_i |u_i - ubar|^2."""
    mean = u.part("mean")
    deviation = u.part("deviation")
    return {"total": Form.of(total), "mean": -norm2(mean), "deviation": -norm2(deviation)}


@axiom(Status.PROVED, "expanding |sqrt(s) u - v / sqrt(s)|^2 >= 0", settings=GENERAL)
def young(u: Vector, v: Vector, s: sp.Expr) -> Terms:
    """|u + v|^2 <= (1 + s)|u|^2 + (1 + 1/s)|v|^2 for s > 0."""
    return {"first": (1 + s) * norm2(u), "second": (1 + 1 / s) * norm2(v), "sum": -norm2(u + v)}


@axiom(Status.PROVED, "Young's inequality at the optimal s", settings=GENERAL)
def minkowski(total: Vector, parts: Vector) -> Terms:
    """sqrt(E|sum_j c_j u_j|^2) <= sum_j |c_j| sqrt(E|u_j|^2)."""
    (name,) = total.terms
    roots = {str(b): Form.of(Norm(b), sp.Abs(c)) for b, c in parts.terms.items()}
    return {**roots, "whole": Form.of(Norm(name), -1)}


@axiom(Status.SAMPLED, "the exponential lies above its tangent at 0", settings=GENERAL)
def exponential(exponent: sp.Expr) -> Terms:
    """exp(x) >= 1 + x."""
    return {"exp": Form.of(ONE, sp.exp(exponent)), "tangent": Form.of(ONE, -1 - exponent)}


# These hold for all real arguments. `Proof.axiom` proves s > 0 for Young's inequality, and treats
# the sums in Minkowski's inequality and Pythagoras' theorem as definitions.
side_condition(square, young, exponential, minkowski, pythagoras, text="")(lambda *_: True)
